"""A new cluster has all features once a majority runs, and founders of two releases are safe.

The simulator fails a run in which a node of the previous release is sent an entry that it could not
read, or has a map of a later level.
"""

import gc
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import combinations

import pytest

from kvstore.cluster.ids import META_GROUP
from kvstore.cluster.levels import BASE_LEVEL, LEVEL, RELEASE
from kvstore.proof.simulation.node import SimulatedNode
from kvstore.proof.simulation.runtime.kernel import Kernel
from kvstore.proof.simulation.runtime.process_loop import unraisable_errors_ignored
from kvstore.proof.simulation.runtime.trace import RunTrace
from kvstore.server.node.local_member import first_logged_map
from tests.simulation.clusters import PARTITIONS, a_cluster
from tests.simulation.stage import Program, Stage, key_in

KEYS = [key_in(partition) for partition in range(PARTITIONS)]


@contextmanager
def unfounded(seed: int, nodes: int, old: Sequence[str] = ()) -> Iterator[Stage]:
    stage = Stage(a_cluster(Kernel(seed, RunTrace()), None, nodes, replicas=nodes))
    for name in old:
        stage.cluster.machines[name].level = BASE_LEVEL
    try:
        yield stage
    finally:
        with unraisable_errors_ignored():
            stage.cluster.kernel.shut_down()
            gc.collect()


def level_of(node: SimulatedNode) -> int | None:
    return node.host.meta.map.level if node.is_up and node.host.meta.map else None


def write_under_a_lock(program: Program) -> bool:
    """Returns whether the lock's fence was exact."""

    async def work() -> bool:
        async with program.kv.lock("job") as lock:
            for key in KEYS:
                await program.kv.put(key, "done", fence=lock.fence)
            return lock.fence.is_exact

    return program.run(work())


def upgrade_and_await_all(stage: Stage, old: Sequence[str]) -> None:
    machines = stage.cluster.machines
    for name in old:
        machines[name].kill()
        machines[name].level = LEVEL
        machines[name].start()
    stage.until(lambda: {level_of(node) for node in machines.values()} == {LEVEL})
    assert write_under_a_lock(stage.program(timeout_s=30))


@pytest.mark.parametrize("late", ["n1", "n2", "n3", "n1 n5"])
def test_a_majority_founds_a_cluster_with_all_features_and_refuses_older_latecomers(late):
    old = late.split()
    with unfounded(1, 2 * len(old) + 1, old) as stage:
        machines = stage.cluster.machines
        for name in sorted(machines.keys() - old):
            machines[name].start()
        program = stage.program(timeout_s=30)
        assert write_under_a_lock(program)
        for name in old:
            machines[name].start()
        stage.wait(1.5)
        assert write_under_a_lock(program)
        warnings = [
            each for node in program.run(program.kv.status()).nodes for each in node.warnings
        ]
        for name in old:
            assert all(each.log.last_index() == 0 for each in machines[name].host.replicas.values())
            assert any(name in each and f"upgrade it to {RELEASE}" in each for each in warnings)
        upgrade_and_await_all(stage, old)


def test_a_founder_that_is_known_to_be_older_keeps_the_level_down():
    with unfounded(1, 3, ["n3"]) as stage:
        machines = stage.cluster.machines
        machines["n1"].start()
        machines["n3"].start()
        stage.until(lambda: level_of(machines["n1"]))
        machines["n3"].kill()
        machines["n2"].start()
        assert not write_under_a_lock(stage.program(timeout_s=30))
        stage.wait(3)
        assert level_of(machines["n2"]) == BASE_LEVEL
        upgrade_and_await_all(stage, ["n3"])


def test_an_older_founder_does_not_help_to_commit_a_first_map_that_is_too_new_for_it():
    with unfounded(1, 3, ["n3"]) as stage:
        n1, n2, n3 = stage.cluster.machines.values()
        n1.start()
        n2.start()
        stage.until(lambda: n1.is_up and first_logged_map(n1.host.replicas[META_GROUP].log))
        n2.kill()
        n3.start()
        stage.wait(3)
        assert (level_of(n1), level_of(n3)) == (None, None)
        n2.start()
        write_under_a_lock(stage.program(timeout_s=30))
        upgrade_and_await_all(stage, ["n3"])


@pytest.mark.parametrize("seed", range(48))
def test_founders_of_both_releases_may_start_at_any_moment(seed):
    choices = [old for count in (1, 1, 1, 2) for old in combinations(("n1", "n2", "n3"), count)]
    old = choices[seed % len(choices)]
    with unfounded(seed, 3, old) as stage:
        machines, kernel = stage.cluster.machines, stage.cluster.kernel
        random = kernel.random("starts")
        for name, node in machines.items():
            kernel.schedule_after(random.uniform(0, 0.4 if name in old else 0.1), node.start)
        is_exact = write_under_a_lock(stage.program(timeout_s=30))
        stage.wait(1)
        (level,) = {level_of(node) for node in machines.values()} - {None}
        assert is_exact == (level == LEVEL)
        assert {level_of(machines[name]) for name in old} == {None if is_exact else BASE_LEVEL}
        upgrade_and_await_all(stage, old)


def test_a_founder_that_gets_its_first_map_in_a_snapshot_keeps_running():
    """With one partition and fewer voters than founders, that map cannot tell their number."""
    stage = Stage(a_cluster(Kernel(1, RunTrace()), None, 4, partitions=1))
    *early, late = stage.cluster.machines.values()
    try:
        for node in early:
            node.start()
        stage.wait(6.0)
        program, log = stage.program(), early[0].host.replicas[META_GROUP].log
        for limit in range(2 << 20, (2 << 20) + 200):
            program.run(program.kv.configure(value_bytes_max=limit))
            program.run(program.kv.put("key", bytes(20_000)))
            if all(each.host.replicas[META_GROUP].log.first_index() > 1 for each in early):
                break
        assert (first_logged_map(log), len(early[0].host.meta.map.voters)) == (None, 3)
        late.start()
        stage.wait(6.0)
        assert level_of(late) == LEVEL
    finally:
        with unraisable_errors_ignored():
            stage.cluster.kernel.shut_down()
            gc.collect()
