"""The HyperLogLog algorithm, with the hash function and the estimator that Redis uses.

The registers are a byte string with one byte for each. The estimator is from Otmar Ertl, "New
cardinality estimation algorithms for HyperLogLog sketches" (2017).
"""

import math
import struct
from typing import Final

_INDEX_BITS: Final = 14
_RANK_BITS: Final = 64 - _INDEX_BITS
REGISTERS: Final = 1 << _INDEX_BITS

_SEED: Final = 0xADC83B19
_MULTIPLIER: Final = 0xC6A4A7935BD1E995
_WORD: Final = (1 << 64) - 1
_HIGH_BITS: Final = int.from_bytes(b"\x80" * REGISTERS)


def add(registers: bytearray, element: bytes) -> bool:
    """Adds `element`, and returns whether a register has changed."""
    rest, index = divmod(_murmur64a(element), REGISTERS)
    rest |= 1 << _RANK_BITS
    rank = (rest & -rest).bit_length()
    if rank <= registers[index]:
        return False
    registers[index] = rank
    return True


def union(first: bytearray, second: bytearray) -> bytearray:
    """Returns the maximum of each pair of registers, computed for all at once in one integer."""
    ours, theirs = int.from_bytes(first), int.from_bytes(second)
    is_ours_higher = ((((ours | _HIGH_BITS) - theirs) & _HIGH_BITS) >> 7) * 0xFF
    return bytearray((theirs ^ ((ours ^ theirs) & is_ours_higher)).to_bytes(REGISTERS))


def estimate(registers: bytearray) -> float:
    """Returns the estimated number of distinct elements. It is infinite if all are saturated."""
    total = REGISTERS * _tau(1 - registers.count(_RANK_BITS + 1) / REGISTERS)
    for rank in range(_RANK_BITS, 0, -1):
        total = (total + registers.count(rank)) / 2
    total += REGISTERS * _sigma(registers.count(0) / REGISTERS)
    return REGISTERS * REGISTERS / (2 * math.log(2)) / total if total else math.inf


def _sigma(x: float) -> float:
    """Corrects for the share `x` of registers that are empty."""
    if x == 1:
        return math.inf
    total, previous, weight = x, -1.0, 1.0
    while total != previous:
        x *= x
        previous, total, weight = total, total + x * weight, 2 * weight
    return total


def _tau(x: float) -> float:
    """Corrects for the share 1 - `x` of registers that are saturated."""
    if x in (0, 1):
        return 0.0
    total, previous, weight = 1 - x, -1.0, 1.0
    while total != previous:
        x, weight = math.sqrt(x), weight / 2
        previous, total = total, total - (1 - x) ** 2 * weight
    return total / 3


def _murmur64a(data: bytes) -> int:
    """Returns MurmurHash64A, Austin Appleby's public-domain hash function."""
    words, tail = divmod(len(data), 8)
    state = _SEED ^ (len(data) * _MULTIPLIER & _WORD)
    for word in struct.unpack_from(f"<{words}Q", data):
        mixed = word * _MULTIPLIER & _WORD
        state = (state ^ (mixed ^ mixed >> 47) * _MULTIPLIER) * _MULTIPLIER & _WORD
    if tail:
        state = (state ^ int.from_bytes(data[-tail:], "little")) * _MULTIPLIER & _WORD
    state = (state ^ state >> 47) * _MULTIPLIER & _WORD
    return state ^ state >> 47
