"""The host, which runs rounds over all Raft groups of a node, tested without clock or sockets."""

import errno

import pytest

from kvstore.cluster.ids import META_GROUP, GroupId, PartitionId, ReplicaId, group_of
from kvstore.cluster.partition.meta import SetPreferredLeaders
from kvstore.cluster.partition.placement import concentrate_leaders, spread_leaders
from kvstore.cluster.raft.messages import AppendRequest
from kvstore.proof.simulation.fingerprint import fingerprint
from kvstore.proof.simulation.runtime.memory_engine import MemoryEngine
from kvstore.server.commitlog.commit_log import CommitLogFailed
from kvstore.server.replica.admission import AdmissionLimits
from kvstore.server.replica.requests import SectionStatus
from kvstore.server.storage.apply.applier import BatchWork
from kvstore.system.environment import GroupMessage
from tests.replica.world import LONG_TICKS, RAFT, World, value_of

ONE, TWO, THREE = ReplicaId(1), ReplicaId(2), ReplicaId(3)
KEY = b"key"


@pytest.fixture
def world() -> World:
    world = World()
    world.until(world.serves)
    return world


def group_of_key(world: World, key: bytes = KEY) -> GroupId:
    return group_of(world.partition_of(key))


def leader(world: World, key: bytes = KEY) -> ReplicaId:
    found = world.leader_of(group_of_key(world, key))
    assert found is not None
    return found


def follower(world: World, key: bytes = KEY) -> ReplicaId:
    return next(me for me in world.members if me != leader(world, key))


def test_bootstrap_gives_all_nodes_the_same_cluster_map(world: World) -> None:
    maps = [member.host.meta.map for member in world.members.values()]
    assert maps[0] is not None
    assert maps.count(maps[0]) == 3


@pytest.mark.parametrize("size", [1, 2, 3, 5])
def test_a_cluster_of_any_size_serves(size: int) -> None:
    world = World(size=size, partitions=1)
    world.until(world.serves)
    written = world.put(KEY, b"value")
    world.run()
    assert written.status is SectionStatus.OK


def test_leadership_settles_on_the_preferred_leaders(world: World) -> None:
    cluster_map = world.first_map()

    def balanced() -> bool:
        return all(
            world.leader_of(group_of(info.partition)) == info.preferred_leader
            for info in cluster_map.partitions
        )

    world.until(balanced)


def test_a_write_is_acknowledged_when_a_majority_has_persisted_it(world: World) -> None:
    for me in world.members:
        if me != leader(world):
            world.members[me].worker.is_holding = True
    written = world.put(KEY, b"value")
    world.run()
    assert written.status is None
    world.members[follower(world)].worker.release()
    world.run()
    assert written.status is SectionStatus.OK


def test_the_leader_sends_before_its_own_write_is_synced(world: World) -> None:
    member = world.members[leader(world)]
    member.worker.is_holding = True
    written = world.put(KEY, b"value")
    world.run()
    group = group_of_key(world)
    index = member.host.replicas[group].core.last_index
    assert member.host.replicas[group].core.persisted == index - 1
    assert world.members[follower(world)].host.replicas[group].core.persisted == index
    assert written.status is None  # nothing is applied before it is persisted here too
    member.worker.release()
    world.run()
    assert written.status is SectionStatus.OK


def test_writes_that_arrive_during_a_log_write_share_the_next_sync(world: World) -> None:
    member = world.members[leader(world)]
    member.worker.is_holding = True
    first = world.put(KEY, b"first")
    world.run()
    before = member.host.parts.pipeline.syncs
    others = [world.put(KEY, b"%d" % number) for number in range(50)]
    world.run()
    member.worker.is_holding = False
    member.worker.release()
    world.run()
    assert first.status is SectionStatus.OK
    assert all(other.status is SectionStatus.OK for other in others)
    assert member.host.parts.pipeline.syncs == before + 1


def test_writes_to_several_groups_travel_in_one_message_per_peer() -> None:
    world = World(partitions=8)
    world.until(world.serves)
    keys = [b"%d" % number for number in range(64)]
    me = leader(world, keys[0])
    led = [key for key in keys if leader(world, key) == me]
    assert len({world.partition_of(key) for key in led}) > 1
    rounds: list[tuple[GroupMessage, ...]] = []
    deliver = world.deliver

    def watch(sender: ReplicaId, to: ReplicaId, messages: tuple[GroupMessage, ...]) -> None:
        if sender == me and any(isinstance(message, AppendRequest) for _, message in messages):
            rounds.append(messages)
        deliver(sender, to, messages)

    world.deliver = watch  # type: ignore[method-assign]
    replies = [world.put(key, b"value") for key in led]
    world.run()
    assert all(answer.status is SectionStatus.OK for answer in replies)
    assert len(rounds) == 2  # one for each of the two peers


def test_a_host_reports_its_longest_round_since_the_last_query(world: World) -> None:
    host = world.members[ONE].host
    times = iter((1.0, 1.25, 5.0, 5.75, 9.0, 9.5))
    host._rounds._monotonic_s = lambda: next(times)
    host.take_longest_round_s()
    for _ in range(3):
        host._rounds.run()
    assert [host.take_longest_round_s(), host.take_longest_round_s()] == [0.75, 0.0]


def test_a_read_sees_every_write_acknowledged_before_it(world: World) -> None:
    for number in range(20):
        written = world.put(KEY, b"%d" % number)
        world.run()
        assert written.status is SectionStatus.OK
        read = world.get(KEY)
        world.run()
        assert value_of(read) == b"%d" % number


def test_a_read_needs_a_majority(world: World) -> None:
    me = leader(world)
    world.isolate(me)
    read = world.get(KEY, at=me)
    world.until(lambda: read.status is not None)
    assert read.status in (SectionStatus.NOT_LEADER, SectionStatus.UNAVAILABLE)


def test_a_follower_rejects_a_write_and_names_the_leader(world: World) -> None:
    refused = world.put(KEY, b"value", at=follower(world))
    assert refused.response is not None
    assert refused.status is SectionStatus.NOT_LEADER
    assert refused.response.leader == leader(world)


def test_a_replica_without_a_leader_responds_unavailable(world: World) -> None:
    me = follower(world)
    world.isolate(me)
    world.tick(2 * RAFT.election_ticks_max)
    refused = world.put(KEY, b"value", at=me)
    assert refused.response is not None
    assert refused.status is SectionStatus.UNAVAILABLE
    assert "1 of 3 replicas answer" in refused.response.detail


def test_a_write_without_a_majority_in_reach_is_never_proposed(world: World) -> None:
    me = leader(world)
    world.isolate(me)
    world.tick(2 * RAFT.heartbeat_ticks + 2)  # long enough to notice, too short to step down
    before = world.members[me].host.replicas[group_of_key(world)].core.last_index
    written = world.put(KEY, b"value", at=me)
    world.until(lambda: written.status is not None)
    assert written.status in (SectionStatus.NOT_LEADER, SectionStatus.UNAVAILABLE)
    assert world.members[me].host.replicas[group_of_key(world)].core.last_index == before


def test_a_partition_without_a_quorum_uses_at_most_half_of_the_admission_limit(
    world: World,
) -> None:
    me = leader(world)
    host = world.members[me].host
    host.admission.limits = AdmissionLimits(requests_max=200)  # type: ignore[misc]
    world.isolate(me)
    world.tick(2 * RAFT.heartbeat_ticks + 2)
    waiting = []
    for number in range(100):
        assert host.admission.admit(f"caller {number}", 1, 0) is None
        waiting.append(world.put(KEY, b"value", at=me))
    assert host.admission.admit("one more", 1, 0) is None
    refused, read = world.put(KEY, b"value", at=me), world.get(KEY, at=me)
    assert refused.status is read.status is SectionStatus.OVERLOADED
    assert {each.status for each in waiting} == {None}


def test_a_deposed_leader_s_write_fails_definitely_once_its_entry_is_overwritten(
    world: World,
) -> None:
    me = leader(world)
    world.isolate(me)
    written = world.put(KEY, b"lost", at=me)
    world.run()
    world.until(lambda: world.leader_of(group_of_key(world)) not in (None, me))
    world.heal()
    world.until(lambda: written.status is not None)
    assert written.status is SectionStatus.NOT_LEADER
    read = world.get(KEY)
    world.run()
    assert value_of(read) is None


def test_a_write_that_never_commits_times_out_as_unknown(world: World) -> None:
    me = leader(world)
    world.isolate(me)
    written = world.put(KEY, b"open", at=me)
    world.until(lambda: written.status is not None, ticks=2 * LONG_TICKS)
    assert written.status is SectionStatus.UNKNOWN


def test_acknowledged_writes_survive_the_crash_of_all_nodes(world: World) -> None:
    written = {
        b"%d" % number: world.put(b"%d" % number, b"value %d" % number) for number in range(40)
    }
    world.run()
    assert all(reply.status is SectionStatus.OK for reply in written.values())
    crashed = {me: world.crash(me) for me in list(world.members)}
    world.soon.clear()
    for me, member in crashed.items():
        world.start(me, member.files, MemoryEngine())  # all data must be replayed
    world.until(world.serves)
    for key in written:
        read = world.get(key)
        world.until(lambda read=read: read.status is not None)  # type: ignore[misc]
        assert value_of(read) == b"value " + key
    assert world.problems() == []


def test_a_restart_replays_a_long_log_in_small_pieces(world: World) -> None:
    value = bytes(1000)
    for _ in range(40):
        for number in range(50):
            world.put(b"%d" % number, value)
        world.run()
    me = follower(world, b"0")
    logs = world.members[me].host.replicas
    last = {group: replica.core.last_index for group, replica in logs.items()}
    crashed = world.crash(me)
    pieces: list[int] = []
    world.start(me, crashed.files, MemoryEngine())
    host = world.members[me].host
    apply_batch = host.parts.applies._apply_batch

    def watch(work: BatchWork) -> list[list[bytes]]:
        pieces.append(sum(len(entry.data) for _state, entries in work for entry in entries))
        return apply_batch(work)

    host.parts.applies._apply_batch = watch
    world.until(lambda: set(host.replicas) == set(last))
    world.until(lambda: all(host.replicas[group].core.applied >= last[group] for group in last))
    assert sum(pieces) > 40 * 50 * len(value)
    largest_command = 50 * (len(value) + 100)
    assert max(pieces) <= world.partitions * (RAFT.committed_bytes_max + largest_command)


def test_replicas_hold_the_same_state_at_the_same_index(world: World) -> None:
    for number in range(100):
        world.put(b"%d" % (number % 30), b"%d" % number)
        if number % 7 == 0:
            world.run()
    world.run()
    world.tick(4 * RAFT.heartbeat_ticks)
    for group in range(1, world.partitions + 1):
        replicas = [member.host.replicas[GroupId(group)] for member in world.members.values()]
        states = [replica.state for replica in replicas if replica.state is not None]
        assert len({state.applied_index for state in states}) == 1
        assert len({fingerprint(state) for state in states}) == 1


def test_idle_groups_become_quiet_and_send_no_messages(world: World) -> None:
    def all_quiet() -> bool:
        return all(
            replica.core.is_quiet
            for member in world.members.values()
            for replica in member.host.replicas.values()
        )

    world.tick(LONG_TICKS)  # leadership has settled
    world.until(all_quiet)
    before = [member.host.messages_sent for member in world.members.values()]
    world.tick(LONG_TICKS)
    assert [member.host.messages_sent for member in world.members.values()] == before


def test_a_quiet_group_gets_a_new_leader_when_its_leader_dies(world: World) -> None:
    world.tick(LONG_TICKS)
    me = leader(world)
    world.crash(me)
    world.until(
        lambda: world.leader_of(group_of_key(world)) is not None,
        ticks=2 * RAFT.election_ticks_max,
    )
    written = world.put(KEY, b"value")
    world.run()
    assert written.status is SectionStatus.OK


def test_a_follower_of_a_quiet_group_ignores_the_silence_of_another_follower(world: World) -> None:
    """If it woke, it would miss its leader's heartbeats, and grant the other's pre-vote."""
    world.tick(LONG_TICKS)
    one, other = (me for me in world.members_ids if me != leader(world))
    core = world.members[one].host.replicas[group_of_key(world)].core
    world.until(lambda: core.is_quiet)
    world.cut |= {(one, other), (other, one)}
    for _ in range(2 * RAFT.election_ticks_max):
        world.tick()
        assert core.is_quiet


def test_a_restarted_node_learns_the_leader_of_a_quiet_group_at_once(world: World) -> None:
    world.tick(LONG_TICKS)
    me = follower(world)
    world.members[me].engine.flush()
    crashed = world.crash(me)
    world.start(me, crashed.files, crashed.engine)
    group = group_of_key(world)
    replica = world.members[me].host.replicas[group]
    term = replica.core.term
    for member in world.members.values():
        member.host.on_peer_connected(me)
    world.until(lambda: replica.core.leader is not None, ticks=RAFT.heartbeat_ticks)
    assert (replica.core.leader, replica.core.term) == (leader(world), term)


def test_leadership_follows_the_preferred_leaders_and_stays_there(world: World) -> None:
    groups = [group_of(info.partition) for info in world.first_map().partitions]

    def prefer(wanted: dict[PartitionId, ReplicaId]) -> None:
        meta_leader = world.leader_of(META_GROUP)
        assert meta_leader is not None
        world.members[meta_leader].host.propose_meta(SetPreferredLeaders(wanted))

    def leads(me: ReplicaId) -> int:
        return sum(world.leader_of(group) == me for group in groups)

    prefer(concentrate_leaders(world.first_map(), TWO))
    world.until(lambda: leads(TWO) == len(groups), ticks=4 * RAFT.election_ticks_max)
    crashed = world.crash(TWO)
    world.until(lambda: None not in map(world.leader_of, groups))
    world.start(TWO, crashed.files, crashed.engine)
    world.until(lambda: leads(TWO) == len(groups))
    for _ in range(LONG_TICKS):
        world.tick()
        assert leads(TWO) == len(groups)
    cluster_map = world.members[TWO].host.meta.map
    assert cluster_map is not None
    prefer(spread_leaders(cluster_map))
    world.until(
        lambda: sorted(map(leads, world.members_ids)) == [1, 1, 2],
        ticks=4 * RAFT.election_ticks_max,
    )


def test_draining_hands_all_leadership_over(world: World) -> None:
    member = world.members[ONE]
    member.leader_balancer.drain()
    world.until(lambda: not member.leader_balancer.is_handing_over, ticks=RAFT.election_ticks_min)
    assert not any(replica.is_leader for replica in member.host.replicas.values())


def test_a_stopping_node_waits_until_its_last_leadership_has_moved(world: World) -> None:
    """A stop that leaves a leader behind pauses that partition for an election timeout."""
    for me in world.members_ids:
        world.members[me].host.transfer_leadership(META_GROUP, TWO)
    world.until(lambda: world.members[TWO].host.replicas[META_GROUP].is_leader)
    member = world.members[TWO]
    for group, replica in member.host.replicas.items():
        if replica.is_leader and group != META_GROUP:
            member.host.transfer_leadership(group, ONE)
    world.until(lambda: sum(each.is_leader for each in member.host.replicas.values()) == 1)

    member.leader_balancer.drain()
    assert member.leader_balancer.is_handing_over
    world.until(lambda: not member.leader_balancer.is_handing_over)
    assert not any(replica.is_leader for replica in member.host.replicas.values())


def test_no_group_returns_to_a_node_however_long_its_stop_takes(world: World) -> None:
    member = world.members[ONE]
    member.leader_balancer.drain()
    world.until(lambda: not member.leader_balancer.is_handing_over)
    for _ in range(4 * RAFT.election_ticks_max):
        world.tick()
        assert not any(replica.is_leader for replica in member.host.replicas.values())
        assert not any(each.host.contacts.is_fit_to_lead(ONE) for each in world.members.values())


def test_draining_all_nodes_at_once_terminates(world: World) -> None:
    for member in world.members.values():
        member.leader_balancer.drain()
    world.until(
        lambda: not any(m.leader_balancer.is_handing_over for m in world.members.values()),
        ticks=RAFT.election_ticks_min,
    )


def test_draining_a_single_node_transfers_no_leadership() -> None:
    world = World(size=1)
    world.until(world.serves)
    world.members[ONE].leader_balancer.drain()
    assert not world.members[ONE].leader_balancer.is_handing_over


@pytest.mark.parametrize("operation", ["sync", "write"])
def test_a_failing_disk_stops_the_node_and_not_the_cluster(world: World, operation: str) -> None:
    me = leader(world)
    world.members[me].files.fail(operation, errno.EIO)
    written = world.put(KEY, b"value")
    world.run()
    assert isinstance(world.members[me].problem, CommitLogFailed)
    assert written.status is not SectionStatus.UNAVAILABLE
    world.crash(me)
    world.until(lambda: world.leader_of(group_of_key(world)) is not None)
    again = world.put(KEY, b"again")
    world.run()
    assert again.status is SectionStatus.OK


def test_the_meta_group_is_led_by_one_of_the_nodes(world: World) -> None:
    assert world.leader_of(META_GROUP) in world.members_ids


def busy_group(world: World) -> tuple[GroupId, ReplicaId, int]:
    """Wakes the group of KEY, and cuts its leader off. Returns the group, its leader and term."""
    world.tick(LONG_TICKS)
    group, first = group_of_key(world), leader(world)
    world.put(KEY, b"value")
    world.run()
    world.isolate(first)
    world.put(KEY, b"pending")
    return group, first, world.members[first].host.replicas[group].core.term


def trickle(world: World, ticks: int) -> None:
    """Lets a part of a message arrive on every link in every fourth tick."""
    for _ in range(ticks // 4):
        world.tick(4)
        for me, member in world.members.items():
            for peer in world.members.keys() - {me}:
                member.host.on_arriving(peer)


def test_a_leader_stays_while_the_messages_that_precede_its_heartbeats_arrive(world: World) -> None:
    group, first, term = busy_group(world)
    trickle(world, RAFT.election_ticks_max + 4)
    world.heal()
    world.tick(RAFT.election_ticks_max)
    assert world.leader_of(group) == first
    assert world.members[first].host.replicas[group].core.term == term


def test_bytes_without_heartbeats_do_not_prevent_an_election_forever(world: World) -> None:
    group, first, _ = busy_group(world)
    trickle(world, 12 * RAFT.election_ticks_max)
    assert world.leader_of(group) not in (first, None)
