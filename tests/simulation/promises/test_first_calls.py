"""After the faults, a new client's first call of each kind succeeds at its first attempt.

The judge must accept any conflict and any timeout, so it cannot see what a fault has left behind.
"""

from contextlib import ExitStack

import pytest

from kvstore import Compare, Get, Put
from kvstore.client.txn.commit import two_phase
from kvstore.proof.judge.call import Feature
from kvstore.proof.simulation import run as simulation
from kvstore.proof.simulation.clients import worker
from kvstore.proof.simulation.faults import PROFILES
from kvstore.proof.workloads.mixed import MixedWorkload
from kvstore.proof.workloads.mixed.state import MixedState
from kvstore.server.control import intent_resolver
from tests.simulation import seeds
from tests.simulation.stage import Stage

pytestmark = pytest.mark.timeout(900)

SHARED = MixedState(b"mixed/")
KEYS = SHARED.keys
SETTLE_S = 12.0
"""Longer than the workload's TTLs, and than the locks of a dead client."""


async def write_blindly(kv):
    async with kv.begin() as txn:
        for key in KEYS:
            txn.put(key, "1")


async def read_and_write(kv):
    async with kv.begin() as txn:
        for key, value in (await txn.get_many(KEYS)).items():
            txn.put(key, value + b"0")


async def read_range(kv):
    async with kv.begin() as txn:
        assert await txn.count(prefix=SHARED.prefix) == len(KEYS)


async def compare(kv):
    assert await kv.transaction(
        [Compare.exists(x) for x in KEYS], [Put(KEYS[0], "1"), Get(KEYS[-1])]
    )


async def lock(kv):
    held = kv.lock(SHARED.lock)
    assert await held.acquire(blocking=False)
    await kv.put_many(dict.fromkeys(KEYS, "1"), fence=held.fence)
    await held.release()


async def read(kv):
    assert len(await kv.get_many(KEYS)) == await kv.count(prefix=SHARED.prefix) == len(KEYS)


async def read_snapshot(kv):
    async with kv.snapshot() as then:
        assert await then.count(prefix=SHARED.prefix) == len(KEYS)


async def follow(kv):
    async with kv.live(prefix=SHARED.prefix) as live:
        assert len(live) == len(KEYS)


async def delete(kv):
    assert await kv.delete_range(prefix=SHARED.prefix) == len(KEYS)


FIRST_CALLS = (
    write_blindly,
    read_and_write,
    read_range,
    compare,
    lock,
    read,
    read_snapshot,
    follow,
    delete,
)


def add_first_calls(monkeypatch):
    """Ends each run whose nodes are all healthy with the first calls. Returns those runs' stages.

    Until then, nodes abort many transactions, and soon forget those aborts.
    """
    stages, healthy = [], []
    run, check_liveness = simulation.SimulationRun.run, simulation.SimulationRun._check_liveness

    def note_healthy(self, names):
        healthy[:] = names
        check_liveness(self, names)

    def run_and_call(self):
        with monkeypatch.context() as patch:
            patch.setattr(two_phase, "TIMEOUT_MS_MAX", 1)
            patch.setattr(intent_resolver, "ABANDONED_AFTER_MS", 1)
            run(self)
        if len(healthy) == len(self.cluster.machines):
            stages.append(stage := Stage(self.cluster))
            stage.wait(SETTLE_S)
            for call in FIRST_CALLS:
                program = stage.program(timeout_s=30)
                program.run(call(program.kv))
                program.run(program.kv.aclose())
                stage.wait(1)

    always = (Feature.CROSS_PARTITION, Feature.RANGE_TRANSACTION)
    monkeypatch.setattr(worker, "MixedWorkload", lambda prefix: MixedWorkload(prefix, always))
    monkeypatch.setattr(intent_resolver, "ABORTS_KEPT_MS", 1000)
    monkeypatch.setattr(simulation, "_lower_limits", lambda *_: ExitStack())
    monkeypatch.setattr(simulation.SimulationRun, "_check_liveness", note_healthy)
    monkeypatch.setattr(simulation.SimulationRun, "run", run_and_call)
    return stages


@pytest.mark.parametrize("nodes", [3, 4])
def test_a_new_client_succeeds_at_once_after_the_faults(nodes, monkeypatch):
    def fits(run):
        return run.config.nodes == nodes and run.config.any_settings.partitions > 2

    stages = add_first_calls(monkeypatch)
    for report in seeds.reports(PROFILES["mixed"], fits, tuple):
        assert report.failure is None, f"seed {report.seed}: {report.failure.detail}"
        if stages:
            return
    pytest.fail("no run has ended with all nodes healthy")
