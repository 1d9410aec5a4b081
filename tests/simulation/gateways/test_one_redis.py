"""Several gateways on a simulated cluster look like one Redis."""

from random import Random

import pytest

from kvstore.client.admin.following.increments import Increments
from kvstore.client.admin.read_only import lift_read_only, set_read_only
from kvstore.datatools.bulk.rows import is_gateway_state, is_state_key
from kvstore.datatools.bulk.special_keys import is_internal
from tests.simulation.gateways.site import Gateway, a_stage_for_gateways


@pytest.fixture
def stage():
    with a_stage_for_gateways(partitions=2) as stage:
        yield stage


def stored_keys(gateway):
    async def scan():
        return [key async for key in gateway.program.kv.scan_keys(prefix="redis/")]

    return gateway.program.run(scan())


def subscribe(gateway, channel):
    assert gateway.program.run(gateway.connect().ask(f"SUBSCRIBE {channel}"))[0] == "subscribe"


def test_the_subscribers_of_a_killed_gateway_count_for_at_most_25_s(stage):
    survivor, victim = Gateway(stage), Gateway(stage)
    subscribe(victim, "lock")
    assert survivor.ask("PUBLISH lock ping") == 1
    victim.program.end_process()
    stage.wait(25)
    assert stored_keys(survivor) == [key for key in stored_keys(survivor) if b"/probe" in key]
    assert survivor.ask("PUBSUB NUMSUB lock") == ["lock", 0]
    assert survivor.ask("PUBLISH lock ping") == 0


def test_a_gateway_gets_time_to_write_again_after_a_read_only_minute(stage):
    asker, holder = Gateway(stage), Gateway(stage)
    subscribe(holder, "lock")
    asker.program.run(set_read_only(asker.program.kv, b"redis/", owner=b"test", reason="test"))
    subscribe(holder, "late")
    stage.wait(60)
    holder.program.holds = lambda _node, _request: True
    asker.program.run(lift_read_only(asker.program.kv, b"redis/"))
    stage.wait(12)
    assert Gateway(stage).ask("PUBSUB NUMSUB lock") == ["lock", 1]
    holder.program.release()
    stage.wait(6)
    assert asker.ask("PUBSUB NUMSUB lock late") == ["lock", 1, "late", 1]


def test_subscribers_stay_counted_through_an_outage_that_ends_all_short_ttls(stage):
    asker, holder = Gateway(stage), Gateway(stage)
    subscribe(holder, "lock")
    for node in stage.cluster.machines.values():
        node.kill()
    stage.wait(120)
    for node in stage.cluster.machines.values():
        node.start()
    stage.leader(0), stage.leader(1)
    for _ in range(15):
        stage.wait(2)
        assert asker.ask("PUBSUB NUMSUB lock") == ["lock", 1]


def test_no_tool_copies_the_counts_and_their_renewals_cause_no_increment(stage):
    gateway, tool = Gateway(stage), stage.program()
    increments = Increments(tool.kv, ignores=is_gateway_state)
    tool.run(increments.start())
    subscribe(gateway, "news")
    stage.wait(12)
    assert not tool.run(increments.has_changes())
    keys = stored_keys(gateway)
    assert len(keys) == 2
    assert all(is_state_key(key) and is_internal(key) for key in keys)
    gateway.ask("SET a 1")
    assert tool.run(increments.has_changes())


def test_a_renewed_lease_is_no_rollback_for_a_position_that_has_it_as_a_witness(stage):
    """The mirrors and backups of 0.15.0 follow the leases, and so save such positions."""
    gateway, tool = Gateway(stage), stage.program()
    former, current = Increments(tool.kv), Increments(tool.kv, ignores=is_gateway_state)

    async def next_increment(increments):
        async with increments.mark() as mark:
            keys = [entry.key async for entries in mark.changes() for entry in entries]
            increments.advance(mark)
        return keys

    tool.run(former.start())
    subscribe(gateway, "news")
    tool.run(next_increment(former))
    assert any(b"/lease/" in each.key for each in former.position.witnesses)
    tool.run(current.start(former.position))
    for key in "ab":
        stage.wait(12)
        gateway.ask(f"SET {key} 1")
        assert tool.run(next_increment(current)) == [f"redis/0/{key}".encode()]
    tool.run(former.start(current.position))  # a downgrade
    gateway.ask("SET c 1")
    assert b"redis/0/c" in tool.run(next_increment(former))


@pytest.mark.parametrize("others", [0, 1, 40])
def test_exec_fails_if_and_only_if_a_watched_lock_was_taken_and_released(stage, others):
    watcher, other = Gateway(stage), Gateway(stage)
    watch = " ".join(["WATCH lock", *(f"key{n}" for n in range(others))])
    for key, reply in ("lock", None), ("key1x", [1]):
        watcher.ask(watch)
        other.ask(f"SET {key} 1 NX")
        assert watcher.ask("KEYS *") == [key]
        other.ask(f"DEL {key}")
        began_s = stage.cluster.now_s
        assert watcher.ask("MULTI", "INCR balance", "EXEC") == reply
        assert stage.cluster.now_s - began_s < 0.2


def test_watch_and_publish_work_without_a_history():
    with a_stage_for_gateways(partitions=2, history_s=0) as stage:
        gateway = Gateway(stage)
        for round_number in range(1, 4):
            began_s = stage.cluster.now_s
            assert gateway.ask("WATCH lock", "MULTI", "INCR a", "EXEC") == [round_number]
            assert gateway.ask("PUBLISH news 1") == 0
            assert stage.cluster.now_s - began_s < 1
            stage.wait(20)


def test_transactions_that_list_keys_and_write_take_turns(stage):
    gateways = [Gateway(stage), Gateway(stage)]
    tasks = [
        each.program.start(each.connect().ask("MULTI", listing, f"SET slot{n} 1", "EXEC"))
        for n, (each, listing) in enumerate(
            zip(gateways * 3, ["KEYS *", "DBSIZE", "KEYS s*"] * 2, strict=True)
        )
    ]
    seen = [listed for listed, _ok in map(stage.result, tasks)]
    assert sorted(each if isinstance(each, int) else len(each) for each in seen) == [*range(6)]


def test_a_transaction_deletes_the_keys_that_it_lists_although_the_disks_are_full():
    with a_stage_for_gateways(partitions=2, disk_reserve_bytes=1 << 20) as stage:
        gateway = Gateway(stage)
        gateway.ask("SET old 1")
        for node in stage.cluster.nodes:
            node.files.capacity_bytes = node.files.used_bytes + (800 << 10)
        stage.wait(5)
        assert "short of space" in gateway.ask("MULTI", "KEYS *", "SET new 1", "EXEC")
        assert gateway.ask("MULTI", "KEYS *", "DEL old", "EXEC") == [["old"], 1]


def test_exec_checks_the_absent_keys_of_any_number_of_watch_commands(stage):
    watcher, other = Gateway(stage), Gateway(stage)
    watcher.ask(*(f"WATCH key{n}" for n in range(20)), "WATCH lock")
    other.ask("SET lock 1")
    other.ask("DEL lock")
    assert watcher.ask("MULTI", "INCR balance", "EXEC") is None


@pytest.mark.parametrize("seed", range(3))
def test_exec_fails_if_and_only_if_an_absent_key_has_existed_since_its_watch(seed):
    random = Random(seed)
    with a_stage_for_gateways(seed, partitions=3, history_s=2) as stage:
        watcher, other = Gateway(stage), Gateway(stage)
        for _ in range(12):
            watched, has_changed = set(), False
            for _ in range(random.randint(1, 3)):
                watched |= (keys := set(random.sample("abcdefgh", 2)))
                watcher.ask("WATCH " + " ".join(sorted(keys)))
                for key in random.sample("abcdefgh", random.randrange(2)):
                    other.ask(f"SET {key} 1")
                    other.ask(f"DEL {key}")
                    has_changed |= key in watched
            assert (watcher.ask("MULTI", "INCR n", "EXEC") is None) == has_changed
            stage.wait(random.choice([0, 0, 0.2, 3]))
            other.ask(*(f"INCR {key}x" for key in "abcdefgh"))
            stage.wait(random.choice([0, 0, 0, 1]))  # a history that nobody has asked for ends
