"""Session and stale reads on real hosts: what each replica may serve, and when it refuses."""

from collections.abc import Iterable

import pytest

from kvstore.cluster.ids import GroupId, ReplicaId, group_of
from kvstore.codec.peer.host_messages import ReadIndexRequest, ReadIndexResponse
from kvstore.server.replica.requests import SectionStatus
from kvstore.system.environment import GroupMessage
from tests.replica.world import (
    LONG_TICKS,
    RAFT,
    NetworkTap,
    RecordedReply,
    World,
    stale_value_of,
    value_of,
)

KEY = b"key"
WAIT_TICKS = RAFT.heartbeat_ticks + 2


@pytest.fixture
def world() -> World:
    world = World()
    world.until(world.serves)
    return world


def group(world: World) -> GroupId:
    return group_of(world.partition_of(KEY))


def leader(world: World) -> ReplicaId:
    found = world.leader_of(group(world))
    assert found is not None
    return found


def followers(world: World) -> list[ReplicaId]:
    return [me for me in world.members_ids if me != leader(world)]


def put(world: World, value: bytes) -> int:
    """Writes `value` and returns the index of its log entry."""
    reply = world.put(KEY, value)
    world.until(lambda: reply.response is not None)
    assert reply.status is SectionStatus.OK
    assert reply.response is not None
    return reply.response.index


def index_of(reply: RecordedReply) -> int:
    assert reply.response is not None
    assert reply.response.status is SectionStatus.OK
    return reply.response.index


def applied(world: World, me: ReplicaId) -> int:
    return world.members[me].host.replicas[group(world)].core.applied


class ReadIndexTap(NetworkTap):
    """Counts the read index requests that reach hosts."""

    @property
    def requests(self) -> int:
        return len(self.messages_of(ReadIndexRequest))


# --- receipts


def test_a_read_response_carries_its_index_term_and_revision(world: World) -> None:
    index = put(world, b"one")
    read = world.get(KEY)
    world.run()
    assert read.response is not None
    assert read.response.index >= index
    assert (read.response.term, read.response.revision) == (
        world.members[leader(world)].host.replicas[group(world)].core.term,
        1,
    )


# --- session reads


def test_a_session_read_is_served_at_once_by_any_replica_that_has_applied_enough(
    world: World,
) -> None:
    index = put(world, b"one")
    world.until(lambda: all(applied(world, me) >= index for me in world.members_ids))
    for me in world.members_ids:
        read = world.session_get(KEY, me, index)
        assert value_of(read) == b"one"
        assert index_of(read) >= index


def test_a_session_read_applies_deferred_entries_without_a_read_index_request(
    world: World,
) -> None:
    index = put(world, b"one")
    put(world, b"two")  # its append carries the commit index of the first write
    world.run()
    (behind, *_) = [me for me in followers(world) if applied(world, me) < index]
    tap = ReadIndexTap(world)
    read = world.session_get(KEY, behind, index)
    assert value_of(read) == b"one"
    assert index_of(read) == index
    world.run()
    assert tap.requests == 0


def test_a_session_read_waits_for_what_the_session_has_seen(world: World) -> None:
    index = put(world, b"one")
    (behind, *_) = [me for me in followers(world) if applied(world, me) < index]
    read = world.session_get(KEY, behind, index)
    assert read.response is None
    world.run()
    assert value_of(read) == b"one"


def test_a_session_read_that_waits_does_not_wait_for_a_heartbeat(world: World) -> None:
    tap = ReadIndexTap(world)
    index = put(world, b"one")
    reads = [world.session_get(KEY, me, index) for me in followers(world) for _ in range(50)]
    world.run()
    assert {value_of(read) for read in reads} == {b"one"}
    assert tap.requests <= len(followers(world)), "waiting reads share one request"


def test_a_replica_that_cannot_catch_up_in_time_responds_behind(world: World) -> None:
    follower = followers(world)[0]
    read = world.session_get(KEY, follower, 1000)
    world.tick(WAIT_TICKS)
    assert read.status is SectionStatus.BEHIND
    assert read.response is not None
    assert "needs entry 1000" in read.response.detail


def test_a_replica_without_a_leader_responds_behind_at_once(world: World) -> None:
    index = put(world, b"one")
    follower = followers(world)[0]
    world.until(lambda: applied(world, follower) >= index)
    world.isolate(follower)
    world.tick(LONG_TICKS // 4)
    late = world.session_get(KEY, follower, 1000)
    assert late.status is SectionStatus.BEHIND
    assert value_of(world.session_get(KEY, follower, index)) == b"one", "it has applied this index"


def test_a_replica_that_has_applied_nothing_serves_no_session_read() -> None:
    world = World()
    world.until(lambda: world.members[ReplicaId(1)].host.meta.map is not None)
    replica = world.members[ReplicaId(1)].host.replicas[group(world)]
    assert replica.core.applied == 0
    read = world.session_get(KEY, ReplicaId(1))
    assert read.status in (None, SectionStatus.BEHIND)


def test_no_read_is_served_during_a_snapshot_install_or_after_the_host_stops(
    world: World,
) -> None:
    index = put(world, b"one")
    follower = followers(world)[0]
    world.until(lambda: applied(world, follower) >= index)
    replica = world.members[follower].host.replicas[group(world)]
    replica.is_installing = True
    assert world.session_get(KEY, follower, index).status is SectionStatus.UNAVAILABLE
    assert world.stale_get(KEY, follower, 60.0).status is SectionStatus.UNAVAILABLE
    replica.is_installing = False
    assert value_of(world.session_get(KEY, follower, index)) == b"one"
    waiting = world.session_get(KEY, follower, 1000)
    world.members[follower].host.stop()
    assert waiting.status is SectionStatus.UNAVAILABLE
    assert world.session_get(KEY, follower, index).status is SectionStatus.UNAVAILABLE


# --- stale reads


def test_one_read_index_request_serves_later_stale_reads_at_once(world: World) -> None:
    put(world, b"one")
    tap = ReadIndexTap(world)
    follower = followers(world)[0]
    first = world.stale_get(KEY, follower, 5.0)
    assert first.response is None
    world.run()
    assert stale_value_of(first) == (0.0, b"one")
    world.tick(20)
    second = world.stale_get(KEY, follower, 5.0)
    age_s, value = stale_value_of(second)
    assert value == b"one"
    assert age_s == pytest.approx(1.0, abs=0.1)
    assert tap.requests == 1


def test_a_stale_read_refreshes_the_read_index_after_half_of_its_bound(world: World) -> None:
    put(world, b"one")
    tap = ReadIndexTap(world)
    follower = followers(world)[0]
    world.stale_get(KEY, follower, 2.0)
    world.run()
    world.tick(30)
    age_s, _ = stale_value_of(world.stale_get(KEY, follower, 2.0))
    assert age_s > 1.0
    world.run()
    assert tap.requests == 2
    age_s, _ = stale_value_of(world.stale_get(KEY, follower, 2.0))
    assert age_s < 0.1


def test_without_stale_reads_no_read_index_is_requested_and_groups_become_quiet(
    world: World,
) -> None:
    put(world, b"one")
    follower = followers(world)[0]
    world.stale_get(KEY, follower, 1.0)
    world.run()
    tap = ReadIndexTap(world)
    replicas = [member.host.replicas[group(world)] for member in world.members.values()]
    world.until(lambda: all(replica.core.is_quiet for replica in replicas))
    world.tick(100)
    assert tap.requests == 0
    late = world.stale_get(KEY, follower, 1.0)
    world.run()
    assert stale_value_of(late) == (0.0, b"one"), "a quiet group serves, too"


def test_a_cut_off_follower_serves_until_its_state_is_too_old(world: World) -> None:
    put(world, b"one")
    follower = followers(world)[0]
    world.stale_get(KEY, follower, 10.0)
    world.run()
    world.isolate(follower)
    world.tick(100)
    put(world, b"two")
    age_s, value = stale_value_of(world.stale_get(KEY, follower, 10.0))
    assert value == b"one"
    assert age_s > 5.0
    world.tick(100)
    late = world.stale_get(KEY, follower, 10.0)
    world.tick(WAIT_TICKS)
    assert late.status is SectionStatus.BEHIND
    assert late.response is not None
    assert "allows at most 10 s" in late.response.detail


def test_the_leader_serves_a_stale_read_only_after_confirming_its_leadership(world: World) -> None:
    put(world, b"one")
    old = leader(world)
    read = world.stale_get(KEY, old, 0.0)
    assert read.response is None
    world.run()
    assert stale_value_of(read) == (0.0, b"one")
    world.isolate(old)
    deposed = world.stale_get(KEY, old, 0.0)
    world.tick(WAIT_TICKS)
    assert deposed.status is SectionStatus.BEHIND


def test_a_read_does_not_use_a_read_index_requested_before_it_arrived(world: World) -> None:
    put(world, b"one")
    tap = ReadIndexTap(world)
    follower = followers(world)[0]
    first = world.stale_get(KEY, follower, 0.0)
    second = world.stale_get(KEY, follower, 0.0)
    world.run()
    assert stale_value_of(first) == stale_value_of(second) == (0.0, b"one")
    assert tap.requests == 2


def test_a_read_index_request_is_retried_if_it_or_its_response_is_lost(world: World) -> None:
    put(world, b"one")
    tap = ReadIndexTap(world)
    follower = followers(world)[0]
    for lost in (ReadIndexRequest, ReadIndexResponse):
        tap.should_drop = lambda message, lost=lost: isinstance(message, lost)  # type: ignore[misc]
        read = world.stale_get(KEY, follower, 0.0)
        world.tick()
        tap.should_drop = lambda _message: False
        world.until(lambda read=read: read.response is not None)  # type: ignore[misc]
        assert stale_value_of(read)[1] == b"one"


def test_a_read_index_response_from_before_a_restart_is_ignored(world: World) -> None:
    """Its read index may miss entries committed before the requests sent since the restart."""
    put(world, b"one")
    follower = followers(world)[0]
    kept: list[tuple[ReplicaId, ReplicaId, Iterable[GroupMessage]]] = []
    deliver = world.deliver

    def keep(sender: ReplicaId, to: ReplicaId, messages: tuple[GroupMessage, ...]) -> None:
        reply = tuple(each for each in messages if isinstance(each[1], ReadIndexResponse))
        if reply and not kept:
            kept.append((sender, to, reply))
            return
        deliver(sender, to, messages)

    world.deliver = keep  # type: ignore[method-assign]  # a tap on the wire
    world.stale_get(KEY, follower, 0.0)
    world.run()
    assert kept
    world.deliver = deliver  # type: ignore[method-assign]
    member = world.crash(follower)
    world.start(follower, member.files, member.engine)
    world.until(world.serves)
    world.until(lambda: applied(world, follower) == applied(world, leader(world)))
    world.cut |= {(other, follower) for other in world.members_ids}
    put(world, b"two")
    read = world.stale_get(KEY, follower, 0.0)
    for sender, to, messages in kept:
        world.members[to].host.receive(sender, messages)
    world.tick(WAIT_TICKS)
    assert read.status is SectionStatus.BEHIND
