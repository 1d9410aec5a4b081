"""Encodes and decodes the message batches between nodes: proto/cluster/v1/peer.proto.

The sender and receiver are stated once per batch, and not repeated in each message.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial
from math import isfinite
from typing import Any, Final

from kvstore.cluster.ids import (
    META_GROUP,
    REPLICA_MAX,
    GroupId,
    Index,
    MemberId,
    ReplicaId,
    Term,
    member_epoch_of,
    member_of,
)
from kvstore.cluster.levels import RELEASE
from kvstore.cluster.links import CpuFigures, LinkFigures, LinkProbe
from kvstore.cluster.raft.configuration_format import decode_configuration, encode_configuration
from kvstore.cluster.raft.messages import (
    Message,
    SnapshotRequest,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from kvstore.cluster.raft.snapshot import SnapshotMeta
from kvstore.cluster.scrub import Outcome
from kvstore.cluster.watermarks import RUNS_MAX, LogProgress, Run, Watermark
from kvstore.codec.byteslist import CodecError
from kvstore.codec.peer.allegiances import encode_allegiances
from kvstore.codec.peer.host_messages import (
    ROW_LENGTH,
    KeepAliveReply,
    LeadershipRequest,
    LeadershipResponse,
    ReadIndexRequest,
    ReadIndexResponse,
    ReportRequest,
    ReportResponse,
    ScrubHash,
    ScrubReply,
    SnapshotAck,
    SnapshotChunk,
    TracedEntry,
    UnfitToLead,
)
from kvstore.generated.cluster.v1 import peer_pb2 as pb
from kvstore.net.wire.common import (
    CommonMessageEncoder,
    decode_common,
    decode_row_members,
    encode_row_members,
)
from kvstore.net.wire.rows import decode_report, unpack_rows
from kvstore.system.environment import GroupMessage, PeerMessage

_FIGURES_PER_LINK: Final = 4
_OUTCOMES: Final = {int(outcome): outcome for outcome in Outcome}
_MULTI_GROUP_KINDS: Final = (pb.MESSAGE_KIND_LEADERSHIP_QUESTION, pb.MESSAGE_KIND_LEADERSHIP_ANSWER)
_NO_MEMBER_EPOCHS: Final = (0, 0)

_Add = Callable[..., object]
"""Appends a message with the given fields to a batch."""


@dataclass(frozen=True, slots=True)
class PeerHandshake:
    """A node's handshake: what the node says about itself in each message batch, besides its
    replica id."""

    cluster: str
    """The cluster's id or, until it has one, a description of its configured initial nodes."""
    incarnation: int
    """The incarnation of the sender's data."""
    receiver_incarnation: int
    """The receiver's incarnation as the sender knows it; 0 if unknown."""
    address: str
    """The sender's address; empty if the sender does not know it yet."""
    level: int = 0
    """The highest feature level that the sender supports (kvstore/cluster/levels.py)."""
    process: int = 0
    """A random id of the sender's process, since two processes may run on the same data; 0 if not
    sent."""
    recovery_index: int = 0
    """The index of the last recovery in the sender's cluster map, or 0."""
    progress: LogProgress | None = None
    """How far the sender's commit log has got; None if not sent."""
    receiver_watermark: Watermark | None = None
    """What the sender has seen of the receiver's commit log."""
    release: str = RELEASE
    """The sender's release; empty if not sent."""
    sends_rows: bool = False
    """Whether the sender packs its messages as rows (rows.py). The batches themselves show that."""


def encode_peer_batch(
    sender: ReplicaId, to: ReplicaId, handshake: PeerHandshake, messages: Iterable[GroupMessage]
) -> pb.Round:
    """Returns the batch that carries `messages` from `sender` to `to`."""
    encoded = encode_messages(messages)
    encoded.sender_replica_id = sender
    encoded.receiver_replica_id = to
    encoded.cluster_id = handshake.cluster
    encoded_handshake = encoded.introduction
    encoded_handshake.life = handshake.incarnation
    encoded_handshake.receiver_life = handshake.receiver_incarnation
    encoded_handshake.address = handshake.address
    encoded_handshake.level = handshake.level
    encoded_handshake.release = handshake.release
    encoded_handshake.process = handshake.process
    encoded_handshake.recovery_index = handshake.recovery_index
    progress, watermark = handshake.progress, handshake.receiver_watermark
    if progress is not None:
        encoded_handshake.synced_batch = progress.synced_batch
        encoded_handshake.served_run = progress.served_run
        for run in progress.runs:
            encoded_handshake.runs.extend((run.id, run.first_batch))
    if watermark is not None:
        encoded_handshake.receiver_batch = watermark.batch
        encoded_handshake.receiver_run = watermark.run
    return encoded


def encode_messages(messages: Iterable[GroupMessage]) -> pb.Round:
    """Builds a protobuf batch that holds `messages` and no header fields.

    The header fields (sender, receiver and handshake) can be serialized as a separate
    batch and placed in front, because protobuf merges concatenated messages into one.
    """
    # Build everything in place: protobuf would copy separately built messages, payloads included.
    encoded = pb.Round()
    common = CommonMessageEncoder()
    add = encoded.messages.add
    for group, message in messages:
        if common.add(group, message):
            continue
        if isinstance(message, TracedEntry):
            encoded.traced.add(
                group_id=group, index=message.index, term=message.term, span=message.span
            )
        elif isinstance(message, LinkProbe):
            _encode_probe(encoded.probes.add, message)  # in a separate field too
        else:
            _ENCODERS[type(message)](add, group, message)
            if message.sender | message.to > REPLICA_MAX:
                encoded.messages[-1].stays.extend(
                    (member_epoch_of(message.sender), member_epoch_of(message.to))
                )
    common.write_to(encoded)
    return encoded


def matches_handshake(message: pb.Round, known: PeerHandshake) -> bool:
    """Returns whether the handshake in a message batch still matches `known`.

    Compares the cluster id, the sender's address, and for both nodes the batch of the commit log
    and the incarnation. An incarnation is the random id of a node's data.
    """
    encoded_handshake = message.introduction
    progress, watermark = known.progress, known.receiver_watermark
    return (
        encoded_handshake.synced_batch == (0 if progress is None else progress.synced_batch)
        and encoded_handshake.receiver_batch == (0 if watermark is None else watermark.batch)
        and encoded_handshake.life == known.incarnation
        and encoded_handshake.receiver_life == known.receiver_incarnation
        and encoded_handshake.address == known.address
        and message.cluster_id == known.cluster
    )


def decode_handshake(message: pb.Round) -> PeerHandshake:
    """Returns the handshake of the node that sent a message batch."""
    encoded_handshake = message.introduction
    return PeerHandshake(
        message.cluster_id,
        encoded_handshake.life,
        encoded_handshake.receiver_life,
        encoded_handshake.address,
        encoded_handshake.level,
        encoded_handshake.process,
        encoded_handshake.recovery_index,
        _decode_progress(encoded_handshake),
        _decode_watermark(encoded_handshake),
        encoded_handshake.release,
    )


def _decode_progress(introduction: pb.Introduction) -> LogProgress | None:
    numbers = introduction.runs[: 2 * RUNS_MAX]
    runs = tuple([Run(numbers[at], numbers[at + 1]) for at in range(0, len(numbers) - 1, 2)])
    return LogProgress(runs, introduction.synced_batch, introduction.served_run) if runs else None


def _decode_watermark(introduction: pb.Introduction) -> Watermark | None:
    batch = introduction.receiver_batch
    return Watermark(introduction.receiver_run, batch) if batch else None


def decode_peer_batch(message: pb.Round) -> list[GroupMessage]:
    """Decodes the messages of a batch from a peer. Raises CodecError for an unknown kind.

    Rows and messages of the common kinds come first; Raft does not depend on their order.
    """
    sending = ReplicaId(message.sender_replica_id)
    receiving = ReplicaId(message.receiver_replica_id)
    decoded = unpack_rows(sending, receiving, message.rows)
    if message.HasField("common"):
        decoded += decode_common(sending, receiving, message.common)
    for each in message.messages[:]:
        decoder = _DECODERS.get(each.kind)
        if decoder is None:
            raise CodecError(f"message kind {each.kind} is not known here")
        member_epochs = (
            each.stays if each.stays and each.kind not in _MULTI_GROUP_KINDS else _NO_MEMBER_EPOCHS
        )
        if len(member_epochs) != len(_NO_MEMBER_EPOCHS):
            raise CodecError(f"a message has the member epochs {list(member_epochs)}, not two")
        sender, to = member_of(sending, member_epochs[0]), member_of(receiving, member_epochs[1])
        decoded.append((GroupId(each.group_id), decoder(sender, to, each)))
    for entry in message.traced[:]:
        sender, to = member_of(sending, 0), member_of(receiving, 0)
        traced = TracedEntry(sender, to, Index(entry.index), Term(entry.term), entry.span)
        decoded.append((GroupId(entry.group_id), traced))
    for probe in message.probes[:]:
        decoded.append((META_GROUP, _decode_probe(sending, receiving, probe)))
    return decoded


def _encode_probe(add: _Add, probe: LinkProbe) -> None:
    figures: list[int] = []
    for peer, link in probe.figures.items():
        round_trip_ms, stalled_ms = round(1000 * link.round_trip_s), round(1000 * link.stalled_s)
        figures.extend([peer, round_trip_ms, stalled_ms, int(link.is_cut)])
    add(
        number=probe.number,
        sent_s=probe.sent_s,
        echo_s=probe.echo_s,
        sent_bytes_per_s=probe.sent_bytes_per_s,
        received_bytes_per_s=probe.received_bytes_per_s,
        is_unfit=probe.is_unfit,
        figures=figures,
        padding=bytes(probe.padding_bytes),
        is_retransmitting=probe.is_retransmitting,
        sync_ms=None if probe.sync_s is None else round(1000 * probe.sync_s),
        lag_ms=0 if probe.cpu is None else round(1000 * probe.cpu.lag_s),
        millicores=None if probe.cpu is None else round(1000 * probe.cpu.share),
        has_backlog=probe.has_backlog,
        paused_group_ids=probe.paused_groups,
        unfit_reason=probe.unfit_reason,
        overload_ms=probe.overload_ms,
    )


def _decode_probe(sending: ReplicaId, receiving: ReplicaId, probe: pb.LinkProbe) -> LinkProbe:
    numbers: list[int] = probe.figures[:]
    if len(numbers) % _FIGURES_PER_LINK or not isfinite(probe.sent_s + probe.echo_s):
        raise CodecError("a probe has incomplete figures, or a time that is not finite")
    figures: dict[ReplicaId, LinkFigures] = {}
    for at in range(0, len(numbers), _FIGURES_PER_LINK):
        peer, round_trip_ms, stalled_ms, cut = numbers[at : at + _FIGURES_PER_LINK]
        figures[ReplicaId(peer)] = LinkFigures(round_trip_ms / 1000, stalled_ms / 1000, bool(cut))
    has_cpu = probe.HasField("millicores")
    return LinkProbe(
        member_of(sending, 0),
        member_of(receiving, 0),
        probe.number,
        probe.sent_s,
        probe.echo_s,
        probe.sent_bytes_per_s,
        probe.received_bytes_per_s,
        probe.is_unfit,
        figures,
        len(probe.padding),
        probe.is_retransmitting,
        probe.sync_ms / 1000 if probe.HasField("sync_ms") else None,
        CpuFigures(probe.lag_ms / 1000, probe.millicores / 1000) if has_cpu else None,
        probe.has_backlog,
        tuple([GroupId(group) for group in probe.paused_group_ids]),
        probe.unfit_reason,
        probe.overload_ms,
    )


def _encode_snapshot_request(add: _Add, group: GroupId, message: SnapshotRequest) -> None:
    snapshot = message.snapshot
    add(
        group_id=group,
        kind=pb.MESSAGE_KIND_SNAPSHOT_REQUEST,
        term=message.term,
        index=snapshot.index,
        log_term=snapshot.term,
        configuration=encode_configuration(snapshot.configuration),
    )


def _decode_snapshot_request(sender: MemberId, to: MemberId, message: pb.Message) -> Message:
    return SnapshotRequest(sender, to, Term(message.term), _decode_snapshot(message))


def _decode_snapshot(message: pb.Message) -> SnapshotMeta:
    try:
        configuration = decode_configuration(message.configuration)
    except ValueError as problem:
        raise CodecError(f"a snapshot's configuration: {problem}") from problem
    return SnapshotMeta(Index(message.index), Term(message.log_term), configuration)


def _encode_snapshot_chunk(add: _Add, group: GroupId, message: SnapshotChunk) -> None:
    snapshot = message.snapshot
    add(
        group_id=group,
        kind=pb.MESSAGE_KIND_STATE_CHUNK,
        term=message.term,
        index=snapshot.index,
        log_term=snapshot.term,
        configuration=encode_configuration(snapshot.configuration),
        stream_id=message.stream,
        sequence=message.sequence,
        chunk=message.data,
        chunk_crc=message.checksum,
        flag=message.state_hash is not None,
        state_hash=message.state_hash or 0,
        flag2=True,  # a receiver of 0.16.0 resumes only such a stream
    )


def _decode_snapshot_chunk(sender: MemberId, to: MemberId, message: pb.Message) -> SnapshotChunk:
    return SnapshotChunk(
        sender,
        to,
        Term(message.term),
        _decode_snapshot(message),
        message.stream_id,
        message.sequence,
        message.chunk,
        message.chunk_crc,
        message.state_hash if message.flag else None,
    )


def _encode_scrub_hash(add: _Add, group: GroupId, message: ScrubHash) -> None:
    add(
        group_id=group,
        kind=pb.MESSAGE_KIND_SCRUB_HASH,
        term=message.term,
        index=message.index,
        flag=message.hash is not None,
        state_hash=message.hash or 0,
    )


def _decode_scrub_hash(sender: MemberId, to: MemberId, message: pb.Message) -> ScrubHash:
    return ScrubHash(sender, to, Term(message.term), Index(message.index), _hash(message))


def _encode_scrub_reply(add: _Add, group: GroupId, message: ScrubReply) -> None:
    add(
        group_id=group,
        kind=pb.MESSAGE_KIND_SCRUB_REPLY,
        term=message.term,
        index=message.index,
        sequence=message.outcome,
        flag=message.hash is not None,
        state_hash=message.hash or 0,
        flag2=message.is_suspect,
    )


def _decode_scrub_reply(sender: MemberId, to: MemberId, message: pb.Message) -> ScrubReply:
    outcome = _OUTCOMES.get(message.sequence)
    if outcome is None:
        raise CodecError(f"outcome {message.sequence} of a scrub is not known here")
    term, index = Term(message.term), Index(message.index)
    return ScrubReply(sender, to, term, index, outcome, _hash(message), message.flag2)


def _hash(message: pb.Message) -> int | None:
    return message.state_hash if message.flag else None


def _encode_read_index_response(add: _Add, group: GroupId, message: ReadIndexResponse) -> None:
    add(
        group_id=group,
        kind=pb.MESSAGE_KIND_POINT_ANSWER,
        sequence=message.number,
        flag=message.index is not None,
        index=message.index or 0,
    )


def _decode_read_index_response(
    sender: MemberId, to: MemberId, message: pb.Message
) -> ReadIndexResponse:
    index = Index(message.index) if message.flag else None
    return ReadIndexResponse(sender, to, message.sequence, index)


def _encode_report(add: _Add, group: GroupId, message: ReportResponse) -> None:
    add(
        group_id=group,
        kind=pb.MESSAGE_KIND_REPORT_RESPONSE,
        sequence=message.number,
        chunk=encode_allegiances(message.report.allegiances),
        numbers=message.report.commits,
    )


def _decode_report(sender: MemberId, to: MemberId, message: pb.Message) -> ReportResponse:
    report = decode_report(message.chunk, message.numbers[:])
    return ReportResponse(sender, to, message.sequence, report)


def _encode_leadership(
    kind: pb.MessageKind, add: _Add, group: GroupId, message: LeadershipRequest | LeadershipResponse
) -> None:
    add(group_id=group, kind=kind, numbers=message.numbers, stays=encode_row_members(message))


def _decode_leadership(
    message_type: type[LeadershipRequest | LeadershipResponse],
    sender: MemberId,
    to: MemberId,
    message: pb.Message,
) -> LeadershipRequest | LeadershipResponse:
    numbers: list[int] = message.numbers[:]
    if len(numbers) % ROW_LENGTH:
        raise CodecError(
            f"leadership checks have {ROW_LENGTH} numbers each, not {len(numbers)} in all"
        )
    if not message.stays:
        return message_type(sender, to, numbers)
    members = decode_row_members(sender, to, message.stays, len(numbers))
    return message_type(sender, to, numbers, members)


class _FieldMappingCodec:
    """Encodes and decodes a peer message whose attributes are copied unchanged to protobuf fields.
    `fields` maps each attribute to its field, in the order of the constructor's arguments."""

    __slots__ = ("_fields", "_kind", "_message_type")

    def __init__(self, message_type: type[Any], kind: pb.MessageKind, **fields: str) -> None:
        self._message_type = message_type
        self._kind = kind
        self._fields = fields

    def encode(self, add: _Add, group: GroupId, message: PeerMessage) -> None:
        """Appends `message` to the batch for a peer."""
        values = {field: getattr(message, name) for name, field in self._fields.items()}
        add(group_id=group, kind=self._kind, **values)

    def decode(self, sender: MemberId, to: MemberId, message: pb.Message) -> PeerMessage:
        """Builds the peer message from the fields of the protobuf `message`."""
        values = [getattr(message, field) for field in self._fields.values()]
        decoded: PeerMessage = self._message_type(sender, to, *values)
        return decoded


_VOTE_REQUEST: Final = _FieldMappingCodec(
    VoteRequest,
    pb.MESSAGE_KIND_VOTE_REQUEST,
    term="term",
    last_index="index",
    last_term="log_term",
    pre_vote="flag",
    handover="flag2",
)
_VOTE_RESPONSE: Final = _FieldMappingCodec(
    VoteResponse,
    pb.MESSAGE_KIND_VOTE_RESPONSE,
    term="term",
    granted="flag2",
    pre_vote="flag",
    estimate_ms="estimate_ms",
)
_TIMEOUT_NOW: Final = _FieldMappingCodec(TimeoutNow, pb.MESSAGE_KIND_TIMEOUT_NOW, term="term")
_SNAPSHOT_ACK: Final = _FieldMappingCodec(
    SnapshotAck,
    pb.MESSAGE_KIND_STATE_ACK,
    stream="stream_id",
    expected="sequence",
    refused="flag",
    inventory="chunk",
)
_UNFIT_TO_LEAD: Final = _FieldMappingCodec(
    UnfitToLead, pb.MESSAGE_KIND_UNFIT_TO_LEAD, accepts_entries="flag"
)
_KEEP_ALIVE_REPLY: Final = _FieldMappingCodec(KeepAliveReply, pb.MESSAGE_KIND_KEEP_ALIVE_REPLY)
_READ_INDEX_REQUEST: Final = _FieldMappingCodec(
    ReadIndexRequest, pb.MESSAGE_KIND_POINT_QUESTION, number="sequence"
)
_REPORT_REQUEST: Final = _FieldMappingCodec(
    ReportRequest, pb.MESSAGE_KIND_REPORT_REQUEST, number="sequence"
)

# Keyed by the exact message type, which is the only one that each encoder accepts.
_ENCODERS: Final[dict[type[Any], Callable[[_Add, GroupId, Any], None]]] = {
    VoteRequest: _VOTE_REQUEST.encode,
    VoteResponse: _VOTE_RESPONSE.encode,
    TimeoutNow: _TIMEOUT_NOW.encode,
    SnapshotRequest: _encode_snapshot_request,
    SnapshotChunk: _encode_snapshot_chunk,
    SnapshotAck: _SNAPSHOT_ACK.encode,
    ScrubHash: _encode_scrub_hash,
    ScrubReply: _encode_scrub_reply,
    UnfitToLead: _UNFIT_TO_LEAD.encode,
    KeepAliveReply: _KEEP_ALIVE_REPLY.encode,
    ReadIndexRequest: _READ_INDEX_REQUEST.encode,
    ReadIndexResponse: _encode_read_index_response,
    ReportRequest: _REPORT_REQUEST.encode,
    ReportResponse: _encode_report,
    LeadershipRequest: partial(_encode_leadership, pb.MESSAGE_KIND_LEADERSHIP_QUESTION),
    LeadershipResponse: partial(_encode_leadership, pb.MESSAGE_KIND_LEADERSHIP_ANSWER),
}

_DECODERS: Final[dict[int, Callable[[MemberId, MemberId, pb.Message], PeerMessage]]] = {
    pb.MESSAGE_KIND_VOTE_REQUEST: _VOTE_REQUEST.decode,
    pb.MESSAGE_KIND_VOTE_RESPONSE: _VOTE_RESPONSE.decode,
    pb.MESSAGE_KIND_TIMEOUT_NOW: _TIMEOUT_NOW.decode,
    pb.MESSAGE_KIND_SNAPSHOT_REQUEST: _decode_snapshot_request,
    pb.MESSAGE_KIND_STATE_CHUNK: _decode_snapshot_chunk,
    pb.MESSAGE_KIND_STATE_ACK: _SNAPSHOT_ACK.decode,
    pb.MESSAGE_KIND_SCRUB_HASH: _decode_scrub_hash,
    pb.MESSAGE_KIND_SCRUB_REPLY: _decode_scrub_reply,
    pb.MESSAGE_KIND_UNFIT_TO_LEAD: _UNFIT_TO_LEAD.decode,
    pb.MESSAGE_KIND_KEEP_ALIVE_REPLY: _KEEP_ALIVE_REPLY.decode,
    pb.MESSAGE_KIND_POINT_QUESTION: _READ_INDEX_REQUEST.decode,
    pb.MESSAGE_KIND_POINT_ANSWER: _decode_read_index_response,
    pb.MESSAGE_KIND_REPORT_REQUEST: _REPORT_REQUEST.decode,
    pb.MESSAGE_KIND_REPORT_RESPONSE: _decode_report,
    pb.MESSAGE_KIND_LEADERSHIP_QUESTION: partial(_decode_leadership, LeadershipRequest),
    pb.MESSAGE_KIND_LEADERSHIP_ANSWER: partial(_decode_leadership, LeadershipResponse),
}
