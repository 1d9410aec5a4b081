"""Peer messages round-trip through the wire format, and malformed ones are refused."""

from contextlib import suppress
from dataclasses import replace
from struct import pack

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.cluster.ids import META_GROUP, GroupId, Index, ReplicaId, Term, member_of, replica_of
from kvstore.cluster.links import CpuFigures, LinkFigures, LinkProbe
from kvstore.cluster.raft.configuration import Configuration
from kvstore.cluster.raft.messages import (
    AppendRequest,
    AppendResponse,
    Entry,
    EntryKind,
    HeartbeatRequest,
    HeartbeatResponse,
    SnapshotRequest,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from kvstore.cluster.raft.read_indexes import Allegiance, Report
from kvstore.cluster.raft.snapshot import SnapshotMeta
from kvstore.cluster.scrub import Outcome
from kvstore.codec.byteslist import CodecError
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
)
from kvstore.generated.cluster.v1 import peer_pb2
from kvstore.net.wire.batches import LENGTH_BYTES, BatchEncoder, header_before_rows
from kvstore.net.wire.peer import (
    PeerHandshake,
    decode_handshake,
    decode_peer_batch,
    encode_peer_batch,
)
from kvstore.net.wire.rows import pack_rows, unpack_rows
from kvstore.system.environment import GroupMessage, PeerMessage

ME, PEER = ReplicaId(1), ReplicaId(2)
HANDSHAKE = PeerHandshake("cluster", (1 << 64) - 1, 7, "10.0.0.1:7001")
INDEX = st.integers(0, (1 << 63) - 8).map(Index)
HASH = st.none() | st.integers(0, (1 << 64) - 1)
TERM = st.integers(0, (1 << 64) - 1).map(Term)
FLAG = st.booleans()
ROWS = st.lists(st.tuples(*[st.integers(0, (1 << 64) - 1)] * 4), max_size=3).map(
    lambda rows: [number for row in rows for number in row]
)


@st.composite
def appends(draw: st.DrawFn) -> AppendRequest:
    previous = draw(INDEX)
    entries = tuple(
        Entry(
            Index(previous + 1 + i), draw(TERM), draw(st.sampled_from(EntryKind)), draw(st.binary())
        )
        for i in range(draw(st.integers(0, 4)))
    )
    return AppendRequest(ME, PEER, draw(TERM), previous, draw(TERM), draw(INDEX), entries)


SOME = st.frozensets(st.integers(1, 1 << 60).map(ReplicaId), max_size=5)


@st.composite
def snapshots(draw: st.DrawFn) -> SnapshotMeta:
    voters = draw(SOME.filter(bool))
    outgoing = draw(SOME)
    learners = draw(SOME) - voters - outgoing
    return SnapshotMeta(draw(INDEX), draw(TERM), Configuration(voters, outgoing, learners))


ALLEGIANCES = st.builds(
    Allegiance,
    st.integers(1, 64),
    st.integers(1, (1 << 64) - 1),
    TERM,
    st.just(PEER),
    st.none() | snapshots().map(lambda each: each.configuration),
)
REPORTS = st.lists(st.tuples(ALLEGIANCES, INDEX), max_size=3).map(
    lambda rows: Report(tuple(row[0] for row in rows), [row[1] for row in rows])
)
MESSAGES: st.SearchStrategy[PeerMessage] = st.one_of(
    st.builds(VoteRequest, st.just(ME), st.just(PEER), TERM, INDEX, TERM, FLAG, FLAG),
    st.builds(
        VoteResponse, st.just(ME), st.just(PEER), TERM, FLAG, FLAG, st.integers(0, 2**64 - 1)
    ),
    appends(),
    st.builds(AppendResponse, st.just(ME), st.just(PEER), TERM, FLAG, INDEX, INDEX, TERM),
    st.builds(
        HeartbeatRequest, st.just(ME), st.just(PEER), TERM, INDEX, st.integers(0, 1 << 60), FLAG
    ),
    st.builds(HeartbeatResponse, st.just(ME), st.just(PEER), TERM, st.integers(0, 1 << 60)),
    st.builds(TimeoutNow, st.just(ME), st.just(PEER), TERM),
    st.builds(KeepAliveReply, st.just(ME), st.just(PEER)),
    st.builds(ScrubHash, st.just(ME), st.just(PEER), TERM, INDEX, HASH),
    st.builds(
        ScrubReply,
        st.just(ME),
        st.just(PEER),
        TERM,
        INDEX,
        st.sampled_from(Outcome),
        HASH,
        FLAG,
    ),
    st.builds(ReadIndexRequest, st.just(ME), st.just(PEER), st.integers(0, (1 << 64) - 1)),
    st.builds(
        ReadIndexResponse,
        st.just(ME),
        st.just(PEER),
        st.integers(0, (1 << 64) - 1),
        st.none() | INDEX,
    ),
    st.builds(LeadershipRequest, st.just(ME), st.just(PEER), ROWS),
    st.builds(LeadershipResponse, st.just(ME), st.just(PEER), ROWS),
    st.builds(ReportRequest, st.just(ME), st.just(PEER), st.integers(0, (1 << 64) - 1)),
    st.builds(ReportResponse, st.just(ME), st.just(PEER), st.integers(0, 1 << 63), REPORTS),
    st.builds(SnapshotRequest, st.just(ME), st.just(PEER), TERM, snapshots()),
    st.builds(
        SnapshotChunk,
        st.just(ME),
        st.just(PEER),
        TERM,
        snapshots(),
        st.integers(0, (1 << 64) - 1),
        st.integers(0, 1 << 40),
        st.binary(max_size=30),
        st.integers(0, (1 << 32) - 1),
        st.none() | st.integers(0, (1 << 64) - 1),
    ),
    st.builds(
        SnapshotAck,
        st.just(ME),
        st.just(PEER),
        st.integers(0, (1 << 64) - 1),
        st.integers(0, 1 << 40),
        FLAG,
        st.binary(max_size=30),
    ),
)


MEMBER_EPOCH = st.integers(0, (1 << 32) - 1)


@st.composite
def moved(draw: st.DrawFn) -> PeerMessage:
    """Draws a message with member epochs, as between replicas that a move has added."""
    message = draw(MESSAGES)
    if isinstance(message, LeadershipRequest | LeadershipResponse):
        for at in range(0, len(message.numbers), ROW_LENGTH):
            if draw(FLAG):
                members = member_of(ME, draw(MEMBER_EPOCH)), member_of(PEER, draw(MEMBER_EPOCH))
                message.member_epochs[at] = members
    else:
        message.sender, message.to = (
            member_of(ME, draw(MEMBER_EPOCH)),
            member_of(PEER, draw(MEMBER_EPOCH)),
        )
    return message


COMMON = (AppendRequest, AppendResponse, HeartbeatRequest, HeartbeatResponse)


def _is_rare(message: GroupMessage) -> bool:
    return not isinstance(message[1], COMMON)


BATCHES = st.lists(st.tuples(st.integers(0, 1 << 20).map(GroupId), MESSAGES | moved()), max_size=6)


@given(BATCHES)
def test_a_round_survives_encoding_with_the_common_messages_first(
    messages: list[GroupMessage],
) -> None:
    sent = encode_peer_batch(ME, PEER, HANDSHAKE, messages).SerializeToString()
    received = peer_pb2.Round.FromString(sent)
    assert decode_peer_batch(received) == sorted(messages, key=_is_rare)
    assert decode_handshake(received) == HANDSHAKE


PACKED = (*COMMON, LeadershipRequest, LeadershipResponse, ReportRequest, ReportResponse)
WITH_ROWS = replace(HANDSHAKE, sends_rows=True)


@given(BATCHES)
def test_a_round_with_rows_is_valid_protobuf_and_needs_none_if_it_has_only_rows(messages):
    data = BatchEncoder(ME, PEER).encode(WITH_ROWS, messages)
    received = peer_pb2.Round.FromString(data)
    assert decode_handshake(received) == HANDSHAKE
    expected = sorted(messages, key=lambda each: not isinstance(each[1], PACKED))
    assert decode_peer_batch(received) == expected
    header = header_before_rows(data, received)
    if all(isinstance(message, PACKED) for _, message in messages):
        assert BatchEncoder(ME, PEER).encode(WITH_ROWS, []).startswith(header)
        assert unpack_rows(ME, PEER, data, len(header) + LENGTH_BYTES) == messages
    else:
        assert header is None


@pytest.mark.parametrize(
    "size", [(1 << bits) + more for bits in (7, 14, 21) for more in (-67, -66)]
)
def test_rows_of_any_length_survive_protobuf(size):
    messages = [(GroupId(1), replace(APPEND, entries=(replace(ENTRY, data=bytes(size)),)))]
    data = BatchEncoder(ME, PEER).encode(WITH_ROWS, messages)
    assert decode_peer_batch(peer_pb2.Round.FromString(data)) == messages


@given(BATCHES, st.data())
def test_damaged_rows_are_refused_as_malformed_or_read_as_other_messages(messages, data):
    parts = []
    others = pack_rows(messages, parts)
    rows = b"".join(parts)
    at = data.draw(st.integers(0, len(rows)))
    with suppress(CodecError):
        cut = unpack_rows(ME, PEER, rows[:at])
        assert cut == [each for each in messages if each not in others][: len(cut)]
    noise = data.draw(st.binary(min_size=1, max_size=9))
    with suppress(CodecError):
        damaged = unpack_rows(ME, PEER, rows[:at] + noise + rows[at + len(noise) :])
        assert {(replica_of(each.sender), replica_of(each.to)) for _, each in damaged} <= {
            (ME, PEER)
        }


def test_the_heartbeats_of_many_partitions_take_no_more_bytes_than_without_rows():
    beats, encoder = [(GroupId(group), BEAT) for group in range(341)], BatchEncoder(ME, PEER)
    assert len(encoder.encode(WITH_ROWS, beats)) <= len(encoder.encode(HANDSHAKE, beats))


def test_rows_keep_their_encoding():
    parts = []
    pack_rows(
        [(GroupId(1), APPEND), (META_GROUP, LeadershipRequest(ME, PEER, [1, 3, 9, 5]))], parts
    )
    assert b"".join(parts) == (
        pack("<B3I5Q", 3, 1, 0, 0, 3, 5, 2, 4, 1)
        + pack("<QBIc", 3, 0, 1, b"e")
        + pack("<B3I5Q4Q", 18, 0, 0, 0, 0, 4, 4, 0, 0, 1, 3, 9, 5)
    )


@pytest.mark.parametrize("kind", [LeadershipRequest, LeadershipResponse])
def test_a_partial_row_in_a_leadership_request_or_response_is_refused(
    kind: type[LeadershipRequest | LeadershipResponse],
) -> None:
    received = encode_peer_batch(
        ME, PEER, HANDSHAKE, [(META_GROUP, kind(ME, PEER, [1, 2, 3, 4, 5]))]
    )
    with pytest.raises(CodecError, match="4 numbers each, not 5 in all"):
        decode_peer_batch(received)


def test_a_message_of_an_unknown_kind_is_refused() -> None:
    unknown = peer_pb2.Round(messages=[peer_pb2.Message(group_id=1)])
    with pytest.raises(CodecError, match="kind 0"):
        decode_peer_batch(unknown)


@pytest.mark.parametrize("kind", [0, int(peer_pb2.MESSAGE_KIND_VOTE_REQUEST), 99])
def test_an_uncommon_kind_among_the_common_messages_is_refused(kind: int) -> None:
    common = peer_pb2.CommonMessages(numbers=[kind, 1, 1, 0, 0, 0, 0])
    with pytest.raises(CodecError, match=f"kind {kind} is not one of the common ones"):
        decode_peer_batch(peer_pb2.Round(common=common))


ENTRY = Entry(Index(6), Term(3), EntryKind.NORMAL, b"e")
APPEND = AppendRequest(ME, PEER, Term(3), Index(5), Term(2), Index(4), (ENTRY,))
BEAT = HeartbeatRequest(ME, PEER, Term(3), Index(4), 9, True)


@pytest.mark.parametrize(
    ("column", "sentence"),
    [
        ("numbers", "7 numbers each, not 15 in all"),
        ("entry_terms", "1 entries have 2 terms and 1 kinds"),
        ("entry_kinds", "1 entries have 1 terms and 2 kinds"),
        ("entry_data", "2 entries have 1 terms and 1 kinds"),
    ],
)
def test_columns_of_mismatched_lengths_are_refused(column: str, sentence: str) -> None:
    received = encode_peer_batch(ME, PEER, HANDSHAKE, [(GroupId(1), APPEND), (GroupId(2), BEAT)])
    values = getattr(received.common, column)
    values.append(values[-1])
    with pytest.raises(CodecError, match=sentence):
        decode_peer_batch(received)


def test_missing_and_surplus_entries_are_refused() -> None:
    received = encode_peer_batch(ME, PEER, HANDSHAKE, [(GroupId(1), APPEND)])
    received.common.numbers[6] = 2
    with pytest.raises(CodecError, match="an append has 2 entries; 1 are left"):
        decode_peer_batch(received)
    received.common.numbers[6] = 0
    with pytest.raises(CodecError, match="1 entries belong to no message"):
        decode_peer_batch(received)


@pytest.mark.parametrize("column", ["entry_terms", "entry_kinds"])
def test_terms_and_kinds_without_an_entry_are_refused(column: str) -> None:
    received = encode_peer_batch(ME, PEER, HANDSHAKE, [(GroupId(2), BEAT)])
    getattr(received.common, column).append(1)
    with pytest.raises(CodecError, match="0 entries have"):
        decode_peer_batch(received)


def test_an_entry_of_an_unknown_kind_is_refused() -> None:
    received = encode_peer_batch(ME, PEER, HANDSHAKE, [(GroupId(1), APPEND)])
    received.common.entry_kinds[0] = 77
    with pytest.raises(CodecError, match="entry kind 77 is not known here"):
        decode_peer_batch(received)


def test_messages_without_member_epochs_keep_their_encoding() -> None:
    messages: list[GroupMessage] = [
        (GroupId(1), APPEND),
        (GroupId(2), BEAT),
        (GroupId(2), VoteRequest(ME, PEER, Term(3), Index(4), Term(2))),
        (META_GROUP, LeadershipRequest(ME, PEER, [1, 3, 9, 5])),
    ]
    handshake = PeerHandshake("cluster", 5, 7, "10.0.0.1:7001", release="")
    assert encode_peer_batch(ME, PEER, handshake, messages).SerializeToString().hex() == (
        "080110021a07636c7573746572220a08021001180320042802220910129a0104010309052a21090500000000"
        "0000001107000000000000001a0d31302e302e302e313a3730303132190a0e03010305020401050203040901"
        "001201031a0100220165"
    )


def test_traced_entries_use_a_field_that_nodes_of_f8b6424_ignore() -> None:
    traced = TracedEntry(ME, PEER, Index(7), Term(3), bytes(range(24)))
    sent = encode_peer_batch(ME, PEER, HANDSHAKE, [(GroupId(1), traced), (GroupId(1), BEAT)])
    assert not sent.messages, "it has a field of its own"
    received = peer_pb2.Round.FromString(sent.SerializeToString())
    assert decode_peer_batch(received) == [(GroupId(1), BEAT), (GroupId(1), traced)]


def test_probes_use_a_field_that_nodes_of_54ac6a3_ignore() -> None:
    figures = {ReplicaId(3): LinkFigures(0.3, 0.0, is_cut=True)}
    probe = LinkProbe(ME, PEER, 9, 1.5, 0.25, 10, 20, True, figures, 2000, True)
    probe.cpu, probe.has_backlog = CpuFigures(0.025, 0.0), True
    probe.paused_groups, probe.unfit_reason = (GroupId(3),), "its disk is slow"
    sent = encode_peer_batch(ME, PEER, HANDSHAKE, [(META_GROUP, probe)])
    assert not sent.messages, "it has a field of its own"
    assert sent.ByteSize() > 2000
    assert sent.probes[0].figures == [3, 300, 0, 1]
    received = peer_pb2.Round.FromString(sent.SerializeToString())
    assert decode_peer_batch(received) == [(META_GROUP, probe)]


@pytest.mark.parametrize("fields", [{"figures": [3, 300]}, {"echo_s": float("nan")}])
def test_a_malformed_probe_is_refused(fields: dict[str, object]) -> None:
    sent = encode_peer_batch(ME, PEER, HANDSHAKE, [])
    sent.probes.add(**fields)
    with pytest.raises(CodecError, match="a probe"):
        decode_peer_batch(sent)


MOVED = AppendResponse(member_of(ME, 7), PEER, Term(3), True, Index(5))


@pytest.mark.parametrize("member_epochs", [[0, 1], [1, 7, 0], [0, 7, 0, 1]])
def test_member_epochs_that_belong_to_no_message_are_refused(member_epochs: list[int]) -> None:
    received = encode_peer_batch(ME, PEER, HANDSHAKE, [(GroupId(1), MOVED)])
    del received.common.stays[:]
    received.common.stays.extend(member_epochs)
    with pytest.raises(CodecError, match="do not fit 1 messages"):
        decode_peer_batch(received)


def test_a_message_with_only_one_member_epoch_is_refused() -> None:
    vote = VoteResponse(member_of(ME, 7), PEER, Term(3), granted=True)
    received = encode_peer_batch(ME, PEER, HANDSHAKE, [(GroupId(1), vote)])
    del received.messages[0].stays[1:]
    with pytest.raises(CodecError, match="not two"):
        decode_peer_batch(received)
