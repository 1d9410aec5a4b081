"""Threads read the keys of gets and writes from a slow disk, and results stay as they were."""

import gc

import pytest

from kvstore.cluster.ids import group_of
from kvstore.codec.byteslist import decode_optional_list
from kvstore.codec.change import Action, Mutation, encode_change
from kvstore.codec.command import OperationKind
from kvstore.errors import ResourceExhausted
from kvstore.proof.simulation.fingerprint import fingerprint
from kvstore.server.replica.disk.prefetch import READER_THREADS
from kvstore.server.replica.reads import read_gate
from kvstore.server.replica.requests import SectionStatus
from kvstore.server.storage.apply.cold_reads import ColdReads
from tests.replica.disk.cold_world import ColdWorld
from tests.replica.world import LONG_TICKS, TICK_MS, value_of

PUT, DELETE, CHANGE = OperationKind.PUT, OperationKind.DELETE, OperationKind.CHANGE
KEYS = [b"key%04d" % number for number in range(1000)]
KEY = KEYS[0]


def put_value(value):
    return encode_change(Mutation(Action.PUT, value))


def with_ttl(ticks):
    return encode_change(Mutation(Action.PUT, b"brief", ttl_ms=ticks * TICK_MS))


def records_in(reply):
    assert reply.status is SectionStatus.OK
    return decode_optional_list(reply.response.result)[0]


def read(world, key=KEY):
    reply = world.get(key)
    world.run()
    return value_of(reply)


@pytest.fixture
def world():
    world = ColdWorld()
    world.do(CHANGE, KEYS, put_value(b"old"))  # unlike a put, leaves no header in the cache
    world.chill()
    yield world
    assert world.problems() == []


def test_gets_of_every_consistency_level_do_not_read_from_disk_on_the_event_loop(world):
    follower = next(each for each in world.nodes if each is not world.leader).replica_id
    many = world.read(KEYS[2:])
    session, stale = world.session_get(KEYS[0], follower), world.stale_get(KEYS[1], follower, 0.0)
    world.tick()
    assert len(records_in(many)) == len(KEYS) - 2
    assert value_of(session) == b"old"
    assert stale.status is SectionStatus.OK
    assert world.blocking_reads() == []


@pytest.mark.parametrize(
    ("kind", "argument"), [(PUT, b"v"), (DELETE, b""), (CHANGE, put_value(b"v"))]
)
def test_no_replica_reads_from_disk_to_apply_a_write_even_if_its_cache_is_too_small(
    world, kind, argument
):
    for member in world.nodes:
        member.engine.capacity = 20
    world.do(kind, KEYS, argument)
    world.tick(10)
    assert world.blocking_reads() == []
    states = [member.host.replicas[world.group].state for member in world.nodes]
    assert len({(state.applied_index, fingerprint(state)) for state in states}) == 1


@pytest.mark.usefixtures("without_collections")
def test_finished_reads_are_freed_without_the_garbage_collector(world):
    world.do(PUT, KEYS, b"new")
    world.tick(10)
    assert not [each for each in gc.get_objects() if type(each) is ColdReads]


def test_a_record_that_was_read_ahead_for_one_entry_does_not_serve_a_later_one(world):
    world.propose(CHANGE, [KEY], put_value(b"first"))
    world.do(CHANGE, [KEY], encode_change(Mutation(Action.PUT, b"second", if_value=b"first")))
    assert read(world) == b"second"


def test_a_get_whose_read_finishes_after_a_write_returns_the_new_value(world):
    world.hold_reads()
    reply = world.get(KEY)
    world.leader.engine.is_disk_slow = False
    world.do(PUT, [KEY], b"new")
    assert reply.status is None
    world.finish_reads()
    assert value_of(reply) == b"new"


def test_a_get_whose_read_finishes_after_the_ttl_finds_no_key(world):
    world.do(CHANGE, [KEY], with_ttl(20))
    world.chill()
    world.hold_reads()
    reply = world.get(KEY)
    world.tick(20)
    world.finish_reads()
    assert value_of(reply) is None


def test_a_get_whose_read_finishes_after_a_change_of_leader_is_redirected(world):
    old = world.leader
    old.readers.is_holding = True
    reply = world.get(KEY)
    world.balancers_paused = True
    successor = next(each for each in world.nodes if each is not old)
    old.host.transfer_leadership(world.group, successor.replica_id)
    world.until(lambda: world.leader_of(world.group) == successor.replica_id)
    world.finish_reads()
    assert reply.status is SectionStatus.NOT_LEADER


def test_reads_that_finish_after_their_replica_is_gone_do_nothing(world):
    leader = world.leader
    world.hold_reads()
    world.propose(PUT, [KEYS[2]], b"new")
    get, put = world.get(KEY), world.send(PUT, [KEYS[1]], b"new")
    leader.host.remove_replica(leader.host.replicas[world.group])
    world.finish_reads(leader)
    assert get.status is put.status is SectionStatus.NOT_LEADER


def test_a_get_that_times_out_blames_the_disk_and_is_not_read_to_its_end(world):
    world.hold_reads()
    reply = world.read(KEYS)
    world.tick(LONG_TICKS)
    assert reply.status is SectionStatus.UNAVAILABLE
    assert "disk" in reply.response.detail
    assert world.leader.host.parts.disk_waits.share == 1.0
    world.finish_reads()
    assert world.leader.host.parts.prefetcher.keys_read < len(KEYS) / 2
    assert world.leader.host.parts.prefetcher.keys_waiting == 0


def test_a_get_of_few_keys_overtakes_a_large_one(world):
    world.hold_reads()
    large, small = world.read(KEYS[1:]), world.get(KEY)
    held = world.leader.readers.held
    assert len(held) <= READER_THREADS
    held.pop()()  # the small one has a thread at once
    world.run()
    assert (large.status, small.status) == (None, SectionStatus.OK)


def test_each_key_has_a_thread_until_the_event_loop_is_late_to_collect_the_reads(world):
    readers = world.leader.readers
    world.hold_reads()
    world.read(KEYS[:16])
    assert len(readers.held) == 16
    world.tick()
    world.finish_reads()
    world.hold_reads()
    world.read(KEYS[16:32])
    assert len(readers.held) == 1


def test_a_get_of_more_cold_keys_than_the_cache_holds_returns_the_first(world, monkeypatch):
    monkeypatch.setattr(read_gate, "COLD_KEYS_MAX", 100)
    reply = world.read(KEYS)
    world.run()
    assert len(records_in(reply)) == 100
    assert world.blocking_reads() == []


def test_a_get_whose_keys_have_dropped_out_of_the_cache_ends_early(world):
    world.leader.engine.capacity = 1
    reply = world.read(KEYS)
    world.run()
    assert len(records_in(reply)) == len(world.blocking_reads()) < 100


def test_a_partition_that_waits_for_the_disk_delays_no_other():
    world = ColdWorld(size=1, partitions=2)
    other = next(key for key in KEYS if group_of(world.partition_of(key)) != world.group)
    world.chill()
    world.put(other, b"cached")
    world.run()
    world.hold_reads()
    cold, cached = world.put(b"key", b"v"), world.put(other, b"v")
    world.run()
    assert (cold.status, cached.status) == (None, SectionStatus.OK)


def test_entries_behind_a_slow_read_wait_without_keeping_the_node_busy(world):
    world.hold_reads()
    for key in KEYS[:10]:
        world.propose(PUT, [key], bytes(60_000))  # each comes to rest
    assert world.leader.host.parts.applies.has_backlog(world.group)
    world.finish_reads()
    assert read(world, KEYS[9]) == bytes(60_000)


def test_a_read_ahead_that_finds_no_free_file_descriptor_does_not_stop_the_node(world):
    engine = world.leader.engine
    world.hold_reads()
    world.propose(PUT, [KEYS[1]], b"new")
    reply = world.send(PUT, [KEY], b"new")

    def refuse(keys):
        raise ResourceExhausted("too many open files")

    engine.get_many = refuse
    world.finish_reads()
    assert world.problems() == []
    del engine.get_many
    world.tick(2)
    assert reply.status is SectionStatus.OK


@pytest.mark.parametrize(("is_leader", "ticks"), [(False, 0), (False, 1), (True, 1)])
def test_a_replica_far_behind_its_log_takes_no_entries_until_it_has_caught_up(is_leader, ticks):
    """Without ticks between the writes, a follower cannot ask its leader to pause in time."""
    world = ColdWorld(logs_bytes=2 << 20)
    world.do(PUT, KEYS[1:], b"old")
    world.chill()
    slow = next(each for each in world.nodes if (each is world.leader) == is_leader)
    replica = slow.host.replicas[world.group]
    term = replica.core.term
    slow.readers.is_holding = True
    world.propose(PUT, [KEY], b"cold")
    for key in KEYS[1:40]:
        world.send(PUT, [key], bytes(100_000))
        assert replica.leader is not None
        world.run()
        world.tick(ticks)
    assert replica.log.cached_bytes < (2 << 20) + 101_000
    world.finish_reads()
    world.do(PUT, [KEY], b"new")
    states = [member.host.replicas[world.group].state for member in world.nodes]
    world.until(lambda: len({state.applied_index for state in states}) == 1)
    assert replica.core.term == term
    assert world.problems() == []
