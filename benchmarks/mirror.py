"""Measures a mirror and a switchover from 16 partitions into 64, across a long distance.

Both clusters have three nodes. Each call of the mirror to the source waits half a round trip before
it is sent, and the other half after its response.

- Lag: beside a steady rate of puts, a probe puts a key and waits until the target has it.
- Marks: writers put as fast as they can, in turn alone, beside a mark per second, and beside a
  reader of whole increments. That reader shares the source's processors, and writes to no target.
- Switchover: under the steady load, the time from the last acknowledged put in the source to the
  moment when the target is promoted.

The exit code is 1 if the lag reaches 3 s, marks cost over a tenth, the switchover takes 5 s, or the
clusters differ.
"""

import asyncio
import json
import sys
import time
from collections.abc import AsyncIterator, Coroutine, Sequence
from contextlib import asynccontextmanager, closing, suppress
from functools import partial
from itertools import count
from statistics import median
from typing import Any

import uvloop

from benchmarks.support.conditions import CONDITIONS
from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from benchmarks.support.report import markdown_table, write_report
from kvstore import AsyncClient, LocalCluster, ReadOnly
from kvstore.client.admin.following.increments import Increments
from kvstore.client.transport.channel import DirectChannel
from kvstore.datatools.mirror.compare import compare
from kvstore.datatools.mirror.mirror import MARK_INTERVAL_S, Mirror
from kvstore.datatools.mirror.switchover import Switchover

_PROBE_EVERY_S = 0.1


class DistantChannel:
    """A channel whose calls take `round_trip_s` longer."""

    def __init__(self, round_trip_s: float, *arguments: Any, **options: Any) -> None:
        self._one_way_s = round_trip_s / 2
        self._near = DirectChannel(*arguments, **options)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._near, name)

    async def call(self, *arguments: Any) -> Any:
        """Makes the call, with a delay in each direction."""
        await asyncio.sleep(self._one_way_s)
        response = await self._near.call(*arguments)
        await asyncio.sleep(self._one_way_s)
        return response


def main(arguments: Sequence[str]) -> int:
    """Runs the benchmark with these command-line arguments."""
    parser = parser_for("mirror", __doc__)
    parser.add_argument("--rate", type=int, default=2000, help="puts per second (2000)")
    parser.add_argument("--seconds", type=float, default=30.0, help="duration of the load (30)")
    parser.add_argument("--round-trip", type=float, default=0.04, help="in seconds (0.04)")
    parser.add_argument("--keys", type=int, default=100_000, help="keys at the start (100000)")
    parser.add_argument("--pairs", type=int, default=5, help="runs with and without marks (5)")
    args = parser.parse_args(arguments)
    with LocalCluster(3, partitions=16) as source, LocalCluster(3, partitions=64) as target:
        about = machine_info(source.data_dir) | vars(args)
        rows = uvloop.run(_measure(source.endpoints, target.endpoints, args))
    table = markdown_table(("what", "result"), [row[:2] for row in rows])
    write_report(args.name, "A mirror and a switchover", about, table)
    return int(not all(is_met for *_, is_met in rows))


async def _measure(source: str, target: str, args: Any) -> list[tuple[str, str, bool]]:
    channel = partial(DistantChannel, args.round_trip)
    async with (
        AsyncClient(source, timeout_s=60) as near,
        AsyncClient(source, timeout_s=60, open_channel=channel) as far,
        AsyncClient(target, timeout_s=60) as copy,
    ):
        shares = [await _shares_of_writers(source, far) for _ in range(args.pairs)]
        beside_marks, beside_reader = map(median, zip(*shares, strict=True))
        await near.delete_range(start=b"")
        await near.put_many({f"old/{number}": bytes(100) for number in range(args.keys)})
        with closing(Mirror(far, copy)) as mirror:
            await mirror.start()
            await mirror.catch_up()
            async with _beside(mirror.run()):
                load = asyncio.create_task(_put(source, args.seconds, "--rate", str(args.rate)))
                probes, reported = await _probe(near, copy, mirror, load)
        async with _beside(_put(source, 3600, "--rate", str(args.rate))):
            paused_s, is_kept = await _switch_over(near, far, copy)
        is_equal = is_kept and not (await compare(near, copy, settle_s=0)).differences
    rate = load.result()
    return [
        ("puts per second", f"{rate:,.0f}", rate >= 0.98 * args.rate),
        ("lag of probes: median, maximum", _spread(probes), max(probes) < 3),
        ("reported lag: median, maximum", _spread(reported), max(reported) < 3),
        ("writers' rate beside marks", f"{beside_marks:.0%}", beside_marks >= 0.9),
        ("writers' rate beside a reader of increments", f"{beside_reader:.0%}", True),
        ("writes paused by the switchover", f"{paused_s:.2f} s", paused_s < 5),
        ("equal afterwards", "yes" if is_equal else "no", is_equal),
    ]


def _spread(seconds: Sequence[float]) -> str:
    return f"{median(seconds):.2f} s, {max(seconds):.2f} s"


@asynccontextmanager
async def _beside(job: Coroutine[Any, Any, Any]) -> AsyncIterator[None]:
    task = asyncio.create_task(job)
    try:
        yield
    finally:
        task.cancel()
        with suppress(asyncio.CancelledError):
            await task


async def _put(endpoints: str, seconds: float, *options: str) -> float:
    """Runs `kvstore bench put`, and returns its rate."""
    line = f"-m kvstore bench put --endpoints {endpoints} --seconds {seconds} --output json"
    load = await asyncio.create_subprocess_exec(
        sys.executable, *line.split(), *options, stdout=asyncio.subprocess.PIPE
    )
    try:
        output, _errors = await load.communicate()
    finally:
        with suppress(ProcessLookupError):
            load.kill()
    if not output:
        CONDITIONS.failed += 1
        return 0.0
    figures = json.loads(output)
    CONDITIONS.failed += figures["failures"]
    CONDITIONS.unsent += figures["overdue"]
    return float(figures["operations_per_second"])


async def _shares_of_writers(source: str, far: AsyncClient) -> tuple[float, float]:
    async def take_marks() -> None:
        while True:
            async with far.snapshot():
                await asyncio.sleep(MARK_INTERVAL_S / 2)
            await asyncio.sleep(MARK_INTERVAL_S / 3)

    async def read_increments() -> None:
        with closing(Increments(far)) as increments:
            await increments.start()
            while True:
                due = asyncio.create_task(asyncio.sleep(MARK_INTERVAL_S))
                async with increments.mark() as mark:
                    async for _entries in mark.changes():
                        pass
                    increments.advance(mark)
                await due

    before = await _put(source, 4)
    async with _beside(take_marks()):
        beside_marks = await _put(source, 4)
    alone = (before + await _put(source, 4)) / 2
    async with _beside(read_increments()):
        return beside_marks / alone, await _put(source, 4) / alone


async def _probe(
    near: AsyncClient, copy: AsyncClient, mirror: Mirror, load: asyncio.Task[float]
) -> tuple[list[float], list[float]]:
    """Returns how long each probe took, and the lags that the mirror reported."""
    reported: list[float] = []

    async def probe(key: str) -> float:
        await near.put(key, "")
        acknowledged_s = time.monotonic()
        while not await copy.exists(key):  # noqa: ASYNC110 - a watch would load the target
            await asyncio.sleep(_PROBE_EVERY_S)
        return time.monotonic() - acknowledged_s

    probes: list[asyncio.Task[float]] = []
    while not load.done():
        probes.append(asyncio.create_task(probe(f"probe/{len(probes)}")))
        reported.append(mirror.status.lag_s or 0.0)
        await asyncio.sleep(3 * _PROBE_EVERY_S)
    return await asyncio.gather(*probes), reported


async def _switch_over(
    near: AsyncClient, far: AsyncClient, copy: AsyncClient
) -> tuple[float, bool]:
    """Returns how long writes were refused, and whether the last acknowledged one was kept."""
    last_s, last = 0.0, b""

    async def write() -> None:
        nonlocal last_s, last
        with suppress(ReadOnly):
            for value in (b"%d" % number for number in count()):
                await near.put("last", value)
                last_s, last = time.monotonic(), value

    async with _beside(write()):
        await asyncio.sleep(2)
        await Switchover(far, copy, b"", print).run()
    return time.monotonic() - last_s, await copy.get("last") == last
