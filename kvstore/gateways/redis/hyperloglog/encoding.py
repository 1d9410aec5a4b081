"""The string in which Redis stores a HyperLogLog.

The header has `HYLL`, a byte for the encoding, three unused bytes, and a cached count in eight
little-endian bytes, whose highest bit marks it as outdated. The dense encoding (0) packs each
register into six bits, starting at the lowest bit. The sparse encoding (1) has runs:

```
00nnnnnn            n + 1 empty registers
01nnnnnn nnnnnnnn   n + 1 empty registers
1vvvvvnn            n + 1 registers with the value v + 1
```
"""

import re
from dataclasses import dataclass, field
from typing import Final

from kvstore.gateways.redis.core.replies import RedisError
from kvstore.gateways.redis.hyperloglog.sketch import REGISTERS

SPARSE_BYTES_MAX: Final = 3000
"""A larger string becomes dense."""

_MAGIC: Final = b"HYLL"
_HEADER_BYTES: Final = 16
_QUADS: Final = REGISTERS // 4
"""In the dense encoding, four registers share three bytes."""
_OUTDATED: Final = 1 << 63

_SHORT_RUNS: Final = {bytes([code]): bytes(code + 1) for code in range(64)} | {
    bytes([code]): bytes([(code >> 2 & 31) + 1]) * ((code & 3) + 1) for code in range(128, 256)
}
"""The registers that each one-byte code stands for."""
_SHORT_CODES: Final = {run: code for code, run in _SHORT_RUNS.items()}
_CODE: Final = re.compile(rb"[\x40-\x7f].|.", re.DOTALL)
_RUN: Final = re.compile(rb"(\x00+|(.)\2{0,3})", re.DOTALL)
_TOO_HIGH_FOR_SPARSE: Final = re.compile(rb"[^\x00-\x20]")
_LOW_2, _LOW_4, _LOW_6 = (int.from_bytes(bytes([mask]) * _QUADS) for mask in (0x03, 0x0F, 0x3F))


@dataclass(slots=True)
class HyperLogLog:
    """A decoded HyperLogLog."""

    registers: bytearray = field(default_factory=lambda: bytearray(REGISTERS))
    is_dense: bool = False
    cache: int = 0
    """The header's cached count, including the bit that marks it as outdated."""

    @property
    def cached_count(self) -> int | None:
        """The count that Redis has cached, or None if it is outdated."""
        return None if self.cache & _OUTDATED else self.cache

    def encode(self) -> bytes:
        """Returns the string to store after a change, which outdates the cached count."""
        body = None if self.is_dense else _encode_sparse(self.registers)
        header = _MAGIC + bytes([body is not None, 0, 0, 0])
        cache = (self.cache | _OUTDATED).to_bytes(8, "little")
        return header + cache + (body or _encode_dense(self.registers))


def decode(stored: bytes) -> HyperLogLog:
    """Decodes a string. Raises RedisError if it is not a HyperLogLog, or is damaged."""
    header, body = stored[:_HEADER_BYTES], stored[_HEADER_BYTES:]
    is_dense = header.startswith(_MAGIC + b"\0") and len(body) == 3 * _QUADS
    if not is_dense and not (header.startswith(_MAGIC + b"\1") and len(header) == _HEADER_BYTES):
        raise RedisError("WRONGTYPE Key is not a valid HyperLogLog string value.")
    registers = _decode_dense(body) if is_dense else _decode_sparse(body)
    return HyperLogLog(registers, is_dense, int.from_bytes(header[8:], "little"))


def _decode_sparse(body: bytes) -> bytearray:
    registers = bytearray()
    for code in _CODE.findall(body):
        registers += _SHORT_RUNS.get(code) or bytes((int.from_bytes(code) & 0x3FFF) + 1)
        if len(registers) > REGISTERS:
            break
    if len(registers) != REGISTERS:
        raise RedisError("INVALIDOBJ Corrupted HLL object detected")
    return registers


def _encode_sparse(registers: bytearray) -> bytes | None:
    """Returns the sparse encoding, or None if the registers need the dense one."""
    if _TOO_HIGH_FOR_SPARSE.search(registers):
        return None
    body = b"".join(
        [
            _SHORT_CODES.get(run) or (0x4000 | len(run) - 1).to_bytes(2)
            for run, _ in _RUN.findall(bytes(registers))
        ]
    )
    return body if _HEADER_BYTES + len(body) <= SPARSE_BYTES_MAX else None


def _decode_dense(body: bytes) -> bytearray:
    """Unpacks all quads at once: `a`, `b` and `c` hold the first, second and third bytes."""
    a, b, c = (int.from_bytes(body[start::3]) for start in range(3))
    return _interleave(
        a & _LOW_6,
        a >> 6 & _LOW_2 | (b & _LOW_4) << 2,
        b >> 4 & _LOW_4 | (c & _LOW_2) << 4,
        c >> 2 & _LOW_6,
    )


def _encode_dense(registers: bytearray) -> bytearray:
    a, b, c, d = (int.from_bytes(registers[start::4]) for start in range(4))
    return _interleave(
        a | (b & _LOW_2) << 6, b >> 2 & _LOW_4 | (c & _LOW_4) << 4, c >> 4 & _LOW_2 | d << 2
    )


def _interleave(*lanes: int) -> bytearray:
    """Returns the first byte of each lane, then the second byte of each, and so on."""
    result = bytearray(len(lanes) * _QUADS)
    for start, lane in enumerate(lanes):
        result[start :: len(lanes)] = lane.to_bytes(_QUADS)
    return result
