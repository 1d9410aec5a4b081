"""Draws a load that a cluster can probably serve, and runs it with or without overload control.

python -m tests.simulation.overload.servable 0 200    # prints both runs of each seed
"""

import asyncio
import sys
from collections import Counter
from contextlib import ExitStack
from dataclasses import dataclass
from itertools import count, cycle
from math import ceil
from random import Random
from unittest.mock import patch

from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.proof.simulation.node_checks import StepDownChecker
from kvstore.proof.simulation.runtime.cpu import WorkCosts
from kvstore.server.service.overload import OverloadControl
from tests.simulation.overload.load import CALLS, a_load

SHARE = 0.1
COSTS = WorkCosts(
    period_ns=20_000_000,
    round_ns=700_000,
    entry_ns=300_000,
    call_ns=500_000,
    section_ns=300_000,
    byte_ns=3_000,
    ping_ns=60_000,
    connection_ns=600_000,
)
"""Calls cost three times as much as on a real node, so that few of them keep a node busy."""
CAPACITIES = {"update": 60, "transfer": 22, "listing": 40, "count": 40, "lock": 35, "get": 100}
"""About how many calls of separate clients the cluster serves in a second."""
BATCHING_GAINS = {0: 0.7, 1: 2.0, 4: 1.7, 16: 1.3}
"""By the number of clients: the factor by which batching raises the capacity."""
LOAD_S = 8.0
TROUBLE_AFTER_S = 1.5
IN_TIME_SHARE = 0.8


@dataclass(frozen=True)
class Scenario:
    shape: str
    kind: str
    size: int
    """The calls a second, the calls in a batch, or the workers."""
    clients: int
    """With 0, each batch gets a new client, and so does each call of the other shapes."""
    timeout_s: float = 5
    trouble: str = "none"
    severity: float = 0.5
    nodes: int = 3
    seed: int = 1
    begins_after_s: float = 0.0
    """A program that begins after its trouble has earned no tickets."""


def draw(seed):
    random = Random(seed)
    kind = random.choice([*CAPACITIES, "update", "transfer"])
    shape = "steady" if kind == "get" else random.choice(["steady", "batches", "workers"])
    clients = random.choice(list(BATCHING_GAINS))
    timeout_s = random.choice([1, 2, 3, 5, 5, 5, 5, 10, 10, 30])
    size = CAPACITIES[kind] * BATCHING_GAINS[clients] * random.uniform(0.3, 0.8)
    if shape != "steady":
        size *= min(timeout_s, 12) * (0.5 if shape == "batches" else 0.3)
    trouble, severity = random.choice(list(TROUBLES)), random.random() * min(1, timeout_s / 5)
    nodes = random.choice([3, 3, 5])
    program = shape, kind, ceil(size), clients, timeout_s
    return Scenario(*program, trouble, severity, nodes, seed, random.choice([0.0, 0.0, 0.0, 3.0]))


class Trial:
    """One run of a scenario."""

    def __init__(self, load, scenario):
        self.load, self.scenario = load, scenario
        self.tasks = []
        self.random = Random(scenario.seed)
        self.victim = self.random.choice(load.cluster.nodes)
        self._clients = cycle(load.clients)
        self._until_s = load.now_s + LOAD_S

    @property
    def goes_on(self):
        return self.load.now_s < self._until_s

    def start(self, job):
        self.tasks.append(self.load.loop.create_task(job))

    async def call(self, times=1):
        new = None if self.scenario.clients else self.load.new_client()
        call = CALLS[self.scenario.kind]
        clients = [new or next(self._clients) for _ in range(times)]
        await asyncio.gather(*(self.load.call(call, kv) for kv in clients))
        if new:
            await new.aclose()

    async def steady(self):
        while self.goes_on:
            self.start(self.call())
            await asyncio.sleep(self.random.expovariate(self.scenario.size))

    async def batches(self):
        for number in count():
            if number > 1 and not self.goes_on:
                return
            await self.call(self.scenario.size)

    async def workers(self):
        async def work():
            await asyncio.sleep(self.random.random())
            while self.goes_on:
                await self.call()

        await asyncio.gather(*(work() for _ in range(self.scenario.size)))

    async def write(self, writers, call):
        async def keep_writing(kv):
            await asyncio.sleep(self.random.random())
            while self.goes_on:
                await self.load.call(call, kv)

        await asyncio.gather(*(keep_writing(self.load.new_client()) for _ in range(ceil(writers))))


async def bulk_writers(trial, severity):
    def put_many(kv, pick):
        return kv.put_many({f"bulk/{pick(2000)}": b"" for _ in range(100)})

    await trial.write(4 + 12 * severity, put_many)


async def hot_partition(trial, severity):
    await trial.write(20 + 70 * severity, lambda kv, pick: kv.put(f"{{hot}}{pick(2000)}", b""))


async def stalls(trial, severity):
    for _ in range(ceil(2 + 4 * severity)):
        trial.victim.cpu.charge(trial.victim.loop, int(0.2e9 * SHARE))
        await asyncio.sleep(0.225)


async def short_of_cpu(trial, severity):
    trial.victim.cpu.share = SHARE * (0.5 - 0.25 * severity)


async def failover(trial, severity):
    await stalls(trial, severity)
    getattr(trial.victim, trial.random.choice(["pause", "pause", "kill"]))()


TROUBLES = {
    "none": lambda _trial, _severity: asyncio.sleep(0),
    "bulk writers": bulk_writers,
    "hot partition": hot_partition,
    "stalls": stalls,
    "short of CPU": short_of_cpu,
    "failover": failover,
}


@dataclass(frozen=True)
class Outcome:
    calls: int
    errors: Counter
    slowest: float
    """The time of the slowest call, as a share of the timeout."""
    was_overloaded: bool

    @property
    def is_served_in_time(self):
        return not self.errors and self.slowest <= IN_TIME_SHARE


def run(scenario, *, has_control=True):
    """Without the control, nodes report no delay, so no ticket is needed and no timer grows."""
    with ExitStack() as stack:
        # A stall may cost a node its leaderships, which the checker would take for a fault.
        stack.enter_context(patch.object(StepDownChecker, "on_step_down", lambda *_: None))
        if not has_control:
            stack.enter_context(patch.object(OverloadControl, "tick", lambda *_: None))
            stack.enter_context(patch.object(Dispatcher, "check_page_backlog", lambda *_: None))
        settings = {"nodes": scenario.nodes, "partitions": 2 * scenario.nodes}
        load = stack.enter_context(
            a_load(max(1, scenario.clients), scenario.timeout_s, seed=scenario.seed, **settings)
        )
        load.limit(SHARE, COSTS)
        trial, was_overloaded = Trial(load, scenario), False
        links = [node.host.links for node in load.cluster.nodes]

        async def make_trouble():
            await asyncio.sleep(TROUBLE_AFTER_S)
            await TROUBLES[scenario.trouble](trial, scenario.severity)

        trial.start(make_trouble())
        load.stage.wait(scenario.begins_after_s)
        trial.start(getattr(trial, scenario.shape)())
        while not all(each.done() for each in trial.tasks):
            load.stage.wait(0.25)
            was_overloaded |= any(each.overload_ms for each in links)
        for each in trial.tasks:
            each.result()
        errors = Counter(
            "refused" if "no capacity" in str(each) else type(each).__name__
            for each in load.errors()
        )
        slowest_s = max(each.ended_s - each.began_s for each in load.calls)
        return Outcome(len(load.calls), errors, slowest_s / scenario.timeout_s, was_overloaded)


if __name__ == "__main__":
    for each in map(draw, range(*map(int, sys.argv[1:]))):
        print(each, run(each, has_control=False), run(each), sep="\n  ")  # noqa: T201
