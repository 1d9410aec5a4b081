"""A client that still takes a hung node for a leader waits for that node only once, and briefly."""

import pytest

from kvstore import Put, Stale
from kvstore.client.transport.map_refresh import MapRefresher
from kvstore.proof.simulation import cluster
from kvstore.server.storage.state.sessions import SESSIONS_MAX
from tests.simulation.clusters import PARTITIONS
from tests.simulation.stage import a_stage, key_in

KEYS = [key_in(each) for each in range(PARTITIONS)]


async def listed(items):
    return [each async for each in items]


async def entered(manager):
    async with manager:
        pass


async def copy_in_turn(txn):
    for key in KEYS:
        txn.put(f"{{{key}}}copy", await txn.get(key))


async def read_a_snapshot(kv):
    async with kv.snapshot() as snapshot:
        await snapshot.get_many(KEYS)


async def ask_each_replica(kv, consistency):
    for _ in range(3):
        await kv.get(KEYS[0], consistency=consistency)


CALLS = {
    "get": lambda kv: kv.get(KEYS[0]),
    "session get": lambda kv: ask_each_replica(kv, "session"),
    "stale get": lambda kv: ask_each_replica(kv, Stale(60)),
    "get_many": lambda kv: kv.get_many(KEYS),
    "scan": lambda kv: listed(kv.scan(prefix="key/")),
    "session scan": lambda kv: listed(kv.scan(prefix="key/", consistency="session")),
    "consistent scan": lambda kv: listed(kv.scan(prefix="key/", consistent=True)),
    "count": lambda kv: kv.count(prefix="key/"),
    "put": lambda kv: kv.put(KEYS[0], "1"),
    "large put": lambda kv: kv.put(f"{{{KEYS[0]}}}large", bytes(100_000)),
    "put_many": lambda kv: kv.put_many(dict.fromkeys(KEYS, "1")),
    "delete_range": lambda kv: kv.delete_range(prefix="none/"),
    "update": lambda kv: kv.update(KEYS[0], lambda _old: b"1"),
    "transaction": lambda kv: kv.transaction(then=[Put(key, "1") for key in KEYS]),
    "run": lambda kv: kv.run(copy_in_turn),
    "lock": lambda kv: entered(kv.lock(f"{{{KEYS[0]}}}lock", timeout_s=1)),
    "snapshot": read_a_snapshot,
    "watch": lambda kv: entered(kv.watch(prefix="key/")),
    "live": lambda kv: entered(kv.live(prefix="key/")),
    "wait_for": lambda kv: kv.wait_for(KEYS[0], timeout_s=1),
    "locate": lambda kv: kv.locate(KEYS[0]),
}


@pytest.mark.parametrize("is_connected", [True, False], ids=["connected", "not yet connected"])
@pytest.mark.parametrize("nodes", [3, 7])
def test_each_kind_of_call_succeeds_with_a_timeout_of_one_second(monkeypatch, nodes, is_connected):
    monkeypatch.setattr(MapRefresher, "request_when_idle", lambda *_arguments: None)
    monkeypatch.setattr(cluster, "_SESSIONS_MAX", [SESSIONS_MAX])
    with a_stage(nodes=nodes) as stage:
        hung, other = stage.leader(0), stage.program()
        for partition in range(PARTITIONS):
            if hung.replica_id in other.run(other.kv.cluster_map()).partitions[partition].replicas:
                stage.transfer(partition, hung)
        other.run(other.kv.put_many(dict.fromkeys(KEYS, "1")))
        programs = {name: stage.program(timeout_s=1) for name in CALLS}
        for program in programs.values():
            for key in KEYS:
                program.run(program.kv.get(key) if is_connected else program.kv.locate(key))
        hung.pause()
        other.run(other.kv.put_many(dict.fromkeys(KEYS, "1"), timeout_s=30))
        stage.wait(1)
        failures = []
        for name, program in programs.items():
            call = program.start(CALLS[name](program.kv))
            stage.until(call.done)
            if call.exception():
                failures.append(f"{name}: {call.exception()!r}")
        assert not failures, "\n".join(failures)
