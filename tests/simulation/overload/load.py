"""A simulated cluster whose work takes virtual time, and calls that arrive at a given rate.

python -m tests.simulation.overload.load transfer 300    # prints a burst, second by second
"""

import asyncio
import sys
from collections import Counter
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from unittest.mock import patch

import pytest
from structlog.testing import capture_logs

from kvstore import AsyncClient, KVStoreError
from kvstore.proof.simulation import cluster
from kvstore.proof.simulation.runtime.cpu import ALL_WORK
from kvstore.proof.simulation.runtime.kernel import NS_PER_S
from kvstore.proof.simulation.runtime.machine import SimulatedMachine
from tests.simulation.stage import a_stage

SHARE = 0.08
"""Each node's share of a core."""
TIMEOUT_S = 5.0
FEW_CALLERS = 12
"""The capacity is the rate of this many callers that each await their call."""
ROWS = 500


def row(number):
    return f"row/{number // 10:02}/{number % 10}"


async def listing(kv, pick):
    assert len([each async for each in kv.scan(prefix=f"row/{pick(ROWS // 10):02}/")]) == 10


async def listing_at_leaders(kv, pick):
    """Lists as in a cluster of more than three nodes, which costs about three times as much."""
    dispatcher, _ = await kv._core.begin(None)
    dispatcher.routing.can_merge_scans = False
    await listing(kv, pick)


async def transfer(kv, pick):
    keys = f"a/{pick(100_000)}", f"b/{pick(100_000)}"

    async def move(txn):
        for key in keys:
            txn.put(key, str(int(await txn.get(key) or 0) + 1))

    await kv.run(move)


def hot_update(kv, pick):
    return kv.update(f"{{hot}}{pick(100_000)}", lambda _old: b"new")


async def lock(kv, pick):
    async with kv.lock(f"lock/{pick(1 << 30)}", timeout_s=kv._core.checked_timeout_s(None)):
        pass


on_both_listing_paths = pytest.mark.parametrize(
    ("call", "factor"), [(listing_at_leaders, 1), (listing, 3)], ids=["leaders", "merged"]
)
"""Gives a test each kind of listing, and the factor for its rate that causes a similar load."""

CALLS = {
    "put": lambda kv, pick: kv.put(row(pick(ROWS)), b"new"),
    "get": lambda kv, pick: kv.get(row(pick(ROWS))),
    "listing": listing,
    "leaders": listing_at_leaders,
    "count": lambda kv, pick: kv.count(prefix=f"row/{pick(ROWS // 10):02}/"),
    "transfer": transfer,
    "lock": lock,
    "update": lambda kv, pick: kv.update(f"a/{pick(100_000)}", lambda old: (old or b"") + b"1"),
}


@dataclass(frozen=True)
class Ended:
    """A call that has ended, with its error if it failed."""

    began_s: float
    ended_s: float
    error: KVStoreError | None


class Load:
    """One process with `clients` clients, which have connected and not yet met an overload."""

    def __init__(self, stage, clients, timeout_s=TIMEOUT_S):
        self.stage, self.cluster = stage, stage.cluster
        self.calls: list[Ended] = []
        self._machine = SimulatedMachine(self.cluster.kernel, "load")
        self.loop = self._machine.new_process()
        self._random = self.cluster.kernel.random("load")
        self._timeout_s = timeout_s
        self.clients = [self.new_client() for _ in range(clients)]
        self.run(self.clients[0].put_many({row(number): b"old" for number in range(ROWS)}))
        for kv in self.clients:
            self.run(kv.count(prefix="row/00/"))

    @property
    def now_s(self):
        return self.cluster.kernel.now_ns / NS_PER_S

    def new_client(self):
        return AsyncClient(
            self.cluster.endpoints,
            timeout_s=self._timeout_s,
            random=self.cluster.kernel.random(f"client {self._random.random()}"),
            open_channel=partial(self._machine.open_channel, self.cluster),
            boot_time=self.loop.time,
        )

    def run(self, job):
        return self.stage.result(self.loop.create_task(job))

    def limit(self, share=SHARE, costs=ALL_WORK):
        for node in self.cluster.nodes:
            node.cpu.limit(share, costs)

    def wait_until_calm(self):
        """Waits until nobody reports an overload, which would ration a burst from its start."""
        links = [node.host.links for node in self.cluster.nodes]
        while any(each.overload_ms for each in links) or any(
            kv._is_overloaded() for kv in self.clients
        ):
            self.stage.wait(0.5)

    async def call(self, call, kv):
        began_s, error = self.now_s, None
        try:
            await call(kv, self._random.randrange)
        except KVStoreError as problem:
            error = problem.with_traceback(None)
        self.calls.append(Ended(began_s, self.now_s, error))

    def repeat(self, call, callers, seconds):
        """Lets `callers` each await one call after another. Returns the rate of the second half."""
        until_s = self.now_s + seconds

        async def caller(kv):
            await asyncio.sleep(self._random.random())
            while self.now_s < until_s:
                await self.call(call, kv)

        for number in range(callers):
            self.loop.spawn(caller(self.clients[number % len(self.clients)]))
        self.stage.wait(seconds)
        return self.successes_per_s(seconds / 2)

    def start_arrivals(self, call, per_s, seconds, client=None):
        """Starts calls at random times, whether or not earlier ones have ended."""
        until_s = self.now_s + seconds
        client = client or partial(self._random.choice, self.clients)

        async def arrive():
            while self.now_s < until_s:
                self.loop.spawn(self.call(call, client()))
                await asyncio.sleep(self._random.expovariate(per_s))

        self.loop.spawn(arrive())

    def offer(self, call, per_s, seconds, client=None):
        """Waits through `start_arrivals`, and returns the rate of its second half."""
        self.start_arrivals(call, per_s, seconds, client)
        self.stage.wait(seconds)
        return self.successes_per_s(seconds / 2)

    def successes_per_s(self, last_s):
        since_s = self.now_s - last_s
        return sum(each.ended_s > since_s and not each.error for each in self.calls) / last_s

    def errors(self, since_s=0.0):
        """Returns the errors of the calls that began after `since_s`."""
        return [each.error for each in self.calls if each.error and each.began_s >= since_s]

    def terms(self):
        """Returns a sum that rises with each election, and so with each handover."""
        replicas = [each for node in self.cluster.nodes for each in node.host.replicas.values()]
        return sum(each.core.term for each in replicas)

    def entries(self):
        return sum(each.core.commit for each in self.cluster.nodes[0].host.replicas.values())


@contextmanager
def a_load(clients, timeout_s=TIMEOUT_S, **settings):
    settings = {"partitions": 16, "commit_log_segment_bytes": 4 << 20, **settings}
    usual_sessions = patch.object(cluster, "_SESSIONS_MAX", (cluster.SESSIONS_MAX,))
    with capture_logs(), usual_sessions, a_stage(**settings) as stage:
        yield Load(stage, clients, timeout_s)


def main(kind, clients, *factors):
    with a_load(int(clients)) as load:
        load.limit()
        terms, capacity = load.terms(), load.repeat(CALLS[kind], FEW_CALLERS, 4)
        for factor in map(float, factors or (2, 5, 0.6)):
            began_s, rate = load.now_s, load.offer(CALLS[kind], factor * capacity, 10)
            ended = [each for each in load.calls if each.ended_s > began_s]
            by_second = Counter(int(each.ended_s - began_s) for each in ended if not each.error)
            errors = Counter(type(each.error).__name__ for each in ended if each.error)
            print(f"{kind}, {factor:g} times {capacity:g}/s: {rate / capacity:.2f},", end=" ")  # noqa: T201
            print(*[by_second[each] for each in range(10)], dict(errors), load.terms() - terms)  # noqa: T201


if __name__ == "__main__":
    main(*sys.argv[1:])
