"""The records of the commit log: entries, hard state, bounds
(docs/internals/format-raft-records.md).

```
kind 1, entries      u64 first index | u32 n | n × u64 term | n × u8 kind | list of n payloads
kind 2, hard state   u64 term | u64 vote (0: none) | u64 commit                           sticky
kind 3, bounds       u64 index | u64 term                                                 sticky
kind 4, member epoch u64 member | u8 1: it has left                                       sticky
```

All numbers are little-endian. Only the latest sticky record of a kind counts for its group. An
entries record replaces its group's log from `first index` on. A bounds record names the last entry
that the log no longer contains. A member epoch record starts or ends one period of this node's
membership in the group: it names the member that writes from there on, and voids the group's
earlier records. Without one, the epoch is 0.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import IntEnum, unique
from struct import Struct
from typing import Final

from kvstore.cluster.ids import GroupId, Index, MemberId, Term
from kvstore.cluster.raft.messages import Entry, EntryKind
from kvstore.cluster.raft.ready import HardState
from kvstore.codec.byteslist import CodecError, decode_list, encode_list, u64s
from kvstore.server.commitlog.commit_log import LogRecord


@unique
class RecordKind(IntEnum):
    """The kinds of records. The numbers are stored on disk: never renumber them."""

    ENTRIES = 1
    HARD_STATE = 2
    BOUNDS = 3
    MEMBER_EPOCH = 4


@dataclass(frozen=True, slots=True)
class Bounds:
    """A log's compaction point: the index and term of the last entry that was compacted or is
    covered by a snapshot.

    Both are 0 if the log begins with the first entry.
    """

    index: Index = Index(0)
    term: Term = Term(0)


@dataclass(frozen=True, slots=True)
class MemberEpoch:
    """A member epoch: one period of this node's membership in a group.

    It lasts from the cluster map that adds the node to the map that removes it.
    """

    member: MemberId
    has_left: bool = False


STICKY_KINDS: Final = frozenset(
    {int(RecordKind.HARD_STATE), int(RecordKind.BOUNDS), int(RecordKind.MEMBER_EPOCH)}
)
"""The kinds for which only each group's latest record matters."""

_ENTRIES: Final = Struct("<QI")
_ONE_ENTRY: Final = Struct("<QIQBII")
"""The header of a record with a single entry."""
_HARD_STATE: Final = Struct("<QQQ")
_BOUNDS: Final = Struct("<QQ")
_MEMBER_EPOCH: Final = Struct("<QB")
_ENTRY_KINDS: Final = {int(kind): kind for kind in EntryKind}


def encode_entries(entries: Sequence[Entry]) -> bytes:
    """Encodes one or more consecutive entries as a record's payload."""
    count = len(entries)
    first = entries[0]
    if count == 1:
        data = first.data
        return _ONE_ENTRY.pack(first.index, 1, first.term, first.kind, 1, len(data)) + data
    return b"".join(
        (
            _ENTRIES.pack(first.index, count),
            u64s(count).pack(*[entry.term for entry in entries]),
            bytes([entry.kind for entry in entries]),
            encode_list([entry.data for entry in entries]),
        )
    )


def decode_entries(payload: bytes) -> list[Entry]:
    """Decodes the entries in a record's payload."""
    single = _single_entry(payload)
    if single is not None:
        return [single]
    first, count = _header(payload)
    kinds_at = _ENTRIES.size + 8 * count
    terms = u64s(count).unpack_from(payload, _ENTRIES.size)
    kinds = payload[kinds_at : kinds_at + count]
    data, end = decode_list(payload, kinds_at + count)
    if len(data) != count or end != len(payload) or not _ENTRY_KINDS.keys() >= set(kinds):
        raise CodecError("an entries record's lists differ in length or have unknown kinds")
    return [
        Entry(Index(first + offset), Term(term), _ENTRY_KINDS[kind], each)
        for offset, (term, kind, each) in enumerate(zip(terms, kinds, data, strict=True))
    ]


def _single_entry(payload: bytes) -> Entry | None:
    """Decodes the common case, a valid record with one entry; otherwise returns None."""
    start: int = _ONE_ENTRY.size
    if len(payload) < start:
        return None
    index, count, term, code, payloads, length = _ONE_ENTRY.unpack_from(payload)
    kind = _ENTRY_KINDS.get(code)
    if count != 1 or payloads != 1 or kind is None or length != len(payload) - start:
        return None
    return Entry(index, term, kind, payload[start:])


def decode_entry_heads(payload: bytes) -> tuple[Index, Sequence[int], bytes]:
    """Decodes only what recovery needs: the first index, the terms and the kinds."""
    first, count = _header(payload)
    kinds_at = _ENTRIES.size + 8 * count
    terms = u64s(count).unpack_from(payload, _ENTRIES.size)
    return Index(first), terms, payload[kinds_at : kinds_at + count]


def encode_hard_state(state: HardState) -> bytes:
    """Encodes a hard state as a record's payload."""
    return _HARD_STATE.pack(state.term, state.vote or 0, state.commit)


def decode_hard_state(payload: bytes) -> HardState:
    """Decodes the hard state in a record's payload."""
    if len(payload) != _HARD_STATE.size:
        raise CodecError(f"a hard state has {_HARD_STATE.size} bytes, not {len(payload)}")
    term, vote, commit = _HARD_STATE.unpack(payload)
    return HardState(Term(term), MemberId(vote) if vote else None, Index(commit))


def encode_bounds(bounds: Bounds) -> bytes:
    """Encodes a log's compaction point as a record's payload."""
    return _BOUNDS.pack(bounds.index, bounds.term)


def decode_bounds(payload: bytes) -> Bounds:
    """Decodes the compaction point in a record's payload."""
    if len(payload) != _BOUNDS.size:
        raise CodecError(f"bounds have {_BOUNDS.size} bytes, not {len(payload)}")
    index, term = _BOUNDS.unpack(payload)
    return Bounds(Index(index), Term(term))


def decode_member_epoch(payload: bytes) -> MemberEpoch:
    """Decodes a record that starts or ends a period of this node's membership in a group."""
    if len(payload) != _MEMBER_EPOCH.size:
        raise CodecError(f"a member epoch has {_MEMBER_EPOCH.size} bytes, not {len(payload)}")
    member, has_left = _MEMBER_EPOCH.unpack(payload)
    return MemberEpoch(MemberId(member), has_left != 0)


def member_epoch_records(group: GroupId, member_epoch: MemberEpoch) -> list[LogRecord]:
    """Returns the log records that start or end this node's membership in `group`.

    They include an empty hard state and an empty compaction point. Every new log segment
    repeats the latest record of these two kinds, so without the empty records it would
    repeat the values from the previous membership.
    """
    return [
        LogRecord(group, RecordKind.HARD_STATE, b""),
        LogRecord(group, RecordKind.BOUNDS, b""),
        LogRecord(
            group,
            RecordKind.MEMBER_EPOCH,
            _MEMBER_EPOCH.pack(member_epoch.member, member_epoch.has_left),
        ),
    ]


def _header(payload: bytes) -> tuple[int, int]:
    if len(payload) < _ENTRIES.size:
        raise CodecError(f"an entries record of {len(payload)} bytes is shorter than its header")
    first, count = _ENTRIES.unpack_from(payload)
    if count < 1 or len(payload) < _ENTRIES.size + 9 * count:
        raise CodecError(f"an entries record of {len(payload)} bytes cannot hold {count} entries")
    return first, count
