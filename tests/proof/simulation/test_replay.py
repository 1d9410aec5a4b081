"""The simulator itself: a seed is deterministic across processes, and a run leaks nothing."""

import json
import subprocess
import sys
import weakref
from pathlib import Path
from subprocess import PIPE

import pytest

from kvstore.proof.simulation.campaign import Task, run_task, run_traced
from kvstore.proof.simulation.faults import PROFILES
from kvstore.proof.simulation.faults.context import FAULT_KINDS
from kvstore.proof.simulation.run import SimulationRun, run_seed
from tests.simulation.seeds import seeds_where
from tools.same_traces import HASH_SEEDS, compare, start


def test_the_objects_of_a_run_are_freed_after_the_next_run() -> None:
    """In compiled code, they may stay referenced until the next run has started."""

    class Remains:
        def __init__(self) -> None:
            self.cycle = self

    held: list[Remains] = []
    made: list[weakref.ref[Remains]] = []

    def no_checkers() -> list[object]:
        held[:] = [Remains()]
        made.append(weakref.ref(held[0]))
        return []

    for _ in range(2):
        run_seed(0, PROFILES["calm"], no_checkers)
    assert [each() for each in made] == [None, held[0]]


def test_a_seed_gives_the_same_trace_under_a_different_python_hash_seed() -> None:
    def has_users_transactions_and_watches(run: SimulationRun) -> bool:
        workloads = {each.name for each in run._workloads}
        config = run.config
        is_cheap = config.nodes <= 3 and not config.is_elastic and not config.load.is_open_loop
        return is_cheap and config.has_auth and workloads >= {"transfers", "watch"}

    seed = next(seeds_where(PROFILES["everything"], has_users_transactions_and_watches))
    seeds = range(seed, seed + 1)
    children = [start(sys.executable, each, "everything", seeds) for each in HASH_SEEDS]
    outputs = [child.communicate()[0] for child in children]
    assert [child.returncode for child in children] == [0, 0]
    assert outputs[0]
    assert outputs[0] == outputs[1]


@pytest.mark.parametrize(
    ("other", "expected"),
    [("a 1", 0), ("b 1", 1), ("a 2", 1), ("", 1)],
)
def test_the_trace_comparison_fails_for_runs_that_differ_or_end_early(
    other: str, expected: int
) -> None:
    children = [
        subprocess.Popen((sys.executable, "-c", f"print({each!r})"), stdout=PIPE, text=True)
        for each in ("a 1", other)
    ]
    assert compare(children, range(1)) == expected
    for child in children:
        child.communicate()


def test_a_trace_file_has_all_events_and_does_not_change_the_run(tmp_path: Path) -> None:
    task = Task(0, "network")
    path = tmp_path / "events.jsonl"
    traced = run_traced(task, path)
    assert traced.hash == run_task(task).hash
    with path.open() as file:
        events = [json.loads(line) for line in file]
    counted = [event for event in events if event["event"] in ("send", "round", "return")]
    assert traced.events >= len(counted) > 100
    times = [event["time_s"] for event in events]
    assert times == sorted(times)


def test_profiles_use_every_fault_kind_and_no_unknown_one() -> None:
    used = {kind for each in PROFILES.values() for kind in (*each.fault_kinds, *each.elastic_kinds)}
    assert used == set(FAULT_KINDS)
    faults = {
        name
        for name, kind in FAULT_KINDS.items()
        if kind.profiles not in (("moves",), ("elastic",), ("settings",), ("clones",))
    }
    assert set(PROFILES["everything"].fault_kinds) == faults
