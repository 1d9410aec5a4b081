"""Measures the cost and the fairness of cross-partition transactions.

Runs three local nodes with default settings and one client process. One caller alternates over
several rounds between a put, two puts in one transaction, and a transfer that reads and writes two
of 10,000 accounts. The first two are also measured with a pause after each operation, because
otherwise the cleanup of one transaction takes CPU time from the next.

Then 64 callers run transfers among 10,000 accounts, and among 10. As a baseline, they run the
minimum work of a transfer without a transaction: two gets, then three increments. Figures are
medians.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from random import Random
from typing import Any, Final

from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from benchmarks.support.report import markdown_table, median_or_zero, write_report
from kvstore import AsyncClient, LocalCluster

ACCOUNTS: Final = 10_000
FEW: Final = 10
CALLERS: Final = 64
FIELDS: Final = ("per_s", "p50_ms", "p99_ms", "tries", "least")
PAUSE_S: Final = 0.01
_TIMEOUT_S: Final = 60.0

Work = Callable[[Random], Awaitable[int]]
"""One operation of a caller. Returns the number of attempts that it took."""
Runs = dict[str, list[dict[str, float]]]
"""The figures of each run, by case name."""


def main(arguments: Sequence[str]) -> None:
    """Runs the benchmark with these command-line arguments."""
    parser = parser_for("transactions", __doc__)
    parser.add_argument("--rounds", type=int, default=3, help="runs per case (3)")
    parser.add_argument("--seconds", type=float, default=5.0, help="duration of a run (5)")
    args = parser.parse_args(arguments)
    with LocalCluster(nodes=3) as cluster:
        about = machine_info(cluster.data_dir) | {"rounds": args.rounds, "seconds": args.seconds}
        runs = asyncio.run(_measure(cluster.endpoints, args.rounds, args.seconds))
    found = {
        name: {each: median_or_zero([one[each] for one in of]) for each in FIELDS}
        for name, of in runs.items()
    }
    rows = [(name, *(f"{of[field]:g}" for field in FIELDS)) for name, of in found.items()]
    columns = ("", "per second", "p50 (ms)", "p99 (ms)", "tries", "the least of the mean")
    table = markdown_table(columns, rows)
    write_report(args.name, "Transactions over several partitions", about, table)


async def _measure(endpoints: str, rounds: int, seconds: float) -> Runs:
    async with AsyncClient(endpoints, timeout_s=_TIMEOUT_S) as kv:
        await kv.put_many({_account(number): "1000" for number in range(ACCOUNTS)})

        async def put(random: Random) -> int:
            await kv.put(_account(random.randrange(ACCOUNTS)), "1000")
            return 1

        async def put_two(random: Random) -> int:
            return await _run(kv, lambda txn: _put_both(txn, *random.sample(range(ACCOUNTS), 2)))

        def transfers(accounts: int) -> Work:
            async def transfer(random: Random) -> int:
                pair = random.sample(range(accounts), 2)
                return await _run(kv, lambda txn: _transfer(txn, *pair))

            return transfer

        async def parts(random: Random) -> int:
            source, target = map(_account, random.sample(range(ACCOUNTS), 2))
            await kv.get_many([source, target])
            await kv.increment(source, -1)
            await asyncio.gather(kv.increment(target), kv.increment(source, 0))
            return 1

        work: dict[str, tuple[Work, int, float]] = {
            "a put, 1 caller": (put, 1, 0.0),
            "two puts, 1 caller": (put_two, 1, 0.0),
            "a transfer, 1 caller": (transfers(ACCOUNTS), 1, 0.0),
            "a put, 1 caller that pauses": (put, 1, PAUSE_S),
            "two puts, 1 caller that pauses": (put_two, 1, PAUSE_S),
            f"transfers, {CALLERS} callers, {ACCOUNTS:,} accounts": (
                transfers(ACCOUNTS),
                CALLERS,
                0.0,
            ),
            f"their gets and increments alone, {CALLERS} callers": (parts, CALLERS, 0.0),
            f"transfers, {CALLERS} callers, {FEW} accounts": (transfers(FEW), CALLERS, 0.0),
        }
        runs: Runs = {name: [] for name in work}
        for number in range(rounds):
            for name, (operation, callers, pause_s) in work.items():
                runs[name].append(await _load(operation, callers, pause_s, seconds, number))
        return runs


async def _run(kv: AsyncClient, function: Callable[[Any], Awaitable[None]]) -> int:
    attempts = 0

    async def counted(txn: Any) -> None:
        nonlocal attempts
        attempts += 1
        await function(txn)

    await kv.run(counted)
    return attempts


async def _put_both(txn: Any, one: int, other: int) -> None:
    txn.put(_account(one), "1000")
    txn.put(_account(other), "1000")


async def _transfer(txn: Any, source: int, target: int) -> None:
    held = await txn.get_many([_account(source), _account(target)])
    txn.put(_account(source), b"%d" % (int(held[_account(source)]) - 1))
    txn.put(_account(target), b"%d" % (int(held[_account(target)]) + 1))


async def _load(
    operation: Work, callers: int, pause_s: float, seconds: float, seed: int
) -> dict[str, float]:
    """Runs `callers` for `seconds`. Each sleeps for `pause_s` after every operation."""
    took_s: list[list[float]] = [[] for _ in range(callers)]
    attempts = 0
    until_s = time.perf_counter() + seconds

    async def call(number: int) -> None:
        nonlocal attempts
        random = Random(f"{seed} {number}")
        while (began_s := time.perf_counter()) < until_s:
            took = await operation(random)
            attempts += took
            took_s[number].append(time.perf_counter() - began_s)
            if pause_s:
                await asyncio.sleep(pause_s)

    await asyncio.gather(*(call(number) for number in range(callers)))
    every = sorted(each for of in took_s for each in of)
    return {
        "per_s": round(len(every) / seconds),
        "p50_ms": 1000 * every[len(every) // 2],
        "p99_ms": 1000 * every[len(every) * 99 // 100],
        "tries": attempts / len(every),
        "least": min(map(len, took_s)) * callers / len(every),
    }


def _account(number: int) -> bytes:
    return b"account/%d" % number
