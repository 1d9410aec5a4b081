"""A client process with many independent callers, each with an `AsyncClient` of its own.

Uses the line protocol of `kvstore.proof.bench.processes` on standard input and output, once for
each run. If it reads a JSON array of times instead of "go", it makes a call at each of them. The Go
program in `benchmarks/etcd` makes the same calls on etcd.
"""

import asyncio
import gc
import json
import sys
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass
from random import Random
from typing import Final, NamedTuple

import uvloop

from kvstore import AsyncClient, AsyncTransaction, KVStoreError, Outcome
from kvstore.proof.bench.outcome import SECOND_NS, LoadResult
from kvstore.proof.bench.workloads import BenchOperation, key_of

KEYS: Final = 5000
VALUE_BYTES: Final = 256
TIMEOUT_S: Final = 30
_CONNECTING_AT_ONCE: Final = 12
_COUNTERS: Final = 10_000
_KEYS_IN_ALL_PARTITIONS: Final = [key_of(number) for number in range(100)]


@dataclass(frozen=True, slots=True)
class Run:
    """The load of one run."""

    call: str
    callers: int
    seconds: float
    warm_up_s: float
    seed: int
    shares_clients: bool = False
    """Applies only to etcd."""


class Call(NamedTuple):
    """A call that was made at a given time. Times count from the start of the load."""

    due_s: float
    began_s: float
    ended_s: float
    failure: str = ""
    """The kind of error, if the call failed."""
    is_unknown: bool = False
    """Whether the call failed, but may have been applied."""


def tagged_key_of(number: int) -> bytes:
    """Returns a key that shares its hash tag with nine others."""
    key = key_of(number)
    return b"{%s}%s" % (key[:-1], key[-1:])


class Caller:
    """Makes calls on random keys through one client."""

    def __init__(self, kv: AsyncClient[bytes], seed: int) -> None:
        random = Random(seed)
        self._kv, self._below, self._value = kv, random.randrange, random.randbytes(VALUE_BYTES)
        self.calls: dict[str, Callable[[], Awaitable[object]]] = {
            "put": lambda: kv.put(key_of(self._below(KEYS)), self._value),
            "get": lambda: kv.get(key_of(self._below(KEYS))),
            "transfer": self._transfer,
            "list-10": lambda: self._list(key_of),
            "list-tagged": lambda: self._list(tagged_key_of),
        }

    async def _transfer(self) -> None:
        keys = f"a/{self._below(_COUNTERS)}", f"b/{self._below(_COUNTERS)}"

        async def increment_both(txn: AsyncTransaction[bytes]) -> None:
            for key in keys:
                txn.put(key, b"%d" % (int(await txn.get(key) or 0) + 1))

        await self._kv.run(increment_both)

    async def _list(self, name: Callable[[int], bytes]) -> None:
        found = [each async for each in self._kv.scan(prefix=name(self._below(KEYS))[:-1])]
        if len(found) != 10:
            raise SystemExit(f"a listing has {len(found)} keys instead of 10")


async def repeat(calls: Sequence[Callable[[], Awaitable[object]]], run: Run) -> LoadResult:
    """Repeats each of `calls`. As in load.go, a call counts if it ends within the measured time."""
    outcome = LoadResult([BenchOperation.READ], run.seconds)  # no table shows the kind
    (latencies,) = outcome.by_kind.values()
    from_ns = time.monotonic_ns() + int(run.warm_up_s * SECOND_NS)
    end_ns = from_ns + int(run.seconds * SECOND_NS)

    async def keep_calling(call: Callable[[], Awaitable[object]]) -> None:
        while (began_ns := time.monotonic_ns()) < end_ns:
            try:
                await call()
            except KVStoreError as problem:
                outcome.failures[type(problem).__name__] += 1
                continue
            if from_ns <= (done_ns := time.monotonic_ns()) <= end_ns:
                latencies.record(done_ns - began_ns)

    await asyncio.gather(*map(keep_calling, calls))
    outcome.elapsed_s = run.seconds
    return outcome


async def offer(
    calls: Sequence[Callable[[], Awaitable[object]]], arrivals: Sequence[float]
) -> list[Call]:
    """Starts one of `calls` at each time, whether or not earlier ones have ended."""
    choose, started_s = Random(0).choice, time.monotonic()
    ended: list[Call] = []

    async def call(due_s: float) -> None:
        began_s, failure, is_unknown = time.monotonic() - started_s, "", False
        try:
            await choose(calls)()
        except KVStoreError as problem:
            failure, is_unknown = type(problem).__name__, problem.outcome is Outcome.UNKNOWN
        ended.append(Call(due_s, began_s, time.monotonic() - started_s, failure, is_unknown))

    async with asyncio.TaskGroup() as group:
        for due_s in arrivals:
            if (wait_s := started_s + due_s - time.monotonic()) > 0:
                await asyncio.sleep(wait_s)
            group.create_task(call(due_s))
    return sorted(ended)


async def serve(endpoints: str, clients: int, timeout_s: float) -> None:
    """Connects the clients. For each run that it reads, waits for "go", and prints the outcome."""
    async with AsyncExitStack() as stack:
        pool = [
            await stack.enter_async_context(AsyncClient(endpoints, timeout_s=timeout_s))
            for _ in range(clients)
        ]
        values = dict.fromkeys(_KEYS_IN_ALL_PARTITIONS, bytes(VALUE_BYTES))
        # Each client connects to each leader, and opens a write session in each partition.
        for first in range(0, clients, _CONNECTING_AT_ONCE):
            group = pool[first : first + _CONNECTING_AT_ONCE]
            await asyncio.gather(*(kv.put_many(values, timeout_s=TIMEOUT_S) for kv in group))
        gc.freeze()  # a program would not have to scan the objects of all these clients
        _report({"ready": True})
        while line := await asyncio.to_thread(sys.stdin.readline):
            run = Run(**json.loads(line))
            callers = [Caller(kv, run.seed + at) for at, kv in enumerate(pool[: run.callers])]
            calls = [each.calls[run.call] for each in callers]
            _report({"ready": True})
            if (start := await asyncio.to_thread(sys.stdin.readline)) == "go\n":
                _report({"outcome": (await repeat(calls, run)).to_wire()})
            elif start:
                _report({"calls": await offer(calls, json.loads(start))})


def _report(message: dict[str, object]) -> None:
    print(json.dumps(message), flush=True)


if __name__ == "__main__":
    uvloop.run(serve(sys.argv[1], int(sys.argv[2]), float(sys.argv[3])))
