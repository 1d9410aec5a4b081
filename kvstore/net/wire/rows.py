"""Packs the most frequent messages between nodes with `struct`, from feature level 10 on.

The format is `Round.rows` in proto/cluster/v1/peer.proto. Most batches have one or two messages,
for which building and parsing a protobuf message costs more than Raft's own work. An entry's data
are copied once at each end.
"""

from collections.abc import Iterable, Sequence
from struct import Struct, error, pack, unpack_from
from typing import Final

from kvstore.cluster.ids import REPLICA_BITS, GroupId, Index, MemberId, ReplicaId, Term
from kvstore.cluster.raft.messages import (
    AppendRequest,
    AppendResponse,
    Entry,
    HeartbeatRequest,
    HeartbeatResponse,
)
from kvstore.cluster.raft.read_indexes import Report
from kvstore.codec.byteslist import CodecError
from kvstore.codec.peer.allegiances import decode_allegiances, encode_allegiances
from kvstore.codec.peer.host_messages import (
    ROW_LENGTH,
    LeadershipRequest,
    LeadershipResponse,
    ReportRequest,
    ReportResponse,
)
from kvstore.generated.cluster.v1 import peer_pb2 as pb
from kvstore.net.wire.common import ENTRY_KINDS, decode_row_members, encode_row_members
from kvstore.system.environment import GroupMessage, PeerMessage

_ROW: Final = Struct("<BIIIQQQQQ")
_ROW_BYTES: Final = _ROW.size
_ENTRY: Final = Struct("<QBI")
_ENTRY_BYTES: Final = _ENTRY.size
_NUMBER_BYTES: Final = 8
_APPEND_REQUEST: Final = int(pb.MESSAGE_KIND_APPEND_REQUEST)
_APPEND_RESPONSE: Final = int(pb.MESSAGE_KIND_APPEND_RESPONSE)
_HEARTBEAT_REQUEST: Final = int(pb.MESSAGE_KIND_HEARTBEAT_REQUEST)
_HEARTBEAT_RESPONSE: Final = int(pb.MESSAGE_KIND_HEARTBEAT_RESPONSE)
_LEADERSHIP_REQUEST: Final = int(pb.MESSAGE_KIND_LEADERSHIP_QUESTION)
_LEADERSHIP_RESPONSE: Final = int(pb.MESSAGE_KIND_LEADERSHIP_ANSWER)
_REPORT_REQUEST: Final = int(pb.MESSAGE_KIND_REPORT_REQUEST)
_REPORT_RESPONSE: Final = int(pb.MESSAGE_KIND_REPORT_RESPONSE)


def pack_rows(messages: Iterable[GroupMessage], parts: list[bytes]) -> list[GroupMessage]:
    """Appends the rows of the frequent `messages` to `parts`, and returns the other messages."""
    others: list[GroupMessage] = []
    put, row = parts.append, _ROW.pack
    for group, it in messages:
        sender, to = it.sender >> REPLICA_BITS, it.to >> REPLICA_BITS
        if isinstance(it, AppendRequest):
            before, term, count = it.prev_index, it.prev_term, len(it.entries)
            put(row(_APPEND_REQUEST, group, sender, to, it.term, before, term, it.commit, count))
            for entry in it.entries:
                put(_ENTRY.pack(entry.term, entry.kind, len(entry.data)))
                put(entry.data)
        elif isinstance(it, AppendResponse):
            index, term, hint = it.index, it.hint_term, it.hint_index
            put(row(_APPEND_RESPONSE, group, sender, to, it.term, index, term, hint, it.accepted))
        elif isinstance(it, (LeadershipRequest, LeadershipResponse)):
            kind = _LEADERSHIP_REQUEST if type(it) is LeadershipRequest else _LEADERSHIP_RESPONSE
            numbers = it.numbers + encode_row_members(it) if it.member_epochs else it.numbers
            put(row(kind, group, sender, to, 0, len(numbers), len(it.numbers), 0, 0))
            put(pack(f"<{len(numbers)}Q", *numbers))
        elif isinstance(it, HeartbeatRequest):
            check, quiesce = it.check_number, it.quiesce
            put(row(_HEARTBEAT_REQUEST, group, sender, to, it.term, it.commit, check, quiesce, 0))
        elif isinstance(it, HeartbeatResponse):
            check, promise_us = it.check_number, it.protection_us
            put(row(_HEARTBEAT_RESPONSE, group, sender, to, it.term, check, promise_us, 0, 0))
        elif isinstance(it, ReportRequest):
            put(row(_REPORT_REQUEST, group, sender, to, it.number, 0, 0, 0, 0))
        elif isinstance(it, ReportResponse):
            commits, chunk = it.report.commits, encode_allegiances(it.report.allegiances)
            put(row(_REPORT_RESPONSE, group, sender, to, it.number, len(commits), len(chunk), 0, 0))
            put(pack(f"<{len(commits)}Q", *commits) + chunk)
        else:
            others.append((group, it))
    return others


def unpack_rows(
    sending: ReplicaId, receiving: ReplicaId, data: bytes, at: int = 0
) -> list[GroupMessage]:
    """Decodes the rows from position `at` to the end of `data`, which node `sending` has sent to
    node `receiving`. Raises CodecError if they are malformed."""
    decoded: list[GroupMessage] = []
    message: PeerMessage
    try:
        while at < len(data):
            kind, group, sender, to, term, first, second, third, fourth = _ROW.unpack_from(data, at)
            at += _ROW_BYTES
            sender, to = sender << REPLICA_BITS | sending, to << REPLICA_BITS | receiving
            if kind == _APPEND_REQUEST:
                entries, at = _unpack_entries(data, at, first, fourth)
                message = AppendRequest(sender, to, term, first, second, third, entries)
            elif kind == _APPEND_RESPONSE:
                message = AppendResponse(sender, to, term, fourth != 0, first, third, second)
            elif kind == _HEARTBEAT_REQUEST:
                message = HeartbeatRequest(sender, to, term, first, second, third != 0)
            elif kind == _HEARTBEAT_RESPONSE:
                message = HeartbeatResponse(sender, to, term, first, second)
            elif kind == _REPORT_REQUEST:
                message = ReportRequest(sender, to, term)
            else:
                numbers = list(unpack_from(f"<{first}Q", data, at))
                at += _NUMBER_BYTES * first
                if kind == _REPORT_RESPONSE:
                    report = decode_report(data[at : at + second], numbers)
                    message, at = ReportResponse(sender, to, term, report), at + second
                else:
                    message = _leadership_message(kind, sender, to, numbers, second)
            decoded.append((GroupId(group), message))
    except (error, KeyError) as problem:
        raise CodecError(f"a row is incomplete, or has an unknown entry: {problem}") from None
    if at != len(data):
        raise CodecError("the data of the last row are incomplete")
    return decoded


def _unpack_entries(data: bytes, at: int, before: int, count: int) -> tuple[tuple[Entry, ...], int]:
    """Returns the `count` entries at `at`, which follow the index `before`, and where they end."""
    entries: list[Entry] = []
    for index in range(before + 1, before + 1 + count):
        term, kind, size = _ENTRY.unpack_from(data, at)
        at += _ENTRY_BYTES + size
        entries.append(Entry(Index(index), Term(term), ENTRY_KINDS[kind], data[at - size : at]))
    return tuple(entries), at


def _leadership_message(
    kind: int, sender: MemberId, to: MemberId, numbers: list[int], count: int
) -> PeerMessage:
    """Builds a leadership check from the first `count` of `numbers`. The rest are member epochs."""
    if count % ROW_LENGTH or count > len(numbers):
        raise CodecError(f"leadership checks have {ROW_LENGTH} numbers each, not {count} in all")
    members = decode_row_members(sender, to, numbers[count:], count) if count < len(numbers) else {}
    if kind == _LEADERSHIP_REQUEST:
        return LeadershipRequest(sender, to, numbers[:count], members)
    if kind == _LEADERSHIP_RESPONSE:
        return LeadershipResponse(sender, to, numbers[:count], members)
    raise CodecError(f"message kind {kind} has no row")


def decode_report(allegiances: bytes, commits: Sequence[int]) -> Report:
    """Returns the report with the encoded `allegiances`. Raises CodecError if it is malformed."""
    report = Report(decode_allegiances(allegiances), commits)
    if len(report.allegiances) != len(commits):
        raise CodecError("a report needs one commit index for each replica")
    return report
