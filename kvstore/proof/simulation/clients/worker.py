"""Workers: simulated clients that come and go, and run the workloads of `kvstore chaos`.

Each of a worker's processes has its own AsyncClient and sessions. Some are killed without warning.
"""

from __future__ import annotations

import asyncio
import contextlib
from dataclasses import dataclass
from functools import partial
from itertools import count, islice
from random import Random
from typing import TYPE_CHECKING, Final

from kvstore.errors import KVStoreError
from kvstore.proof.judge.call import Feature
from kvstore.proof.simulation.clients.journal import RunJournal
from kvstore.proof.simulation.config import FaultProfile, WorkerWorkloads
from kvstore.proof.simulation.runtime.machine import SimulatedMachine
from kvstore.proof.simulation.runtime.process_loop import ProcessLoop
from kvstore.proof.workloads import WORKLOADS, Workload
from kvstore.proof.workloads.coordination import CoordinationWorkload
from kvstore.proof.workloads.mixed import MixedWorkload
from kvstore.proof.workloads.mixed.contention import ContentionWorkload
from kvstore.proof.workloads.session import WorkloadSession
from kvstore.proof.workloads.transfers import AuditedTransferWorkload
from kvstore.proof.workloads.watch import WatchWorkload

if TYPE_CHECKING:
    from kvstore.proof.simulation.cluster import SimulatedCluster

_FIRST_CLIENT: Final = 100
"""The first client number that workers use in the history."""
_WORKLOADS_MAX: Final = 4
"""The most workloads per seed, not counting watches."""
_WATCH_SHARE: Final = 0.5
"""Share of seeds with watches. Seeds in which nodes join and leave always have them."""
_ELECTION_S_MAX: Final = 5.0
"""Short enough for an election to end within the liveness phase, even without a majority."""
_STEPS_MAX: Final = 10
"""The most steps per session."""
_CANCEL_SHARE: Final = 0.05
"""Share of steps that the caller cancels midway."""
_NEAR_CACHE_BYTES: Final = 1 << 20
"""Half of all processes have a near cache. It never evicts, as eviction is not deterministic."""
_KILL_SHARE: Final = 0.25
"""Share of processes that are killed without warning."""


@dataclass(frozen=True, slots=True)
class WorkerSettings:
    """The settings shared by all workers (short-lived workload clients). Times are in seconds."""

    workloads: list[Workload]
    sessions: int
    """Sessions per process, which is the number of steps that it may run concurrently."""
    think_s_mean: float
    downtime_s_mean: float
    """The mean time between two processes of a worker."""
    client_numbers: count[int]
    """The source of client numbers for the history."""
    is_steady: bool = False
    """When set, worker clients are never killed and never cancel their steps."""


class WorkerClient(SimulatedMachine):
    """A client machine that runs workload operations in a series of short-lived processes."""

    def __init__(
        self, cluster: SimulatedCluster, number: int, journal: RunJournal, settings: WorkerSettings
    ) -> None:
        super().__init__(cluster.kernel, f"g{number}")
        self._cluster = cluster
        self._journal = journal
        self._settings = settings
        self._random: Random = cluster.kernel.random(f"guest {number}")
        self.running_steps: Final[dict[int, str]] = {}
        """The workload of each step in progress, by client."""
        self.is_stopping = False
        """When set, the worker client starts no new work."""
        self.slowdown = 1
        """The factor by which the pauses between steps are longer than the settings say."""

    def start(self) -> None:
        """Starts a new process, unless the worker is running or stopping."""
        if self.is_stopping or self.loop is not None:
            return
        loop = self.new_process()
        loop.spawn(self._run_process(loop))
        if self._random.random() < _KILL_SHARE and not self._settings.is_steady:
            self.kernel.schedule_after(
                self._random.uniform(0.0, 5.0), partial(self._exit_process, loop)
            )

    async def _run_process(self, loop: ProcessLoop) -> None:
        """Runs several workload sessions on one new client, and then ends the process."""
        random = self._random
        open_client = partial(self.open_client, self._cluster, random)
        near_cache_bytes = random.choice((0, _NEAR_CACHE_BYTES))
        async with open_client(near_cache_bytes=near_cache_bytes) as client:
            sessions = [
                WorkloadSession(number, client, self._journal, open_client, self._pause_process)
                for number in islice(self._settings.client_numbers, self._settings.sessions)
            ]
            await asyncio.gather(*(self._run_session(session) for session in sessions))
        self._exit_process(loop)

    def _exit_process(self, loop: ProcessLoop) -> None:
        """Kills the process in the middle of its work, and schedules the next one."""
        if self.loop is not loop:
            return
        self.record("leave")
        self.end_process()
        self._journal.abandon(self.running_steps.keys())
        self.running_steps.clear()
        self.kernel.schedule_after(
            self._random.expovariate(1 / self._settings.downtime_s_mean), self.start
        )

    async def _pause_process(self, seconds: float) -> None:
        loop = self.loop
        if loop is not None:
            loop.pause()
            self.kernel.schedule_after(seconds, loop.resume)
            await asyncio.sleep(0)

    async def _think(self, seconds: float) -> None:
        """Sleeps for `seconds` times the slowdown, which may end meanwhile."""
        slept = 0
        while slept < self.slowdown:
            await asyncio.sleep(seconds)
            slept += 1

    async def _run_session(self, session: WorkloadSession) -> None:
        """Runs a few steps of random workloads, and cancels some of them midway."""
        random, settings = self._random, self._settings
        for _ in range(random.randint(1, _STEPS_MAX)):
            await self._think(random.expovariate(1 / settings.think_s_mean))
            if self.is_stopping:
                return
            workload = random.choice(settings.workloads)
            cancels = random.random() < _CANCEL_SHARE and not settings.is_steady
            timeout_s = random.expovariate(1 / 0.005) if cancels else None
            self.running_steps[session.number] = workload.name
            with contextlib.suppress(KVStoreError, TimeoutError):
                async with asyncio.timeout(timeout_s):
                    await workload.step(session, random)
            del self.running_steps[session.number]


def draw_workers(
    cluster: SimulatedCluster, journal: RunJournal, profile: FaultProfile
) -> tuple[list[WorkerClient], list[Workload]]:
    """Chooses the short-lived clients (workers) of a run, and the workloads that they run."""
    random = cluster.kernel.random("guests")  # renaming a random stream would change all seeds
    if profile.workers is WorkerWorkloads.MIXED:
        workers, sessions = random.choice(((2, 2), (3, 1), (4, 1)))
        workloads: list[Workload] = [MixedWorkload(b"")]
        if profile.snapshots:
            always = (Feature.SNAPSHOT, Feature.CLUSTER_BACKUP)
            workloads = [MixedWorkload(b"", always), AuditedTransferWorkload(b"")]
        settings = WorkerSettings(workloads, sessions, 0.35, 0.1, count(_FIRST_CLIENT))
    elif profile.workers is WorkerWorkloads.CONTENTION:
        workers = 1
        settings = WorkerSettings(
            [ContentionWorkload(b"")], 1, 1.5, 0.1, count(_FIRST_CLIENT), is_steady=True
        )
    elif profile.workers is WorkerWorkloads.COORDINATION:
        workers = 2
        elections = CoordinationWorkload(b"", _ELECTION_S_MAX)
        settings = WorkerSettings([elections], 4, 0.3, 0.1, count(_FIRST_CLIENT))
    else:
        workers, settings = _draw_worker_settings(cluster, random)
    every = [WorkerClient(cluster, number, journal, settings) for number in range(1, workers + 1)]
    return every, settings.workloads


def _draw_worker_settings(cluster: SimulatedCluster, random: Random) -> tuple[int, WorkerSettings]:
    """Draws the number of workers (clients that run workloads) and their settings.

    Each seed picks only a few workloads, so that each of them runs many times instead of
    once.
    """
    workers, sessions = random.randint(1, 4), random.randint(1, 3)
    special = WatchWorkload.name, MixedWorkload.name, CoordinationWorkload.name
    others = [name for name in WORKLOADS if name not in special]
    names = random.sample(others, random.randint(1, _WORKLOADS_MAX))
    if cluster.config.is_elastic or cluster.kernel.random("watches").random() < _WATCH_SHARE:
        names.append(WatchWorkload.name)
    return workers, WorkerSettings(
        workloads=[WORKLOADS[name](b"") for name in names],
        sessions=sessions,
        think_s_mean=workers * sessions / random.choice((2, 4, 8)),
        downtime_s_mean=random.choice((0.1, 1.0, 4.0)),
        client_numbers=count(_FIRST_CLIENT),
    )
