"""Guarantees of docs/use/redis.md that need a certain order of events."""

import pytest

from kvstore.client.txn.large import pieces
from kvstore.codec.command import OperationKind
from kvstore.codec.routing import partition_for
from kvstore.gateways.redis.core.layout import KeyLayout
from kvstore.gateways.redis.tree.layout import PAGES
from tests.simulation.gateways import faults
from tests.simulation.gateways.site import LARGE, Gateway, a_stage_for_gateways
from tests.simulation.stage import has_step

PARTITIONS = 16
CHANNELS = partition_for(KeyLayout().channel(b""), PARTITIONS)
KEYS = {partition_for(b"redis/0/key%d" % n, PARTITIONS): f"key{n}" for n in range(200)}
BELOW, BESIDE, ABOVE = KEYS[CHANNELS - 1], KEYS[CHANNELS], KEYS[CHANNELS + 1]
"""Keys by their partition, compared with that of the channels."""


@pytest.fixture
def stage():
    with a_stage_for_gateways(partitions=PARTITIONS) as stage:
        yield stage


def names(part):
    return lambda _node, request: part in request.SerializeToString()


def start_until(gateway, holds, *lines):
    return gateway.program.start_until(gateway.connect().ask(*lines), holds)


@pytest.mark.parametrize("in_pieces", [False, True])
def test_events_arrive_in_the_order_of_the_commits_however_late_the_resolves(
    stage, monkeypatch, in_pieces
):
    if in_pieces:
        monkeypatch.setattr(pieces, "PIECE_KEYS", 1)
    slow, other = Gateway(stage), Gateway(stage)
    other.ask("CONFIG SET notify-keyspace-events Kg$")
    for key, second in (BELOW, BESIDE), (BESIDE, ABOVE), (ABOVE, BELOW):
        subscriber = other.subscribe(f"__keyspace@0__:{key}")
        setting = start_until(slow, has_step(OperationKind.RESOLVE), f"MSET {key} 1 {second} 1")
        assert other.ask(f"GET {key}") == "1"
        assert other.ask(f"DEL {key}") == 1
        stage.wait(0.05)
        slow.program.release()
        assert stage.result(setting) == "OK"
        stage.wait(0.2)
        assert [event for _channel, event in subscriber.messages()] == ["set", "del"]


def test_more_messages_than_fit_a_log_entry_precede_those_after_the_reply(stage):
    gateway = Gateway(stage)
    subscriber = gateway.subscribe("news*")
    messages = [(f"news{number}", "text") for number in range(1100)]
    lines = [f"PUBLISH {channel} {text}" for channel, text in messages]
    gateway.ask("MULTI", f"SET {ABOVE} 1", *lines[:-1], "EXEC", lines[-1])
    stage.wait(0.5)
    assert subscriber.messages() == messages


def test_transactions_with_and_without_messages_lock_their_keys_in_one_order(stage):
    """Otherwise each could hold the key that the other needs, in attempt after attempt."""
    gateway = Gateway(stage)
    for command in "PING", "PUBLISH news text":
        gateway.ask("MULTI", f"INCR {BESIDE}", f"INCR {ABOVE}", command, "EXEC")
    commits = [each for each in gateway.program.sent if has_step(OperationKind.COMMIT)(*each)]
    assert [names(f"0/{BESIDE}".encode())(*each) for each in commits] == [True, True]
    assert all(CHANNELS in request.partition_ids for _node, request in commits)


def test_a_collection_that_changes_just_before_an_outage_is_not_called_damaged(stage):
    reader, writer = Gateway(stage, timeout_s=1), Gateway(stage)
    writer.ask("RPUSH jobs a~ b~ c~ d~")
    stage.wait(1)  # for the sweeper, which also reads pages
    reading = start_until(reader, names(PAGES + b"{"), "LINDEX jobs 0")
    writer.ask("LSET jobs 0 new")
    reader.program.release()
    stage.wait(1e-6)
    for _ in faults.lost_requests(stage, reader, None):
        stage.wait(3)
        assert not reading.done()
    assert stage.result(reading) == "new"


def test_a_write_that_is_delayed_beyond_the_timeout_takes_effect_before_its_reply(stage):
    gateway = Gateway(stage, timeout_s=1)
    gateway.ask("SET key old")
    links = [stage.cluster.network.link(*each) for each in gateway.outbound]
    for link in links:
        link.added_delay_s = 2.9
    setting = gateway.start("SET key late")
    stage.wait(1.5)
    for link in links:
        link.added_delay_s = 0.0
    assert stage.result(setting) == "OK"
    assert gateway.ask("GET key") == "late"
    gateway.ask("SET key next")
    stage.wait(3)
    assert gateway.ask("GET key") == "next"


@pytest.mark.parametrize("flush", ["FLUSHDB", "FLUSHALL", "SCRIPT FLUSH"])
def test_the_delayed_deletes_of_a_flush_spare_what_is_written_after_its_reply(stage, flush):
    gateway = Gateway(stage, timeout_s=1)
    kv, keys = gateway.program.kv, {"redis/0/key": b"", "redis/scripts/0a": b""}
    gateway.program.run(kv.put_many(keys))
    flushing = start_until(gateway, has_step(OperationKind.DELETE), flush)
    stage.wait(3)
    assert not flushing.done()
    gateway.program.release()
    assert stage.result(flushing) == "OK"
    assert gateway.program.run(kv.count(prefix="redis/")) == 1
    gateway.program.run(kv.put_many(keys))
    stage.wait(3)
    assert gateway.program.run(kv.count(prefix="redis/")) == 2


def test_a_ttl_stands_still_without_a_leader_and_then_runs_out(stage):
    gateway = Gateway(stage, timeout_s=20)
    gateway.ask("SET key value EX 4")
    for _ in faults.power_failure(stage, gateway, None):
        stage.wait(5)
    assert 0 < gateway.ask("PTTL key") <= 4000
    stage.wait(4)
    assert gateway.ask("GET key") is None


def test_a_write_in_doubt_in_a_dead_partition_holds_up_only_its_own_keys(stage):
    gateway = Gateway(stage, timeout_s=1)
    neighbor = next(
        f"n{n}" for n in range(999) if partition_for(b"redis/0/n%d" % n, PARTITIONS) == CHANNELS - 1
    )
    doubts, leaver = gateway.server.shared.users._doubts, gateway.connect()
    gateway.program.start_until(
        leaver.ask(f"MSET {BELOW} 1 {ABOVE} 1"),
        lambda _node, request: CHANNELS + 1 in getattr(request, "partition_ids", ()),
    )
    stage.wait(2)
    gateway.program.loop.call_soon(leaver.close)
    stage.until(lambda: doubts.by_partition)
    assert (gateway.ask(f"INCR {neighbor}"), gateway.ask(f"GET {neighbor}")) == (1, "1")
    gateway.program.release()
    stage.wait(3)
    gateway.ask(f"GET {neighbor}")
    stage.until(lambda: all(partition != CHANNELS - 1 for _, partition in doubts.by_partition))


@pytest.mark.parametrize(("command", "reply"), [("SET job", "OK"), ("APPEND job", 60_000)])
def test_a_large_write_in_doubt_waits_like_a_small_one(stage, command, reply):
    gateway = Gateway(stage, timeout_s=0.5)
    leader = stage.leader(partition_for(b"redis/0/job", PARTITIONS))
    assert gateway.ask("GET job") is None
    for _ in faults.stalled_disks(stage, gateway, leader):
        writing = gateway.start(f"{command} {LARGE * 20}")
        stage.wait(3)
        assert not writing.done()
    assert stage.result(writing) == reply
