"""Reads of ranges from a slow disk take only a few pages in each turn of the event loop."""

from dataclasses import replace

import pytest

from kvstore.cluster.ids import Index
from kvstore.codec.change import Action, Mutation, encode_change
from kvstore.codec.command import OperationKind
from kvstore.codec.scan import Scan, ViewAction, decode_page
from kvstore.codec.transaction import (
    Operations,
    PartitionTransaction,
    RangeCheck,
    encode_transaction,
)
from kvstore.errors import ResourceExhausted
from kvstore.server.control.compactor import CompactionPolicy
from kvstore.server.replica.requests import SectionStatus, SessionRead
from kvstore.server.replica.scrub.scrubber import ScrubPolicy
from kvstore.server.storage.state.partition_view import PartitionView
from tests.replica.disk.cold_world import KEYS_PER_PAGE, ColdWorld
from tests.replica.world import LONG_TICKS, RecordedReply

KEYS = [b"key%03d" % number for number in range(200)]
PAGES_PER_TURN_MAX = 6


def loaded(**settings):
    world = ColdWorld(**settings)
    world.do(OperationKind.PUT, KEYS, b"value")
    world.chill()
    return world


def session_scan(world):
    reply = RecordedReply()
    scan = SessionRead(reply, 0, Scan(b"", None, 0, 1 << 20), Index(0))
    world.leader.host.read_anywhere(world.group, scan, LONG_TICKS)
    return reply


SCANS = {
    "linearizable": lambda world: world.read(Scan(b"", None, 0, 1 << 20)),
    "session": session_scan,
    "consistent": lambda world: world.read(
        Scan(b"", None, 0, 1 << 20, view_action=ViewAction.READ, view=7)
    ),
}


@pytest.mark.parametrize("kind", SCANS)
def test_many_scans_that_arrive_together_take_turns(kind):
    world, replies = loaded(), []
    world.read(Scan(b"", None, 1, 1, view_action=ViewAction.OPEN, view=7))
    world.run()
    world.in_one_turn(lambda: replies.extend(SCANS[kind](world) for _ in range(50)))
    world.run()
    assert {reply.status for reply in replies} == {SectionStatus.OK}
    assert world.most_pages <= PAGES_PER_TURN_MAX


def test_scans_that_wait_for_their_turn_are_refused_when_the_node_stops():
    world = loaded()
    replies = [session_scan(world) for _ in range(5)]
    assert replies[-1].status is None
    world.leader.host.stop()
    assert replies[-1].status is SectionStatus.UNAVAILABLE


def test_the_ranges_of_a_transaction_are_read_in_turns_before_it_is_applied():
    world = loaded(size=1)
    state, engine = world.leader.host.replicas[world.group].state, world.leader.engine
    check = RangeCheck(start=b"key", end=b"kez", count=len(KEYS), revision=state.revision)
    then = Operations(bytes([OperationKind.PUT]), [b"sum"], [b"200"])
    transaction = encode_transaction(PartitionTransaction([], then, Operations(), [check]))
    scan, seen = engine.scan, []

    def scan_until_cached(start, end, **options):
        engine.is_disk_slow = KEYS[-1] not in seen
        page = scan(start, end, **options)
        seen.extend(key[len(state.data_prefix) :] for key in page.keys)
        return page

    engine.scan = scan_until_cached
    world.do(OperationKind.TRANSACTION, [b"sum"], transaction, timed=True)
    assert state.get_many([b"sum"]) != [None]
    assert engine.pages >= len(KEYS) // KEYS_PER_PAGE
    assert world.most_pages <= PAGES_PER_TURN_MAX


def test_a_scrub_reads_a_few_pages_per_tick():
    world = loaded(scrub=ScrubPolicy(bytes_per_tick=1 << 30, interval_ticks=40))
    world.until(lambda: min(each.engine.pages for each in world.nodes) > len(KEYS) // KEYS_PER_PAGE)
    assert world.most_pages <= PAGES_PER_TURN_MAX


def test_expiry_looks_at_a_few_partitions_per_tick_and_reaches_all():
    world = ColdWorld(size=1, partitions=16)
    states = [each.state for each in world.leader.host.replicas.values() if each.state]
    for world.group in [state.group for state in states]:
        change = encode_change(Mutation(Action.PUT, b"", ttl_ms=1000))
        world.do(OperationKind.CHANGE, [b"brief"], change, timed=True)
    world.chill()
    world.until(lambda: all(state.get_many([b"brief"]) == [None] for state in states))
    assert world.most_pages <= PAGES_PER_TURN_MAX


def test_a_raft_snapshot_is_read_a_few_pages_per_tick():
    policy = CompactionPolicy(lagging_segments=1, retry_ticks=20)
    world = ColdWorld(segment_bytes=2048, compaction=policy)
    absent = world.crash(next(each for each in world.nodes if each is not world.leader).replica_id)
    for key in KEYS:
        world.do(OperationKind.PUT, [key], b"value")
        world.tick()
    world.chill()
    leader = world.leader
    world.start(absent.replica_id, absent.files, absent.engine)
    replicas = world.members[absent.replica_id].host.replicas
    most = 0
    while world.group not in replicas or replicas[world.group].state.revision < len(KEYS):
        before = leader.engine.pages
        world.tick()
        most = max(most, leader.engine.pages - before)
        assert world.true_s < 100
    assert leader.host.parts.sender.sent_bytes > 0
    assert 0 < most <= PAGES_PER_TURN_MAX


def with_expired_keys():
    """Returns a world in which KEYS, between the keys a and z, are expired but not removed."""
    world = ColdWorld(size=1)
    world.do(OperationKind.PUT, [b"a", b"z"], b"value")
    change = encode_change(Mutation(Action.PUT, b"", ttl_ms=1000))
    world.do(OperationKind.CHANGE, KEYS, change, timed=True)
    world.chill()
    state = world.leader.host.replicas[world.group].state
    world.until(lambda: state.expiries.may_be_due(state.clock_ms))
    return world


def test_a_session_scan_crosses_a_long_run_of_expired_keys_in_turns_and_shows_one_moment():
    world, reply = with_expired_keys(), RecordedReply()
    request = SessionRead(reply, 0, Scan(b"b", None, 0, 1 << 20), Index(0))
    world.in_one_turn(lambda: world.leader.host.read_anywhere(world.group, request, LONG_TICKS))
    world.do(OperationKind.PUT, [b"y"], b"later")
    assert decode_page(reply.response.result).keys == [b"z"]
    assert world.most_pages <= PAGES_PER_TURN_MAX


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize("action", [ViewAction.OPEN, ViewAction.READ])
def test_a_consistent_scan_crosses_a_long_run_of_expired_keys_in_turns(action, reverse):
    world = with_expired_keys()
    first = Scan(b"", None, 1, 1 << 20, reverse=reverse, view_action=ViewAction.OPEN, view=7)
    world.read(first)
    world.run()
    start, end = (b"", b"z") if reverse else (b"b", None)
    replies = []
    rest = replace(first, start=start, end=end, view_action=action)
    world.in_one_turn(lambda: replies.append(world.read(rest)))
    world.run()
    assert decode_page(replies[0].response.result).keys == [b"a" if reverse else b"z"]
    assert world.most_pages <= PAGES_PER_TURN_MAX


def test_a_consistent_scan_that_finds_no_free_file_descriptor_is_refused(monkeypatch):
    world = ColdWorld(size=1)
    first = Scan(b"", None, 1, 1 << 20, view_action=ViewAction.OPEN, view=7)
    world.read(first)
    world.run()

    def refuse(*_):
        raise ResourceExhausted("too many open files")

    rest = replace(first, view_action=ViewAction.READ)
    with monkeypatch.context() as patch:
        patch.setattr(PartitionView, "scan", refuse)
        assert world.read(rest).status is SectionStatus.OVERLOADED
    assert world.read(rest).status is SectionStatus.OK
