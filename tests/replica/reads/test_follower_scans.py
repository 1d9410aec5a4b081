"""Session and stale scans on real hosts: any replica serves a page or reports that it is behind."""

import pytest

from kvstore.cluster.ids import GroupId, Index, ReplicaId, group_of
from kvstore.codec.read_level import split_bound
from kvstore.codec.scan import Page, Scan, decode_page
from kvstore.server.replica.requests import FollowerRead, SectionStatus, SessionRead, StaleRead
from tests.replica.world import LONG_TICKS, RAFT, RecordedReply, World

KEYS = [b"{t}%d" % number for number in range(5)]
ALL = Scan(b"", None, 0, 1 << 20)
WAIT_TICKS = RAFT.heartbeat_ticks + 2


@pytest.fixture
def world() -> World:
    world = World()
    world.until(world.serves)
    for key in KEYS:
        put(world, key)
    return world


def put(world: World, key: bytes) -> int:
    """Writes `key` and returns the index of its log entry."""
    reply = world.put(key, b"value")
    world.until(lambda: reply.response is not None)
    assert reply.response is not None
    return reply.response.index


def group(world: World) -> GroupId:
    return group_of(world.partition_of(KEYS[0]))


def followers(world: World) -> list[ReplicaId]:
    leader = world.leader_of(group(world))
    return [me for me in world.members_ids if me != leader]


def send_read(world: World, me: ReplicaId, read: FollowerRead) -> None:
    world.members[me].host.read_anywhere(group(world), read, LONG_TICKS)


def session_scan(world: World, me: ReplicaId, min_index: int, scan: Scan = ALL) -> RecordedReply:
    reply = RecordedReply()
    send_read(world, me, SessionRead(reply, 0, scan, Index(min_index)))
    return reply


def page_of(reply: RecordedReply) -> Page:
    assert reply.response is not None
    assert reply.response.status is SectionStatus.OK
    return decode_page(reply.response.result)


def test_every_replica_serves_a_page_of_what_the_session_has_seen(world: World) -> None:
    index = put(world, KEYS[0])
    for me in world.members_ids:
        reply = session_scan(world, me, index)
        world.until(lambda reply=reply: reply.response is not None)  # type: ignore[misc]  # bound now
        assert list(page_of(reply).keys) == KEYS
        assert reply.response is not None
        assert reply.response.index >= index
    some = Scan(KEYS[1], None, 2, 1 << 20, reverse=True, keys_only=True)
    page = page_of(session_scan(world, followers(world)[0], index, some))
    assert (list(page.keys), list(page.records), page.more) == ([KEYS[4], KEYS[3]], [], True)


def test_a_replica_that_lags_the_session_soon_responds_behind(world: World) -> None:
    me = followers(world)[0]
    world.isolate(me)
    reply = session_scan(world, me, 1000)
    world.tick(WAIT_TICKS)
    assert reply.status is SectionStatus.BEHIND
    assert reply.response is not None
    assert "needs entry 1000" in reply.response.detail


def test_a_stale_scan_reports_its_age_and_fails_if_the_replica_is_too_stale(world: World) -> None:
    me = followers(world)[0]
    reply = RecordedReply()
    send_read(world, me, StaleRead(reply, 0, ALL, 0.0))
    world.until(lambda: reply.response is not None)
    assert reply.response is not None
    age_ms, page = split_bound(reply.response.result)
    assert age_ms == 0
    assert list(decode_page(page).keys) == KEYS
    world.isolate(me)
    late = RecordedReply()
    world.tick(3)
    send_read(world, me, StaleRead(late, 0, ALL, 0.01))
    world.tick(WAIT_TICKS)
    assert late.status is SectionStatus.BEHIND
