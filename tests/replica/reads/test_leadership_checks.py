"""Concurrent reads of many groups share one leadership request to each peer, and one response."""

import pytest

from kvstore.cluster.ids import META_GROUP, GroupId, ReplicaId, group_of
from kvstore.cluster.raft.messages import HeartbeatRequest
from kvstore.codec.peer.host_messages import (
    ROW_LENGTH,
    LeadershipRequest,
    LeadershipResponse,
)
from kvstore.proof.simulation.checkers.checker import leadership_rows
from kvstore.server.replica.requests import SectionStatus
from kvstore.system.environment import PeerMessage
from tests.replica.world import RAFT, NetworkTap, RecordedReply, World

KEYS = [b"key%d" % number for number in range(60)]


@pytest.fixture
def world() -> World:
    world = World(partitions=16)
    world.until(world.serves)
    world.tick(RAFT.heartbeat_ticks)
    return world


@pytest.fixture
def wire(world: World) -> NetworkTap:
    return NetworkTap(world)


def led_by(world: World, me: ReplicaId) -> list[GroupId]:
    replicas = world.members[me].host.replicas.values()
    return sorted(each.group for each in replicas if each.is_leader and each.group != META_GROUP)


def statuses(reads: list[RecordedReply]) -> set[SectionStatus | None]:
    return {read.status for read in reads}


def test_concurrent_reads_of_all_groups_share_one_leadership_request_per_peer(
    world: World, wire: NetworkTap
) -> None:
    reads = [world.get(key) for key in KEYS]
    world.run()
    assert statuses(reads) == {SectionStatus.OK}
    asked = {(each.sender, each.to) for each in wire.messages_of(LeadershipRequest)}
    leaders = [me for me in world.members_ids if led_by(world, me)]
    assert asked == {(me, peer) for me in leaders for peer in world.members_ids if peer != me}
    assert len(wire.messages_of(LeadershipRequest)) == len(asked)
    for request in wire.messages_of(LeadershipRequest):
        groups = [group for group, _term, _sender in leadership_rows(request)]
        assert sorted(groups) == led_by(world, request.sender)


def test_no_read_is_served_before_a_peer_has_confirmed_leadership(
    world: World, wire: NetworkTap
) -> None:
    wire.should_drop = lambda message: isinstance(message, LeadershipResponse)
    reads = [world.get(key) for key in KEYS]
    world.run()
    assert wire.messages_of(LeadershipResponse)
    assert statuses(reads) == {None}


@pytest.mark.parametrize("lost", [LeadershipRequest, LeadershipResponse])
def test_a_heartbeat_retries_a_lost_leadership_check(
    world: World, wire: NetworkTap, lost: type[PeerMessage]
) -> None:
    wire.should_drop = lambda message: isinstance(message, lost)
    reads = [world.get(key) for key in KEYS]
    world.tick(2 * RAFT.heartbeat_ticks)
    assert statuses(reads) == {SectionStatus.OK}
    assert any(isinstance(each, HeartbeatRequest) and each.check_number for each in wire.messages)


def test_one_of_two_peers_is_enough_to_confirm_leadership(world: World, wire: NetworkTap) -> None:
    silent = world.members_ids[-1]
    keys = [key for key in KEYS if world.leader_of(group_of(world.partition_of(key))) != silent]
    wire.should_drop = lambda message: silent in (message.sender, message.to)
    reads = [world.get(key) for key in keys]
    world.run()
    assert statuses(reads) == {SectionStatus.OK}


def test_a_peer_confirms_only_groups_whose_leader_and_term_match(
    world: World, wire: NetworkTap
) -> None:
    leader = next(me for me in world.members_ids if len(led_by(world, me)) > 1)
    follower = next(me for me in world.members_ids if me != leader)
    host = world.members[follower].host
    right, wrong = led_by(world, leader)[:2]
    term_of = {group: host.replicas[group].core.term for group in (right, wrong)}
    others = [group for me in world.members_ids if me != leader for group in led_by(world, me)]
    rows = [
        (right, term_of[right], 7, 0),
        (wrong, term_of[wrong] + 1, 8, 0),
        (wrong, term_of[wrong] - 1, 9, 0),
        *((group, host.replicas[group].core.term, 10, 0) for group in others),
        (999, 1, 11, 0),
    ]
    numbers = [number for row in rows for number in row]
    host.receive(leader, [(META_GROUP, LeadershipRequest(leader, follower, numbers))])
    world.run()
    (response,) = wire.messages_of(LeadershipResponse)
    assert (response.sender, response.to) == (follower, leader)
    assert response.numbers == [right, term_of[right], 7, 0]
    assert len(response.numbers) == ROW_LENGTH


def test_a_peer_with_nothing_to_confirm_sends_no_response(world: World, wire: NetworkTap) -> None:
    one, other = world.members_ids[:2]
    numbers = [999, 1, 1, 0]
    world.members[one].host.receive(other, [(META_GROUP, LeadershipRequest(other, one, numbers))])
    world.run()
    assert wire.messages_of(LeadershipResponse) == []


def test_a_response_for_an_unknown_group_or_one_led_elsewhere_is_ignored(
    world: World, wire: NetworkTap
) -> None:
    one, other = world.members_ids[:2]
    (group, *_) = led_by(world, other) or led_by(world, world.members_ids[2])
    term = world.members[one].host.replicas[group].core.term
    numbers = [999, 1, 1, 0, group, term, 5, 0]
    world.members[one].host.receive(other, [(META_GROUP, LeadershipResponse(other, one, numbers))])
    world.run()
    assert not world.problems()
    reads = [world.get(key) for key in KEYS]
    world.run()
    assert statuses(reads) == {SectionStatus.OK}


def test_a_single_node_sends_no_leadership_requests() -> None:
    world = World(size=1, partitions=16)
    world.until(world.serves)
    wire = NetworkTap(world)
    reads = [world.get(key) for key in KEYS]
    world.run()
    assert statuses(reads) == {SectionStatus.OK}
    assert wire.messages == []


def test_reads_do_not_wake_quiet_groups(world: World) -> None:
    world.tick(4 * RAFT.election_ticks_max)
    wire, reads = NetworkTap(world), [world.get(key) for key in KEYS]
    world.tick(RAFT.election_ticks_max)
    assert (statuses(reads), wire.messages_of(HeartbeatRequest)) == ({SectionStatus.OK}, [])


def test_a_quiet_group_repeats_a_lost_check_within_two_ticks(world: World) -> None:
    world.tick(4 * RAFT.election_ticks_max)
    world.cut = {(one, other) for one in world.members_ids for other in world.members_ids}
    reads = [world.get(key) for key in KEYS]
    world.run()
    assert statuses(reads) == {None}
    world.cut.clear()
    world.tick(2)
    assert statuses(reads) == {SectionStatus.OK}


def test_a_leader_that_was_deposed_while_quiet_serves_no_read(world: World) -> None:
    world.tick(4 * RAFT.election_ticks_max)
    old, *others = world.members_ids
    paused = world.members.pop(old)
    world.until(lambda: sum(len(led_by(world, each)) for each in others) == 16)
    world.members[old] = paused
    reads = [world.get(key, at=old) for key in KEYS]
    world.until(lambda: None not in statuses(reads))
    assert SectionStatus.OK not in statuses(reads)
