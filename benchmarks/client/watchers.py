"""Measures event latency and its cost with many clients that each watch their own prefix.

Three nodes with their defaults on this machine. A writer puts keys under random prefixes at a fixed
rate. An event's latency runs from the time when its put was due until the watcher has the event.
Meanwhile new watchers keep arriving and leaving.

A few processes stand in for the many (watcher_process.py). With `--clients python`, each watcher is
a real AsyncClient with its own connections to all nodes. With `--clients grpc`, each watcher has
one connection with one `Watch` stream, and resumes at the next node when its stream ends.
"""

import asyncio
import json
import os
import sys
import time
from collections import Counter
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Any, Final

from benchmarks.client.watcher_process import KINDS, prefix_of, timestamped_value
from benchmarks.support.conditions import CONDITIONS
from benchmarks.support.local import elections, pids
from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from benchmarks.support.procfs import cpu_seconds_of, resident_bytes
from benchmarks.support.report import markdown_table, write_report
from kvstore import AsyncClient, KVStoreError, LocalCluster

WATCHERS_PER_PROCESS: Final = 2500
"""A Python watcher has three connections, so a process needs 7,500 open files."""
NEWCOMERS_PER_S: Final = 2
DELIVERY_TIMEOUT_S: Final = 60.0
COLUMNS: Final = (
    *("clients", "phase", "events", "missing", "p50 (ms)", "p99 (ms)", "max (ms)"),
    *("new watches", "refused", "new terms", "CPU of nodes", "CPU of watchers", "MiB per node"),
)


def main(arguments: Sequence[str]) -> None:
    """Runs the benchmark with these command-line arguments."""
    parser = parser_for("watchers", __doc__)
    parser.add_argument("--watchers", type=int, default=10_000, help="watcher count (10000)")
    parser.add_argument("--clients", choices=KINDS, action="append", help="client kind (both)")
    parser.add_argument("--rate", type=float, default=200.0, help="puts a second (200)")
    parser.add_argument("--seconds", type=float, default=25.0, help="duration of a phase (25)")
    parser.add_argument("--faults", action="store_true", help="also kill a node, and restart it")
    args = parser.parse_args(arguments)
    about = machine_info() | {"watchers": args.watchers, "rate": args.rate, "seconds": args.seconds}
    rows: list[Sequence[object]] = []
    for kind in args.clients or KINDS:
        with LocalCluster(nodes=3) as cluster:
            run = WatchersRun(cluster, kind, args.watchers, args.rate, args.seconds)
            rows += asyncio.run(run.phases(faults=args.faults))
    write_report(args.name, "Many watchers", about, markdown_table(COLUMNS, rows))


class WatcherProcess:
    """A process with some of the watchers. Requests and responses are lines of JSON."""

    def __init__(self, process: asyncio.subprocess.Process) -> None:
        self.pid = process.pid
        self._process = process
        self._turn = asyncio.Lock()

    async def call(self, *request: object) -> Any:
        """Calls a method of the child process's `Watchers`, and returns the result."""
        requests, responses = self._process.stdin, self._process.stdout
        assert requests is not None
        assert responses is not None
        async with self._turn:
            requests.write(json.dumps(request).encode() + b"\n")
            return json.loads(await responses.readline())


@asynccontextmanager
async def watcher_process(kind: str, endpoints: str) -> AsyncIterator[WatcherProcess]:
    """Runs a process that has no watchers yet."""
    # Run it by path and with -P, so that it imports the installed kvstore, as the nodes do.
    program = Path(__file__).with_name("watcher_process.py")
    line = (sys.executable, "-P", str(program), kind, endpoints)
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(
        *line, stdin=pipe, stdout=pipe, limit=1 << 26, start_new_session=True
    )
    try:
        yield WatcherProcess(process)
    finally:
        process.kill()
        await process.wait()


@dataclass
class WatchersRun:
    """One run with one kind of watchers: a steady phase, then optionally a kill and a restart."""

    cluster: LocalCluster
    kind: str
    watchers: int
    rate: float
    seconds: float
    processes: list[WatcherProcess] = field(default_factory=list)

    async def phases(self, *, faults: bool) -> list[Sequence[object]]:
        """Starts the watchers, and returns a row for each phase."""
        async with AsyncExitStack() as stack:
            endpoints = self.cluster.endpoints
            kv = await stack.enter_async_context(AsyncClient(endpoints, timeout_s=30))
            count = max(2, -(-self.watchers // WATCHERS_PER_PROCESS))
            for _ in range(count):
                started = watcher_process(self.kind, endpoints)
                self.processes.append(await stack.enter_async_context(started))
            began_s = time.monotonic()
            await asyncio.gather(
                *(
                    process.call("start", first, self.watchers, count)
                    for first, process in enumerate(self.processes)
                )
            )
            print(f"{self.watchers} watchers began in {time.monotonic() - began_s:.0f} s")
            rows = [await self._phase(kv, "steady")]
            if faults:
                victim = self.cluster.node_ids[-1]
                await asyncio.to_thread(self.cluster.kill, victim)
                rows.append(await self._phase(kv, "a node is killed"))
                await asyncio.to_thread(self.cluster.start, victim)
                rows.append(await self._phase(kv, "the node is back"))
            return rows

    async def _phase(self, kv: AsyncClient, name: str) -> Sequence[object]:
        nodes = await asyncio.to_thread(pids, self.cluster)
        groups = (nodes, [process.pid for process in self.processes])
        status = await kv.status()
        before_s = [cpu_seconds_of(each) for each in groups]
        written, newcomers = await asyncio.gather(self._write(kv), self._newcomers())
        spent_s = [cpu_seconds_of(each) - was for each, was in zip(groups, before_s, strict=True)]
        latencies_s = sorted(await self._latencies_s(written))
        quantiles = (latencies_s[int(share * (len(latencies_s) - 1))] for share in (0.5, 0.99, 1))
        row = (
            *(self.kind, name, len(latencies_s), max(0, written - len(latencies_s))),
            *(f"{each * 1000:.0f}" for each in quantiles),
            *(newcomers[True], newcomers[False], elections(status, await kv.status())),
            *(f"{each / self.seconds:.0%}" for each in spent_s),
            max(map(resident_bytes, nodes)) >> 20,
        )
        print(*row, sep=" | ", flush=True)
        return row

    async def _write(self, kv: AsyncClient) -> int:
        """Puts keys on schedule, however long earlier puts take. Returns how many succeeded."""

        async def put(watcher: int, due_s: float) -> bool:
            try:
                await kv.put(
                    prefix_of(watcher) + os.urandom(4).hex().encode(), timestamped_value(due_s)
                )
            except KVStoreError:
                CONDITIONS.failed += 1
                return False
            return True

        random, began_s = Random(), time.monotonic()
        puts = []
        for number in range(int(self.rate * self.seconds)):
            due_s = began_s + number / self.rate
            await asyncio.sleep(due_s - time.monotonic())
            puts.append(asyncio.create_task(put(random.randrange(self.watchers), due_s)))
        return sum(await asyncio.gather(*puts))

    async def _newcomers(self) -> Counter[bool]:
        """Lets new clients start a watch and leave. Counts the accepted and the refused ones."""
        outcomes: Counter[bool] = Counter()
        until_s = time.monotonic() + self.seconds - 1 / NEWCOMERS_PER_S
        while not outcomes or time.monotonic() < until_s:
            outcomes[await self.processes[0].call("visit", self.watchers + outcomes.total())] += 1
            await asyncio.sleep(1 / NEWCOMERS_PER_S)
        return outcomes

    async def _latencies_s(self, written: int) -> list[float]:
        """Waits until the watchers have received `written` events, and returns their latencies."""
        found: list[float] = []
        until_s = time.monotonic() + DELIVERY_TIMEOUT_S
        while len(found) < written and time.monotonic() < until_s:
            await asyncio.sleep(0.2)
            for process in self.processes:
                found += await process.call("take_latencies_s")
        return found
