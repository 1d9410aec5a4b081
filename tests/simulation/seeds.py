"""Runs seeds of the simulator, and searches them for a situation.

Any change to the product changes what happens in a seed. So a test names the runs that it needs,
and takes the first of them that shows its situation.
"""

from collections.abc import Callable, Iterator
from itertools import islice

import pytest

from kvstore.proof.simulation.campaign import Task, run_task
from kvstore.proof.simulation.checkers import all_checkers
from kvstore.proof.simulation.clients import worker
from kvstore.proof.simulation.config import FaultProfile
from kvstore.proof.simulation.run import CheckerFactory, SimulationRun, run_seed
from kvstore.proof.simulation.runtime.trace import RunFailure, RunTrace, SeedReport

RUNS_MAX = 60
"""The bound of a search. Its situation should occur in a fifth of the runs, or more."""

Fits = Callable[[SimulationRun], bool]
"""Judges a run before it starts, by what was drawn for it."""


def any_run(_run: SimulationRun) -> bool:
    return True


def has_one_node(run: SimulationRun) -> bool:
    return run.config.nodes == 1


def has_three_nodes(run: SimulationRun) -> bool:
    return run.config.nodes == 3


def has_three_replicas(run: SimulationRun) -> bool:
    return run.config.nodes == run.config.any_settings.replicas == 3


def run_without_failure(task: Task) -> SeedReport:
    report = run_task(task)
    assert report.failure is None, f"{report.failure.invariant}: {report.failure.detail}"
    return report


def seeds_where(profile: FaultProfile, fits: Fits) -> Iterator[int]:
    """Yields the seeds whose run `fits`, without running them."""
    return (seed for seed in range(10_000) if fits(SimulationRun(seed, profile, RunTrace(), ())))


def reports(
    profile: FaultProfile, fits: Fits = any_run, checkers: CheckerFactory = all_checkers
) -> Iterator[SeedReport]:
    """Runs the seeds that fit, one by one."""
    for seed in islice(seeds_where(profile, fits), RUNS_MAX):
        yield run_seed(seed, profile, checkers)


def first_failure(
    profile: FaultProfile, fits: Fits = any_run, checkers: CheckerFactory = all_checkers
) -> RunFailure:
    for report in reports(profile, fits, checkers):
        if report.failure is not None:
            return report.failure
    raise AssertionError("nothing was found")


def check_runs_until_one_has(kind: str, fits: Fits, *, busy: bool) -> None:
    """Runs seeds with only this `kind` of fault until it occurs. No invariant may break."""
    for report in reports(FaultProfile(kind, (kind,), busy_share=float(busy)), fits):
        assert report.failure is None, f"seed {report.seed}: {report.failure.detail}"
        if kind in report.faults:
            return
    raise AssertionError("no run had the fault")


def only_workloads(patch: pytest.MonkeyPatch, *names: str) -> None:
    """Limits the workers to these workloads. "watch" needs another one beside it."""
    patch.setattr(worker, "WORKLOADS", {name: worker.WORKLOADS[name] for name in names})
    patch.setattr(worker, "_WORKLOADS_MAX", len(set(names) - {"watch"}))
    patch.setattr(worker, "_WATCH_SHARE", float("watch" in names))
