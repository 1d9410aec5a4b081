"""A leader reads the records of writes from a slow disk before it proposes them."""

import pytest

from kvstore.codec.change import Action, Mutation, encode_change
from kvstore.codec.command import OperationKind, RequestId, encode_command
from kvstore.codec.transaction import Operations, PartitionTransaction, encode_transaction
from kvstore.server.replica.requests import SectionStatus
from tests.replica.disk.cold_world import ColdWorld, command_of
from tests.replica.world import LONG_TICKS, TICK_MS, value_of

PUT, DELETE, CHANGE = OperationKind.PUT, OperationKind.DELETE, OperationKind.CHANGE
KEYS = [b"key%04d" % number for number in range(1000)]
COLD, HOT = KEYS[0], b"hot"
OK = SectionStatus.OK


def put_value(value, ttl_ticks=None):
    return encode_change(Mutation(Action.PUT, value, ttl_ms=ttl_ticks and ttl_ticks * TICK_MS))


WRITES = pytest.mark.parametrize(
    ("kind", "argument"), [(PUT, b"new"), (DELETE, b""), (CHANGE, put_value(b"new"))]
)


def read(world, key):
    reply = world.get(key)
    world.run()
    return value_of(reply)


@pytest.fixture
def world():
    world = ColdWorld()
    world.do(CHANGE, KEYS, put_value(b"old"))  # unlike a put, leaves no header in the cache
    world.do(PUT, [HOT], b"hot")
    world.chill()
    yield world
    assert world.problems() == []


@WRITES
def test_a_get_of_a_cached_key_does_not_wait_for_writes_of_cold_keys(world, kind, argument):
    read(world, HOT)
    world.hold_reads()
    write = world.send(kind, KEYS, argument)
    assert (read(world, HOT), write.status) == (b"hot", None)
    world.finish_reads()
    assert write.status is OK


@WRITES
def test_a_leader_reads_each_record_from_disk_once(world, kind, argument):
    world.do(kind, KEYS, argument)
    assert world.leader.host.parts.prefetcher.keys_read == len(KEYS)


def test_a_put_needs_no_read_if_the_header_of_its_key_is_cached(world):
    world.hold_reads()
    world.do(PUT, [HOT], b"new")
    assert world.leader.host.parts.prefetcher.keys_waiting == 0


def test_a_write_of_cached_keys_does_not_overtake_an_earlier_write(world):
    world.hold_reads()
    world.send(PUT, [COLD, HOT], b"first")
    world.send(PUT, [HOT], b"second")
    world.finish_reads()
    assert read(world, HOT) == b"second"


def send_as(world, client, keys, value, sequence=1):
    request_id = RequestId(client * 16, sequence, 1, 0)
    command = encode_command(bytes([PUT]) * len(keys), keys, [value] * len(keys), request_id)
    reply = world.write(world.group, command, world.leader.replica_id)
    world.run()
    return reply


def test_a_small_write_overtakes_only_the_bulk_writes_of_other_clients(world):
    world.hold_reads()
    bulk = [send_as(world, client, KEYS, b"bulk") for client in (b"a", b"b")]
    own = send_as(world, b"b", [HOT], b"own", sequence=2)
    other = send_as(world, b"c", [HOT], b"other")
    assert [each.status for each in (*bulk, own, other)] == [None, None, None, OK]
    world.finish_reads()
    assert [each.status for each in (*bulk, own)] == [OK, OK, OK]
    assert read(world, HOT) == b"own"


def test_a_small_write_of_a_cold_key_is_read_apart_from_the_bulk_write_that_it_overtakes(world):
    world.hold_reads()
    bulk = send_as(world, b"a", KEYS[1:], b"bulk")
    small = send_as(world, b"b", [COLD], b"small")
    assert world.leader.host.parts.prefetcher.keys_waiting == len(KEYS)
    world.finish_reads()
    assert (bulk.status, small.status) == (OK, OK)
    assert small.response.index < bulk.response.index


def test_small_and_bulk_writes_that_alternate_are_read_together_and_keep_their_order(world):
    world.hold_reads()
    values = [b"x" * 4000, b"small"] * 10
    commands = [command_of(PUT, [key], value) for key, value in zip(KEYS, values, strict=False)]
    writes = [world.write(world.group, each, world.leader.replica_id) for each in commands]
    world.run()
    assert world.leader.host.parts.prefetcher.keys_waiting == len(writes) // 2
    world.finish_reads()
    indexes = [each.response.index for each in writes]
    assert indexes == sorted(indexes)


def test_a_write_behind_a_bulk_write_is_examined_once_and_not_in_each_round(world):
    world.hold_reads()
    send_as(world, b"a", KEYS, b"bulk")
    own = [send_as(world, b"a", [HOT], b"%d" % number, number) for number in range(2, 12)]
    first = world.leader.host.replicas[world.group].waiting_writes[0]
    assert first.queued_behind == (1 + len(own), {b"a" * 16})
    assert send_as(world, b"b", [HOT], b"other").status is OK
    assert first.queued_behind == (1 + len(own), {b"a" * 16})
    world.finish_reads()
    assert read(world, HOT) == b"11"


def test_a_write_waits_behind_many_cold_entries_without_keeping_the_node_busy(world):
    world.hold_reads()
    for key in KEYS[1:10]:
        world.propose(PUT, [key], bytes(60_000))
    write = world.send(PUT, [COLD], b"new")  # comes to rest
    world.finish_reads()
    assert write.status is OK


def test_a_write_whose_read_finishes_after_an_earlier_entry_sees_that_entry(world):
    world.hold_reads()
    waiting = world.send(DELETE, [COLD], b"")
    world.leader.engine.is_disk_slow = False
    world.propose(DELETE, [COLD], b"")
    revision = world.leader.host.replicas[world.group].state.revision
    world.finish_reads()
    assert (waiting.status, waiting.response.revision) == (OK, revision)


def test_writes_that_time_out_blame_the_disk_and_are_never_applied(world):
    world.hold_reads()
    writes = [world.send(PUT, [key], b"new") for key in (COLD, HOT)]
    world.tick(LONG_TICKS)
    for write in writes:
        assert write.status is SectionStatus.UNAVAILABLE
        assert "disk" in write.response.detail
    world.finish_reads()
    world.do(PUT, [KEYS[1]], b"new")
    assert (read(world, COLD), read(world, HOT)) == (b"old", b"hot")


def test_a_proposed_write_that_times_out_behind_cold_entries_blames_the_disk(world):
    world.hold_reads()
    world.propose(PUT, [COLD], b"new")
    write = world.send(PUT, [HOT], b"new")
    world.tick(LONG_TICKS)
    assert write.status is SectionStatus.UNKNOWN
    assert "disk" in write.response.detail
    world.finish_reads()


def test_a_write_whose_read_finishes_after_a_change_of_leader_is_redirected(world):
    old = world.leader
    old.readers.is_holding = True
    write = world.send(PUT, [COLD], b"new")
    world.balancers_paused = True
    successor = next(each for each in world.nodes if each is not old)
    old.host.transfer_leadership(world.group, successor.replica_id)
    world.until(lambda: world.leader_of(world.group) == successor.replica_id)
    world.finish_reads()
    assert (write.status, read(world, COLD)) == (SectionStatus.NOT_LEADER, b"old")


@pytest.mark.parametrize(("kind", "argument"), [(DELETE, b""), (CHANGE, put_value(b"new"))])
def test_a_leader_reads_ahead_the_ttls_that_it_may_have_to_check(world, kind, argument):
    world.do(PUT, KEYS[1:], b"with a cached header")
    world.do(CHANGE, [b"brief"], put_value(b"v", ttl_ticks=12))
    world.chill()
    world.hold_reads()
    write = world.send(kind, KEYS, argument)
    world.tick(5)  # the key is due now, and its removal waits for the disk
    world.finish_reads()
    assert write.status is OK
    assert world.blocking_reads() == []


def test_a_leader_that_is_short_of_space_reads_few_records_to_judge_a_write(world):
    host, keys = world.leader.host, KEYS[:500]
    shrinks = Operations(bytes([PUT]) * len(keys), keys, [b""] * len(keys))
    argument = encode_transaction(PartitionTransaction([], shrinks, Operations()))
    host.space.record_measurement(world.disk_reserve_bytes - 1, log_has_space=True)
    assert (
        world.send(OperationKind.TRANSACTION, [COLD], argument).status is SectionStatus.OVERLOADED
    )
    assert len(world.blocking_reads()) < 30
    world.leader.engine.is_disk_slow = False
    world.do(OperationKind.TRANSACTION, [COLD], argument)
