"""The state of a run, and its steps: some work, and then a jump of the clocks."""

import asyncio
import itertools
import time
from dataclasses import dataclass

from tests.year.census import Logs
from tests.year.clock import Clock
from tests.year.deployment import SEGMENT_BYTES, TIMEOUT_S, Deployment, wait_until
from tests.year.jobs import JOBS, a_user_comes_and_goes
from tests.year.residents import Residents


@dataclass(frozen=True)
class Plan:
    """The size of a run."""

    steps_per_third: int
    rounds_per_step: int
    """A round runs each job once."""
    growth_min: int
    """The census takes a smaller rise in a third for chance."""
    keep_days: int
    joins: int
    """In this many thirds, a node joins and leaves."""
    outage_jumps: int
    """The jumps in each third of the day without a majority."""
    idle_s: int
    counts_idle_cluster: bool

    @property
    def step_days(self) -> float:
        return 365 / (3 * self.steps_per_third)

    @property
    def ballast_bytes(self) -> int:
        """What a step writes, so that each third fills two segments of the commit log."""
        return max(512 << 10, 2 * SEGMENT_BYTES // self.steps_per_third)


PLANS = {
    "short": Plan(
        steps_per_third=5,
        rounds_per_step=2,
        growth_min=8,
        keep_days=2,
        joins=1,
        outage_jumps=1,
        idle_s=5,
        counts_idle_cluster=False,
    ),
    "full": Plan(
        steps_per_third=122,
        rounds_per_step=1,
        growth_min=20,
        keep_days=7,
        joins=3,
        outage_jumps=32,
        idle_s=120,
        counts_idle_cluster=True,
    ),
}


class Run:
    """What all parts of a run share."""

    def __init__(self, plan: Plan, deployment: Deployment, residents: Residents) -> None:
        self.plan = plan
        self.deployment = deployment
        self.residents = residents
        self.clock = Clock()
        self.logs = Logs(deployment)
        self._numbers = itertools.count()
        self._began_s = self.clock.real_s()

    def report(self, text: str) -> None:
        """Prints a line of progress."""
        elapsed_s = self.clock.real_s() - self._began_s
        print(f"{elapsed_s:4.0f} s, day {self.clock.day:3.0f}: {text}", flush=True)  # noqa: T201

    async def work(self, rounds: int, ballast_bytes: int = 0) -> None:
        """Runs the clients, none of which may fail, until the backup and the standby have all."""
        async with asyncio.timeout(3 * TIMEOUT_S):
            await self.residents.work(ballast_bytes)
            written_s = time.monotonic()
            if numbers := [*itertools.islice(self._numbers, rounds)]:
                guest = a_user_comes_and_goes(self.residents, numbers[0])
                await asyncio.gather(guest, self._run_rounds(numbers))
        await self.wait_for_copies(written_s)

    async def _run_rounds(self, numbers: list[int]) -> None:
        for number in numbers:
            await asyncio.gather(*(job(self.residents, number) for job in JOBS))

    async def wait_for_copies(self, since_s: float) -> None:
        """Waits until the backup and the standby have all writes from before `since_s`."""
        ages = {"backup": "kvstore_backup_age_seconds", "mirror": "kvstore_mirror_lag_seconds"}

        def has_caught_up(name: str) -> bool:
            self.deployment.check_services()
            elapsed_s = time.monotonic() - since_s
            return self.deployment.metrics(name)[ages[name]] < elapsed_s

        for name in ages:
            await wait_until(lambda name=name: has_caught_up(name), f"the {name} has caught up")
