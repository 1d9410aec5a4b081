"""Write results: the outcome of applying a command, with one result per operation.

```
u8 format = 2 | u8 outcome
outcome 0, done:    u8 flags: 1 = extras | u32 n | n × u64 revision
                    with extras: a list of n, absent where an operation has none
outcomes 1 to 3:    u64 index
```

Each revision is that of the write, or 0 if it changed nothing. An *extra* is the detailed result of
a change (codec/change.py) or a transaction (codec/transaction.py). The other outcomes say why the
command was not applied this time (docs/internals/protocols.md), and give the partition's applied
index.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import IntEnum, unique
from struct import Struct, error
from typing import Final

from kvstore.codec.byteslist import CodecError, decode_optional_list, encode_optional_list, u64s

RESULTS_FORMAT: Final = 2
LARGE_BYTES: Final = 1024
"""The size from which results with detailed per-operation data (extras) count as large. The state
machine depends on this value: never change it."""
_EXTRAS: Final = 1
_HEAD: Final = Struct("<BBBI")
_REFUSED: Final = Struct("<BBQ")
_DONE_WITH_EXTRAS: Final = bytes((RESULTS_FORMAT, 0, _EXTRAS))
_FLAGS_AT: Final = 2
REVISIONS_AT: Final = _HEAD.size - 4
"""The offset of the revision count, which the revisions follow."""


@unique
class CommandOutcome(IntEnum):
    """The outcome of a command as a whole."""

    DONE = 0
    SESSION_UNKNOWN = 1
    """The partition does not know the session, and may have forgotten it."""
    FORGOTTEN = 2
    """The result is gone: the client had released it, or it had extras and the client was idle."""
    WINDOW_FULL = 3
    """The command's sequence number is too far above the session's `lowest`."""
    READ_ONLY = 4
    """The command writes read-only keys. This result has its own layout (codec/read_only.py), and
    never reaches a client: the node reports it as the status of the section."""


_DONE: Final = int(CommandOutcome.DONE)


@dataclass(init=False, slots=True, unsafe_hash=True)  # as in cluster.raft.messages
class Results:
    """The results of an applied command, parallel to its operations."""

    revisions: Sequence[int]
    extras: Sequence[bytes | None] | None = None
    """The detailed result of each operation, or None if no operation has one."""

    def __init__(
        self, revisions: Sequence[int], extras: Sequence[bytes | None] | None = None
    ) -> None:
        self.revisions = revisions
        self.extras = extras


@dataclass(frozen=True, slots=True)
class Refusal:
    """The result of a command that was not applied, because of the state of its client's
    exactly-once session."""

    outcome: CommandOutcome
    index: int
    """The partition's applied index at the time."""


def encode_results(revisions: Sequence[int], extras: Sequence[bytes | None] | None = None) -> bytes:
    """Encodes an applied command's results. `extras` is parallel to `revisions`, or None."""
    count = len(revisions)
    flags = 0 if extras is None else _EXTRAS
    head = _HEAD.pack(RESULTS_FORMAT, _DONE, flags, count)
    data = head + u64s(count).pack(*revisions)
    return data if extras is None else data + encode_optional_list(extras)


def has_extras(results: bytes) -> bool:
    """Returns whether any operation in the encoded `results` has a detailed result (an extra)."""
    return results[_FLAGS_AT] == _EXTRAS


def may_hold_values(results: bytes) -> bool:
    """Returns whether the encoded `results`, which may be a refusal, have extras.

    A long refusal can pass `is_large`, and then has to pass here too.
    """
    return results.startswith(_DONE_WITH_EXTRAS) or is_large(results)


def is_large(results: bytes) -> bool:
    """Returns whether the encoded `results` are so large that an idle session should not keep
    them."""
    return len(results) >= LARGE_BYTES and has_extras(results)


def encode_refusal(outcome: CommandOutcome, index: int) -> bytes:
    """Encodes the result of a command that was not applied."""
    return _REFUSED.pack(RESULTS_FORMAT, outcome, index)


def decode_results(data: bytes) -> Results | Refusal:
    """Decodes results or a refusal. Raises CodecError if `data` is malformed."""
    try:
        if data[0] != RESULTS_FORMAT:
            raise CodecError(f"results of format {data[0]} are not known here")
        if data[1] != _DONE:
            outcome = CommandOutcome(data[1])
            if outcome is CommandOutcome.READ_ONLY:
                raise CodecError("a refusal of read-only keys has no results")
            return Refusal(outcome, _REFUSED.unpack(data)[2])
        _format, _outcome, flags, count = _HEAD.unpack_from(data)
        if flags & ~_EXTRAS:
            raise CodecError(f"results with flags {flags} are not known here")
        if len(data) < _HEAD.size + 8 * count:
            raise CodecError(f"{count} results do not fit in {len(data)} bytes")
        revisions = u64s(count).unpack_from(data, _HEAD.size)
    except (error, IndexError, ValueError) as problem:
        if isinstance(problem, CodecError):
            raise
        raise CodecError(f"results of {len(data)} bytes are malformed: {problem}") from problem
    position = _HEAD.size + 8 * count
    extras: list[bytes | None] | None = None
    if flags:
        extras, position = decode_optional_list(data, position)
        if len(extras) != count:
            raise CodecError(f"{len(extras)} extras go with {count} results")
    if position != len(data):
        raise CodecError("results are followed by more bytes")
    return Results(revisions, extras)
