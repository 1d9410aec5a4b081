"""Counts the work of the busiest node in simulated clusters, under a load that grows with them.

    python -m tests.costs.scale_out                       # 3, 12, 48 and 96 nodes; ten minutes
    python -m tests.costs.scale_out put --nodes 3,24 --files 10

Each node adds two partitions, and one client with a fixed rate of calls, which use all partitions
equally. The counts are for one second, and include the work that an idle node does. A call that
needs all partitions is made by one client alone, and the cheapest of nine repetitions counts.

The counts repeat exactly. They leave out HTTP/2, RocksDB, asyncio and the kernel.
"""

# ruff: noqa: T201 - a command

import argparse
import asyncio
from collections import Counter, defaultdict
from collections.abc import Callable
from contextlib import contextmanager
from itertools import count, islice
from random import Random
from typing import NamedTuple

from kvstore.cluster.partition.ranges import partition_of_hash
from kvstore.codec.routing import key_hash
from tests.costs.everyday import VALUE, lines_by_loop
from tests.simulation.idle_cluster import idle_cluster
from tests.simulation.stage import Stage

PARTITIONS_PER_NODE = 2
HEARTBEAT_S = 0.1
WARM_UP_S = 0.05
IDLE_S = 1.2
"""Two election timeouts, after which a node has done all its periodic work."""
REPETITIONS = 9


async def put(kv, keys):
    await kv.put(next(keys), VALUE)


async def get(kv, keys):
    await kv.get(next(keys))


async def transfer(kv, keys):
    both = next(keys), next(keys)

    async def attempt(txn):
        for key in both:
            txn.put(key, (await txn.get(key) or b"") + b"1")

    await kv.run(attempt)


async def new_client(kv):
    assert await kv.get("absent") is None


async def listing(kv):
    kv._core.dispatcher.routing.can_merge_scans = False  # as in any cluster of over three nodes
    assert [entry async for entry in kv.scan(prefix="absent/")] == []


async def snapshot(kv):
    async with kv.snapshot() as view:
        assert await view.get("absent") is None


async def watch(kv):
    async with kv.watch(prefix="watched/") as changes:
        await kv.put("watched/key", VALUE)
        assert (await anext(aiter(changes))).key == b"watched/key"


class Load(NamedTuple):
    """A call, its rate for each node, and for how long it is counted."""

    call: Callable
    per_s: int
    window_s: float


LOADS = {
    "put": Load(put, 100, 3 * HEARTBEAT_S),
    "put-batched": Load(put, 500, HEARTBEAT_S),
    "get": Load(get, 500, HEARTBEAT_S),
    "transfer": Load(transfer, 100, 2 * HEARTBEAT_S),
}
"""At the rate of put-batched, several puts can share a message or a log write."""
SINGLE_CALLS = {"new-client": new_client, "list": listing, "snapshot": snapshot, "watch": watch}


class Work(NamedTuple):
    """Lines of Python by file: those of the busiest node, and the mean of the clients at work."""

    node: Counter
    client: Counter


def even_keys(partitions):
    """Yields new keys. Each run of `partitions` keys uses all partitions, in random order."""
    spare, numbers, random = defaultdict(list), count(), Random(1)
    while True:
        for partition in random.sample(range(partitions), partitions):
            while not spare[partition]:
                key = b"key/%d" % next(numbers)
                spare[partition_of_hash(key_hash(key), partitions)].append(key)
            yield spare[partition].pop()


class Meter:
    """Counts the work of a settled cluster, which has one client for each node."""

    def __init__(self, stage):
        self._stage, self._nodes = stage, stage.cluster.nodes
        partitions = PARTITIONS_PER_NODE * len(self._nodes)
        self._keys, self._random = even_keys(partitions), Random(2)
        self._programs = [stage.program() for _ in self._nodes]
        everywhere = dict.fromkeys(islice(self._keys, partitions), b"")
        for program in self._programs:  # connects, and opens a write session in each partition
            program.run(program.kv.put_many(everywhere))

    def work_of(self, case):
        """Returns the work in a second of one of LOADS or of "idle", or in one of SINGLE_CALLS."""
        self._stage.wait(IDLE_S)
        if case in SINGLE_CALLS:
            runs = [self._once(case) for _ in range(REPETITIONS)]
            return Work(*(min(side, key=Counter.total) for side in zip(*runs, strict=True)))
        if case == "idle":
            with lines_by_loop() as lines:
                self._stage.wait(IDLE_S)
            return self._work(lines, self._programs, 1 / IDLE_S)
        load = LOADS[case]
        tasks = [each.start(self._keep_calling(each.kv, load)) for each in self._programs]
        self._stage.wait(WARM_UP_S)
        with lines_by_loop() as lines:
            self._stage.wait(load.window_s)
        for task in tasks:
            self._stage.result(task)
        return self._work(lines, self._programs, 1 / load.window_s)

    async def _keep_calling(self, kv, load):
        await asyncio.sleep(self._random.random() / load.per_s)
        async with asyncio.TaskGroup() as calls:
            for _ in range(round(load.per_s * (WARM_UP_S + load.window_s))):
                calls.create_task(load.call(kv, self._keys))
                await asyncio.sleep(1 / load.per_s)

    def _once(self, case):
        self._stage.wait(0.37 * HEARTBEAT_S)  # so that each repetition meets other periodic work
        program = self._stage.program() if case == "new-client" else self._programs[0]
        with lines_by_loop() as lines:
            program.run(SINGLE_CALLS[case](program.kv))
        return self._work(lines, [program], 1)

    def _work(self, lines, programs, scale):
        node = max((lines[each.loop] for each in self._nodes), key=Counter.total)
        clients = sum((lines[each.loop] for each in programs), Counter())
        return Work(
            Counter({name: scale * each for name, each in node.items()}),
            Counter({name: scale * each / len(programs) for name, each in clients.items()}),
        )


@contextmanager
def a_meter(nodes):
    partitions = PARTITIONS_PER_NODE * nodes
    with idle_cluster(nodes, partitions=partitions, commit_log_segment_bytes=4 << 20) as idle:
        yield Meter(Stage(idle.cluster))


def main():
    cases = ["idle", *SINGLE_CALLS, *LOADS]
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("cases", nargs="*", help=", ".join(cases))
    parser.add_argument("--nodes", default="3,12,48,96", help="the sizes of the clusters")
    parser.add_argument("--files", type=int, default=0, help="list the files that grow most")
    args, smallest = parser.parse_args(), {}
    for nodes in map(int, args.nodes.split(",")):
        print(f"{nodes} nodes")
        with a_meter(nodes) as meter:
            for case in args.cases or cases:
                work = meter.work_of(case)
                base = smallest.setdefault(case, work)
                for side, lines, before in zip(Work._fields, work, base, strict=True):
                    ratio = lines.total() / max(1, before.total())
                    print(
                        f"  {case:12}{side:7}{lines.total():11,.0f} lines {ratio:6.2f}", flush=True
                    )
                    for name, more in (lines - before).most_common(args.files):
                        print(f"    {more:+11,.0f} {name}")


if __name__ == "__main__":
    main()
