"""A node that left a group and rejoined is a new member: messages to or from its earlier member
epoch are ignored."""

from collections.abc import Callable

import pytest

from kvstore.cluster.ids import GroupId, Index, MemberId, ReplicaId, Term, member_of
from kvstore.cluster.raft.messages import (
    AppendRequest,
    AppendResponse,
    HeartbeatRequest,
    HeartbeatResponse,
    SnapshotRequest,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from kvstore.cluster.raft.snapshot import SnapshotMeta
from kvstore.cluster.scrub import Outcome
from kvstore.codec.byteslist import checksum
from kvstore.codec.peer.host_messages import (
    LeadershipRequest,
    LeadershipResponse,
    ReadIndexRequest,
    ReadIndexResponse,
    ScrubHash,
    ScrubReply,
    SnapshotAck,
    SnapshotChunk,
)
from kvstore.proof.simulation.checkers import all_checkers
from kvstore.server.replica.requests import SectionStatus
from kvstore.system.environment import PeerMessage
from tests.replica.world import LONG_TICKS, NetworkTap, World, value_of

ONE, TWO, THREE = ReplicaId(1), ReplicaId(2), ReplicaId(3)
GROUP = GroupId(1)
MEMBER_EPOCHS = {TWO: 5, THREE: 9}
KEY = b"key"


@pytest.fixture
def world() -> World:
    """A cluster of three nodes, two of which joined by replica moves. The first one leads."""
    world = World(partitions=1, member_epochs=MEMBER_EPOCHS, checkers=all_checkers())
    world.until(lambda: world.serves() and world.leader_of(GROUP) == ONE)
    world.tick(LONG_TICKS)
    return world


def member(me: ReplicaId) -> MemberId:
    return member_of(me, MEMBER_EPOCHS.get(me, 0))


def test_members_that_joined_by_moves_serve_like_any_others(world: World) -> None:
    wire = NetworkTap(world)
    written = world.put(KEY, b"value")
    world.until(lambda: written.status is SectionStatus.OK)
    linearizable, stale = world.get(KEY), world.stale_get(KEY, THREE, 0.001)
    world.until(lambda: None not in (linearizable.status, stale.status))
    assert value_of(linearizable) == b"value"
    assert stale.status is SectionStatus.OK
    assert wire.messages_of(LeadershipResponse)
    leader = world.members[ONE].host
    leader.parts.scrubber.comparisons.request(GROUP)
    world.until(lambda: leader.parts.scrubber.comparisons.result(GROUP) is not None)
    found = leader.parts.scrubber.comparisons.result(GROUP)
    assert found is not None
    assert found.verdict.outcome is Outcome.AGREED
    assert found.members == (member(ONE), member(TWO), member(THREE))


def test_a_member_that_joined_by_a_move_can_lead(world: World) -> None:
    world.members[ONE].host.transfer_leadership(GROUP, THREE)
    world.until(lambda: world.leader_of(GROUP) == THREE)
    world.until(world.serves)
    refused = world.get(KEY, at=TWO)
    assert refused.response is not None
    assert refused.response.leader == THREE, "clients know nodes, not member epochs"
    written = world.put(KEY, b"value")
    world.until(lambda: written.status is SectionStatus.OK)


MessageFactory = Callable[[MemberId, MemberId, Term], PeerMessage]


def _snapshot(world: World) -> SnapshotMeta:
    core = world.members[ONE].host.replicas[GROUP].core
    return SnapshotMeta(Index(core.commit + 7), core.term, core.configuration)


LATER, SAME = 1, 0
TO_A_FOLLOWER: dict[str, tuple[int, Callable[[World], MessageFactory]]] = {
    "vote request": (
        LATER,
        lambda _: lambda me, to, term: VoteRequest(me, to, term, Index(1 << 40), term),
    ),
    "append": (
        LATER,
        lambda _: lambda me, to, term: AppendRequest(me, to, term, Index(0), Term(0), Index(0)),
    ),
    "heartbeat": (SAME, lambda _: lambda me, to, term: HeartbeatRequest(me, to, term, Index(99))),
    "time out now": (SAME, lambda _: TimeoutNow),
    "snapshot": (
        SAME,
        lambda world: lambda me, to, term: SnapshotRequest(me, to, term, _snapshot(world)),
    ),
    "state": (
        SAME,
        lambda world: (
            lambda me, to, term: SnapshotChunk(
                me, to, term, _snapshot(world), 1, 0, b"", checksum(b"")
            )
        ),
    ),
    "point question": (SAME, lambda _: lambda me, to, _term: ReadIndexRequest(me, to, 7)),
    "scrub reply": (
        SAME,
        lambda _: (
            lambda me, to, term: ScrubReply(
                me, to, term, Index(1), Outcome.DIVERGED, 1, is_suspect=True
            )
        ),
    ),
    "leadership question": (
        SAME,
        lambda _: (
            lambda me, to, term: LeadershipRequest(ONE, TWO, [GROUP, term, 7, 99], {0: (me, to)})
        ),
    ),
}


@pytest.mark.parametrize("kind", TO_A_FOLLOWER)
@pytest.mark.parametrize("member_epoch", [0, 4])
def test_a_follower_ignores_messages_for_an_earlier_member_epoch(
    world: World, kind: str, member_epoch: int
) -> None:
    wire = NetworkTap(world)
    replica = world.members[TWO].host.replicas[GROUP]
    before = replica.core.basic_status()
    later, make = TO_A_FOLLOWER[kind]
    message = make(world)(
        member(ONE), member_of(TWO, member_epoch), Term(replica.core.term + later)
    )
    world.members[TWO].host.receive(ONE, [(GROUP, message)])
    world.run()
    assert replica.core.basic_status() == before
    assert wire.messages == []
    assert world.members[TWO].host.parts.receiver.streams == {}
    assert world.problems() == []


@pytest.fixture
def cut_off(world: World) -> World:
    """The cluster with its leader isolated, so that its writes and reads reach no peer."""
    world.isolate(ONE)
    return world


def test_an_acknowledgement_from_an_earlier_member_epoch_commits_nothing(cut_off: World) -> None:
    world = cut_off
    written = world.put(KEY, b"value", at=ONE)
    world.run()
    host = world.members[ONE].host
    core = host.replicas[GROUP].core
    for member_epoch in (0, 4):
        earlier = AppendResponse(
            member_of(TWO, member_epoch), member(ONE), core.term, True, core.last_index
        )
        host.receive(TWO, [(GROUP, earlier)])
    world.run()
    assert written.status is None
    world.heal()
    world.until(lambda: written.status is SectionStatus.OK)


def test_an_earlier_member_epoch_cannot_confirm_leadership(cut_off: World) -> None:
    world = cut_off
    read = world.get(KEY, at=ONE)
    world.run()
    host = world.members[ONE].host
    term = host.replicas[GROUP].core.term
    every_round = [GROUP, term, 1 << 40, 0]
    for member_epoch in (0, 4):
        earlier = member_of(TWO, member_epoch)
        member_epochs = {0: (earlier, member(ONE))} if member_epoch else {}
        answer = LeadershipResponse(member_of(TWO, 0), member(ONE), every_round, member_epochs)
        beat = HeartbeatResponse(earlier, member(ONE), term, 1 << 40)
        host.receive(TWO, [(GROUP, answer), (GROUP, beat)])
    world.run()
    assert read.status is None


def test_a_vote_from_an_earlier_member_epoch_elects_nobody(world: World) -> None:
    """The vote was granted on the basis of a log that no longer exists."""
    world.crash(ONE)
    world.cut |= {(TWO, THREE), (THREE, TWO)}
    host = world.members[THREE].host
    core = host.replicas[GROUP].core
    for _ in range(LONG_TICKS):
        term = Term(core.term + 1)
        for member_epoch in (0, 4):
            votes: list[PeerMessage] = [
                VoteResponse(
                    member_of(TWO, member_epoch), member(THREE), term, True, pre_vote=True
                ),
                VoteResponse(member_of(TWO, member_epoch), member(THREE), core.term, granted=True),
            ]
            host.receive(TWO, [(GROUP, vote) for vote in votes])
        world.tick()
    assert world.leader_of(GROUP) is None


def test_a_scrub_hash_or_read_index_request_from_an_earlier_member_epoch_has_no_effect(
    world: World,
) -> None:
    host = world.members[ONE].host
    core = host.replicas[GROUP].core
    host.parts.scrubber.comparisons.request(GROUP)
    earlier = member_of(TWO, 0)
    wire = NetworkTap(world)
    wire.should_drop = lambda message: isinstance(message, ScrubHash)
    world.until(lambda: bool(wire.messages_of(ScrubHash)))
    mark = wire.messages_of(ScrubHash)[0]
    damaged = ScrubHash(earlier, member(ONE), mark.term, mark.index, 1)
    asked = ReadIndexRequest(earlier, member(ONE), 7)
    unwanted = SnapshotAck(earlier, member(ONE), 1, 0, refused=True)
    host.receive(TWO, [(GROUP, damaged), (GROUP, asked), (GROUP, unwanted)])
    wire.should_drop = lambda _message: False
    world.until(lambda: host.parts.scrubber.comparisons.result(GROUP) is not None)
    result = host.parts.scrubber.comparisons.result(GROUP)
    assert result is not None
    assert result.verdict.outcome is Outcome.AGREED
    assert [each.index for each in wire.messages_of(ReadIndexResponse)] == [None]
    assert core.term == host.replicas[GROUP].core.term
