"""Counts the work of everyday calls on three simulated nodes, beyond the work of idle nodes.

    python -m tests.costs.everyday list-10 lock --files 20    # where the lines of a call go
    python -m tests.costs.everyday --record                   # updates expected.json

The counts repeat exactly. They leave out HTTP/2, RocksDB, asyncio and the kernel.
"""

# ruff: noqa: T201 - a command

import argparse
import asyncio
import json
import sys
from collections import Counter, defaultdict
from contextlib import contextmanager
from functools import cache
from pathlib import Path

from structlog.testing import capture_logs

import kvstore
from tests.simulation.stage import a_stage

EXPECTED = Path(__file__).with_name("expected.json")
SETUPS = {
    "16 partitions, back to back": (16, 0.0),
    "16 partitions, 10 calls/s": (16, 0.1),
    "1 partition, back to back": (1, 0.0),
    "1 partition, 10 calls/s": (1, 0.1),
}
CALLS = 6
WINDOW_S = 2.4
"""Each count covers this time, in which transactions are also forgotten and groups go quiet."""
VALUE = bytes(256)


def rows(first, count):
    return [f"row/{number:04}" for number in range(first, first + count)]


async def expect_entries(scan, count):
    assert len([entry async for entry in scan]) == count


async def fill_and_clear(kv, number):
    await kv.put_many({f"cart/{number}/{item}": VALUE for item in range(10)})
    assert await kv.delete_range(prefix=f"cart/{number}/") == 10


async def transfer(kv, number):
    async def attempt(txn):
        for key in (f"from/{number}", f"to/{number}"):
            txn.put(key, (await txn.get(key) or b"") + b"1")

    await kv.run(attempt)


async def lock(kv, number):
    async with kv.lock(f"lock/{number}"):
        pass


CASES = {
    "get-20": lambda kv, n: kv.get_many(rows(20 * n, 20)),
    "put-20": lambda kv, n: kv.put_many(dict.fromkeys(rows(20 * n, 20), VALUE)),
    "list-10": lambda kv, n: expect_entries(kv.scan(prefix=f"row/{n:03}"), 10),
    "page-50": lambda kv, n: expect_entries(kv.scan(start=f"row/{n:02}", limit=50), 50),
    "list-1000": lambda kv, _: expect_entries(kv.scan(prefix="row/0"), 1000),
    "count-1000": lambda kv, _: kv.count(prefix="row/0"),
    "fill-clear-10": fill_and_clear,
    "update": lambda kv, n: kv.update(f"counter/{n}", lambda old: (old or b"") + b"1"),
    "transfer": transfer,
    "lock": lock,
}


@cache
def product_file(path):
    """Returns the name of a source file of nodes or clients, or "" for any other file."""
    name = path.removeprefix(f"{Path(kvstore.__file__).parent}/")
    return "" if name == path or name.startswith("proof/") else name


@contextmanager
def lines_by_loop():
    """Counts the lines of nodes and clients by file, for each event loop."""
    lines = defaultdict(Counter)

    def trace(frame, _event, _argument):
        if not (name := product_file(frame.f_code.co_filename)):
            return None
        files = lines[asyncio._get_running_loop()]

        def on_event(_frame, event, _argument):
            files[name] += event == "line"

        return on_event

    outer = sys.gettrace()
    sys.settrace(trace)
    try:
        yield lines
    finally:
        sys.settrace(outer)


def clear_caches():
    """Empties the caches of the product's functions, which earlier tests may have filled."""
    for name, module in list(sys.modules.items()):
        if name.startswith(("kvstore.client.txn.", "kvstore.cluster.", "kvstore.codec.")):
            for each in vars(module).values():
                if hasattr(each, "cache_clear"):
                    each.cache_clear()


class Meter:
    """Counts what the calls of one client add to the work of a cluster."""

    def __init__(self, stage, pause_s):
        self._stage, self._pause_s, self._program = stage, pause_s, stage.program()
        self._program.run(self._program.kv.put_many(dict.fromkeys(rows(0, 1200), VALUE)))
        for number in range(CALLS):  # the first listings fill caches that last until an election
            self._program.run(CASES["list-10"](self._program.kv, number))
        stage.wait(2 + WINDOW_S)
        self._idle = self._count(asyncio.sleep(0))

    def cost_of(self, case):
        """Returns the totals of one call, and its lines by file."""

        async def repeat():
            for number in range(CALLS):
                await CASES[case](self._program.kv, number)
                await asyncio.sleep(self._pause_s)

        return [
            {name: round((busy[name] - idle[name]) / CALLS, 1) for name in busy}
            for busy, idle in zip(self._count(repeat()), self._idle, strict=True)
        ]

    def _count(self, job):
        before, task = self._totals(), self._program.start(job)
        with lines_by_loop() as by_loop:
            self._stage.wait(WINDOW_S)
        lines = Counter()
        for loop, files in by_loop.items():
            side = "client" if loop is self._program.loop else "node"
            lines.update({(side, name): count for name, count in files.items()})
        task.result()
        totals = self._totals()
        totals.subtract(before)
        for side, name in sorted(lines):
            totals[f"{side} lines"] += lines[side, name]
        return totals, lines

    def _totals(self):
        cluster, names = self._stage.cluster, self._stage.cluster.machines
        return Counter(
            requests=len(self._program.sent),
            messages=sum(cluster.network.link(a, b).batches for a in names for b in names),
            commits=sum(each.core.commit for each in cluster.nodes[0].host.replicas.values()),
        )


@contextmanager
def a_meter(setup):
    partitions, pause_s = SETUPS[setup]
    clear_caches()
    with capture_logs(), a_stage(partitions=partitions, commit_log_segment_bytes=4 << 20) as stage:
        yield Meter(stage, pause_s)


def main():
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("cases", nargs="*", help=", ".join(CASES))
    parser.add_argument("--files", type=int, default=0, help="list this many files for each call")
    parser.add_argument("--record", action="store_true", help="save the counts of all cases")
    args, found = parser.parse_args(), {}
    for setup in SETUPS:
        print(setup)
        with a_meter(setup) as meter:
            for case in CASES if args.record else args.cases or CASES:
                totals, lines = meter.cost_of(case)
                found[f"{case}, {setup}"] = totals
                print(f"  {case:14}", ", ".join(f"{totals[name]:g} {name}" for name in totals))
                for (side, name), count in Counter(lines).most_common(args.files):
                    print(f"    {count:7.0f} {side:6} {name}")
    if args.record:
        entries = [f' "{name}": {json.dumps(totals)}' for name, totals in found.items()]
        EXPECTED.write_text("{\n" + ",\n".join(entries) + "\n}\n")


if __name__ == "__main__":
    main()
