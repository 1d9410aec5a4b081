"""LCS: the longest common subsequence of two strings."""

from typing import Final

from kvstore.gateways.redis.core.command import TWO_KEYS, CommandFlag, CommandGroup
from kvstore.gateways.redis.core.layout import ValueType
from kvstore.gateways.redis.core.numbers import parse_int
from kvstore.gateways.redis.core.replies import LimitExceeded, RedisError, Reply, syntax_error
from kvstore.gateways.redis.core.transaction import RedisTransaction

group: Final = CommandGroup[RedisTransaction]("string")

LENGTH_MAX: Final = 10_000


def _common_positions(first: bytes, second: bytes) -> list[tuple[int, int]]:
    """Returns where each byte of the subsequence is in both strings, from the last to the first.

    This is the usual table of lengths, with each row as the bits of one integer (Hyyrö, 2004). A
    zero at bit j means that the length grows from column j to column j + 1.
    """
    occurrences = [0] * 256
    for column, byte in enumerate(second):
        occurrences[byte] |= 1 << column
    ones = (1 << len(second)) - 1
    rows = [ones]
    for byte in first:
        matching = rows[-1] & occurrences[byte]
        rows.append(((rows[-1] + matching) | (rows[-1] - matching)) & ones)

    def length(row: int, column: int) -> int:
        return column - (rows[row] & ((1 << column) - 1)).bit_count()

    positions, row, column = [], len(first), len(second)
    while row and column:
        if first[row - 1] == second[column - 1]:
            row, column = row - 1, column - 1
            positions.append((row, column))
        elif length(row - 1, column) > length(row, column - 1):
            row -= 1
        else:
            column -= 1
    return positions


def _matches(positions: list[tuple[int, int]], length_min: int, *, with_length: bool) -> Reply:
    """Returns the runs of adjacent positions, as IDX reports them."""
    runs: list[tuple[int, int, int]] = []
    for row, column in positions:
        is_adjacent = bool(runs) and runs[-1][:2] == (row + 1, column + 1)
        runs.append((row, column, runs.pop()[2] + 1 if is_adjacent else 1))
    return [
        [[row, row + size - 1], [column, column + size - 1], *([size] if with_length else [])]
        for row, column, size in runs
        if size >= length_min
    ]


@group.command(
    "LCS", -3, CommandFlag.READONLY, TWO_KEYS, f"Each string may have {LENGTH_MAX:,} bytes."
)
async def _lcs(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    values = [await txn.lookup(key) for key in arguments[:2]]
    if any(value and value.kind is not ValueType.STRING for value in values):
        raise RedisError("ERR The specified keys must contain string values")
    first, second = (value.payload if value else b"" for value in values)
    options, length_min, words = set(), 0, iter(arguments[2:])
    for word in words:
        if word.upper() in (b"IDX", b"LEN", b"WITHMATCHLEN"):
            options.add(word.upper())
        elif word.upper() == b"MINMATCHLEN" and (number := next(words, None)) is not None:
            length_min = parse_int(number)
        else:
            raise syntax_error()
    if {b"IDX", b"LEN"} <= options:
        raise RedisError("ERR If you want both the length and indexes, please just use IDX.")
    if max(len(first), len(second)) > LENGTH_MAX:
        raise LimitExceeded(f"ERR String too long for LCS: the limit is {LENGTH_MAX} bytes")
    positions = _common_positions(first, second)
    if b"IDX" in options:
        matches = _matches(positions, length_min, with_length=b"WITHMATCHLEN" in options)
        return {b"matches": matches, b"len": len(positions)}
    if b"LEN" in options:
        return len(positions)
    return bytes(first[row] for row, _ in reversed(positions))
