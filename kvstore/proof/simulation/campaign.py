"""Runs many seeds in several processes and sums up their reports."""

import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from multiprocessing import get_context, resource_tracker
from multiprocessing.pool import Pool
from pathlib import Path
from typing import TextIO

from kvstore.proof.simulation.checkers import all_checkers
from kvstore.proof.simulation.faults import profile_named
from kvstore.proof.simulation.recovery.run import run_recovery
from kvstore.proof.simulation.run import run_seed
from kvstore.proof.simulation.runtime.trace import SeedReport
from kvstore.system.signals import ctrl_c_deferred


@dataclass(slots=True)
class CampaignTotals:
    """The running totals of a campaign, which is a run of many seeds. Times are in seconds."""

    seeds: int = 0
    virtual_s: float = 0.0
    events: int = 0
    operations: dict[str, int] = field(default_factory=dict)
    faults: dict[str, int] = field(default_factory=dict)
    meetings: dict[str, int] = field(default_factory=dict)
    """How often concurrent calls used each pair of features on one key."""
    undecided: int = 0
    """Keys whose histories the judge could not decide within its bounds."""
    hashes: list[str] = field(default_factory=list)
    """The trace hashes, in the order in which the reports arrived."""
    failures: list[SeedReport] = field(default_factory=list)
    started_s: float = field(default_factory=time.monotonic)

    def add(self, report: SeedReport) -> None:
        """Adds the report of one seed."""
        self.seeds += 1
        self.virtual_s += report.virtual_s
        self.events += report.events
        self.undecided += report.undecided
        self.hashes.append(report.hash)
        for counts, more in (
            (self.operations, report.operations),
            (self.faults, report.faults),
            (self.meetings, report.meetings),
        ):
            for name, count in more.items():
                counts[name] = counts.get(name, 0) + count
        if report.failure is not None:
            self.failures.append(report)

    @property
    def elapsed_s(self) -> float:
        """The real time that has elapsed so far."""
        return max(1e-9, time.monotonic() - self.started_s)

    @property
    def seeds_per_hour(self) -> float:
        """The throughput of all processes together."""
        return self.seeds * 3600 / self.elapsed_s

    @property
    def speedup(self) -> float:
        """Virtual seconds per real second, for all processes together."""
        return self.virtual_s / self.elapsed_s


@dataclass(frozen=True, slots=True)
class Task:
    """One simulation to run: a seed, and the name of a fault profile."""

    seed: int
    profile: str


def run_task(task: Task, trace_file: TextIO | None = None) -> SeedReport:
    """Simulates one seed with all invariant checkers, and returns its report."""
    profile = profile_named(task.profile)
    if profile.is_disaster:
        return run_recovery(task.seed, profile, trace_file)
    return run_seed(task.seed, profile, all_checkers, trace_file)


def run_traced(task: Task, path: Path) -> SeedReport:
    """Runs one seed under all checkers, and writes its events to `path` as JSON lines."""
    with path.open("w", encoding="utf-8") as file:
        return run_task(task, file)


def run_all(tasks: Sequence[Task], jobs: int) -> Iterator[SeedReport]:
    """Runs `tasks` in `jobs` processes, and yields their reports as they finish.

    A single job runs in this process, in order.
    """
    if jobs == 1 or len(tasks) == 1:
        yield from map(run_task, tasks)
        return
    with _start_processes(jobs) as pool:
        yield from pool.imap_unordered(run_task, tasks)


def _start_processes(jobs: int) -> Pool:
    """Spawns the worker processes. They are not forked, as gRPC's state does not survive a fork.

    Ctrl-C goes to all processes of a terminal. The workers inherit a mask that blocks it, so only
    this process receives it, and terminates them.
    """
    # Start multiprocessing's resource tracker first: starting it would unblock Ctrl-C again.
    resource_tracker.ensure_running()
    with ctrl_c_deferred():
        return get_context("spawn").Pool(jobs)


def run_campaign(
    tasks: Sequence[Task], jobs: int, totals: CampaignTotals, progress: Callable[[], None]
) -> None:
    """Runs `tasks` until the first failure, and calls `progress` after each.

    Results are added to `totals` as they arrive, so they survive an interruption.
    """
    for report in run_all(tasks, jobs):
        totals.add(report)
        progress()
        if report.failure is not None:
            break
