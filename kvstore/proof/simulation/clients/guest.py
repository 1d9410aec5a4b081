"""A simulated client that comes and goes, and runs the workloads of `kvstore chaos`.

Each life has a client library and sessions of its own. Some lives end without warning.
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
from kvstore.proof.simulation.clients.journal import RunJournal
from kvstore.proof.simulation.runtime.machine import Machine
from kvstore.proof.simulation.runtime.process_loop import ProcessLoop
from kvstore.proof.simulation.shape import Guests
from kvstore.proof.workloads import WORKLOADS, Workload
from kvstore.proof.workloads.mixed import Mixed
from kvstore.proof.workloads.mixed.crowds import Crowds
from kvstore.proof.workloads.session import Session
from kvstore.proof.workloads.watch import Watches

if TYPE_CHECKING:
    from kvstore.proof.simulation.cluster import Cluster

_FIRST_CLIENT: Final = 100
"""Guests are clients of the history from here on."""
_WORKLOADS_MAX: Final = 4
"""Of a seed, beside watches."""
_WATCHED: Final = 0.5
"""Share of seeds with watches. All have them whose nodes come and go."""
_STEPS_MAX: Final = 10
"""Of one session."""
_GIVE_UP: Final = 0.05
"""Share of steps whose caller is cancelled in the middle."""
_NEAR_CACHE_BYTES: Final = 1 << 20
"""Of each second life. Nothing is ever evicted: that would not follow from the seed."""
_VANISHES: Final = 0.25
"""Share of lives that end without warning."""


@dataclass(frozen=True, slots=True)
class Visits:
    """Settings of all guests; times in seconds."""

    workloads: list[Workload]
    sessions: int
    """Of each life: steps that it may have under way at once."""
    think_s_mean: float
    away_s_mean: float
    """Between two lives."""
    numbers: count[int]
    """Of clients in the history."""
    is_steady: bool = False
    """Guests neither vanish nor cancel their steps."""


class Guest(Machine):
    """See the module."""

    def __init__(self, cluster: Cluster, number: int, journal: RunJournal, visits: Visits) -> None:
        super().__init__(cluster.kernel, f"g{number}")
        self._cluster = cluster
        self._journal = journal
        self._visits = visits
        self._random: Random = cluster.kernel.random(f"guest {number}")
        self.doing: Final[dict[int, str]] = {}
        """The workloads of the steps that are under way, by client."""
        self.is_stopping = False
        """It begins nothing new."""

    def start(self) -> None:
        """Begins a life, in a new process."""
        if self.is_stopping or self.loop is not None:
            return
        loop = self.new_process()
        loop.spawn(self._live(loop))
        if self._random.random() < _VANISHES and not self._visits.is_steady:
            self.kernel.after(self._random.uniform(0.0, 5.0), partial(self._leave, loop))

    async def _live(self, loop: ProcessLoop) -> None:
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
        """The process ends, in the middle of whatever it does; another one comes later."""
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
    cluster: Cluster, journal: RunJournal, kind: Guests
) -> tuple[list[Guest], list[Workload]]:
    """The guests of a seed, and their workloads."""
    random = cluster.kernel.random("guests")
    if kind is Guests.MIXED:
        guests, sessions = random.choice(((2, 2), (3, 1), (4, 1)))
        visits = Visits([Mixed(b"")], sessions, 0.35, 0.1, count(_FIRST_CLIENT))
    elif kind is Guests.CROWDS:
        guests = 1
        visits = Visits([Crowds(b"")], 1, 1.5, 0.1, count(_FIRST_CLIENT), is_steady=True)
    else:
        guests, visits = _draw_visits(cluster, random)
    every = [Guest(cluster, number, journal, visits) for number in range(1, guests + 1)]
    return every, visits.workloads


def _draw_visits(cluster: Cluster, random: Random) -> tuple[int, Visits]:
    """How many guests come, and what they do: some workloads often rather than all of them once."""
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
