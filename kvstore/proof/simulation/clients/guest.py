"""Simulated clients that come and go, and run the workloads of `kvstore chaos`.

Each of a guest's processes has its own AsyncClient and sessions. Some are killed without warning.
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
from kvstore.proof.simulation.runtime.machine import Machine
from kvstore.proof.simulation.runtime.process_loop import ProcessLoop
from kvstore.proof.simulation.shape import Guests, Profile
from kvstore.proof.workloads import WORKLOADS, Workload
from kvstore.proof.workloads.mixed import Mixed
from kvstore.proof.workloads.mixed.crowds import Crowds
from kvstore.proof.workloads.session import Session
from kvstore.proof.workloads.transfers import AuditedTransfers
from kvstore.proof.workloads.watch import Watches

if TYPE_CHECKING:
    from kvstore.proof.simulation.cluster import Cluster

_FIRST_CLIENT: Final = 100
"""The first client number that guests use in the history."""
_WORKLOADS_MAX: Final = 4
"""The most workloads per seed, not counting watches."""
_WATCHED: Final = 0.5
"""Share of seeds with watches. Seeds in which nodes join and leave always have them."""
_STEPS_MAX: Final = 10
"""The most steps per session."""
_GIVE_UP: Final = 0.05
"""Share of steps that the caller cancels midway."""
_NEAR_CACHE_BYTES: Final = 1 << 20
"""Half of all processes have a near cache. It never evicts, as eviction is not deterministic."""
_VANISHES: Final = 0.25
"""Share of processes that are killed without warning."""


@dataclass(frozen=True, slots=True)
class Visits:
    """The settings shared by all guests (short-lived workload clients). Times are in seconds."""

    workloads: list[Workload]
    sessions: int
    """Sessions per process, which is the number of steps that it may run concurrently."""
    think_s_mean: float
    away_s_mean: float
    """The mean time between two processes of a guest."""
    numbers: count[int]
    """The source of client numbers for the history."""
    is_steady: bool = False
    """When set, guest clients are never killed and never cancel their steps."""


class Guest(Machine):
    """A client machine that runs workload operations in a series of short-lived processes."""

    def __init__(self, cluster: Cluster, number: int, journal: RunJournal, visits: Visits) -> None:
        super().__init__(cluster.kernel, f"g{number}")
        self._cluster = cluster
        self._journal = journal
        self._visits = visits
        self._random: Random = cluster.kernel.random(f"guest {number}")
        self.doing: Final[dict[int, str]] = {}
        """The workload of each step in progress, by client."""
        self.is_stopping = False
        """When set, the guest client starts no new work."""

    def start(self) -> None:
        """Starts a new process, unless the guest is running or stopping."""
        if self.is_stopping or self.loop is not None:
            return
        loop = self.new_process()
        loop.spawn(self._live(loop))
        if self._random.random() < _VANISHES and not self._visits.is_steady:
            self.kernel.after(self._random.uniform(0.0, 5.0), partial(self._leave, loop))

    async def _live(self, loop: ProcessLoop) -> None:
        """Runs several workload sessions on one new client, and then ends the process."""
        random = self._random
        open_client = partial(self.open_client, self._cluster, random)
        near_cache_bytes = random.choice((0, _NEAR_CACHE_BYTES))
        async with open_client(near_cache_bytes=near_cache_bytes) as client:
            sessions = [
                Session(number, client, self._journal, open_client, self._hang)
                for number in islice(self._visits.numbers, self._visits.sessions)
            ]
            await asyncio.gather(*(self._work(session) for session in sessions))
        self._leave(loop)

    def _leave(self, loop: ProcessLoop) -> None:
        """Kills the process in the middle of its work, and schedules the next one."""
        if self.loop is not loop:
            return
        self.note("leave")
        self.end_process()
        self._journal.abandon(self.doing.keys())
        self.doing.clear()
        self.kernel.after(self._random.expovariate(1 / self._visits.away_s_mean), self.start)

    async def _hang(self, seconds: float) -> None:
        loop = self.loop
        if loop is not None:
            loop.pause()
            self.kernel.after(seconds, loop.resume)
            await asyncio.sleep(0)

    async def _work(self, session: Session) -> None:
        """Runs a few steps of random workloads, and cancels some of them midway."""
        random, visits = self._random, self._visits
        for _ in range(random.randint(1, _STEPS_MAX)):
            await asyncio.sleep(random.expovariate(1 / visits.think_s_mean))
            if self.is_stopping:
                return
            workload = random.choice(visits.workloads)
            gives_up = random.random() < _GIVE_UP and not visits.is_steady
            timeout_s = random.expovariate(1 / 0.005) if gives_up else None
            self.doing[session.number] = workload.name
            with contextlib.suppress(KVStoreError, TimeoutError):
                async with asyncio.timeout(timeout_s):
                    await workload.step(session, random)
            del self.doing[session.number]


def draw_guests(
    cluster: Cluster, journal: RunJournal, profile: Profile
) -> tuple[list[Guest], list[Workload]]:
    """Chooses the short-lived clients (guests) of a run, and the workloads that they run."""
    random = cluster.kernel.random("guests")
    if profile.guests is Guests.MIXED:
        guests, sessions = random.choice(((2, 2), (3, 1), (4, 1)))
        workloads: list[Workload] = [Mixed(b"")]
        if profile.snapshots:
            always = (Feature.SNAPSHOT, Feature.CLUSTER_BACKUP)
            workloads = [Mixed(b"", always), AuditedTransfers(b"")]
        visits = Visits(workloads, sessions, 0.35, 0.1, count(_FIRST_CLIENT))
    elif profile.guests is Guests.CROWDS:
        guests = 1
        visits = Visits([Crowds(b"")], 1, 1.5, 0.1, count(_FIRST_CLIENT), is_steady=True)
    else:
        guests, visits = _draw_visits(cluster, random)
    every = [Guest(cluster, number, journal, visits) for number in range(1, guests + 1)]
    return every, visits.workloads


def _draw_visits(cluster: Cluster, random: Random) -> tuple[int, Visits]:
    """Draws the number of guests and their settings.

    A seed runs a few workloads often, rather than all of them once.
    """
    guests, sessions = random.randint(1, 4), random.randint(1, 3)
    others = [name for name in WORKLOADS if name not in (Watches.name, Mixed.name)]
    names = random.sample(others, random.randint(1, _WORKLOADS_MAX))
    if cluster.shape.is_elastic or cluster.kernel.random("watches").random() < _WATCHED:
        names.append(Watches.name)
    return guests, Visits(
        workloads=[WORKLOADS[name](b"") for name in names],
        sessions=sessions,
        think_s_mean=guests * sessions / random.choice((2, 4, 8)),
        away_s_mean=random.choice((0.1, 1.0, 4.0)),
        numbers=count(_FIRST_CLIENT),
    )
