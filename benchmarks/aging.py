"""Measures whether a queue and keys with a TTL become more expensive as more keys are deleted.

One node on this machine, with all keys in one partition. The cost is the node's processor time,
compactions included. Exits with code 1 if a cost ever exceeds three times the first one.
"""

import time
from collections.abc import Callable, Sequence
from typing import Final

from benchmarks.support.local import pids
from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from benchmarks.support.procfs import cpu_seconds_of
from benchmarks.support.report import markdown_table, write_report
from kvstore import Client, LocalCluster

GROWTH_MAX: Final = 3.0
_AT_ONCE: Final = 5000
_COLUMNS: Final = ("jobs or expiries before", "a job (ms)", "a key with a TTL (ms)")
_TTL_S: Final = 0.2
_TTL_PAUSE_S: Final = 0.02

Work = Callable[[Client, range], None]
"""A workload that uses the keys with the given numbers."""


def job_key(number: int) -> str:
    """Returns the key of a job. Later jobs have higher keys."""
    return f"{{jobs}}/{number:09}"


def pass_jobs(client: Client, numbers: range) -> None:
    """Sends jobs through the queue, all at once."""
    client.put_many(dict.fromkeys(map(job_key, numbers), "job"))
    client.delete_range(prefix="{jobs}/")


def sample_jobs(client: Client, numbers: range) -> None:
    """Puts a job at the tail, finds the head and deletes it, one job after the other."""
    for number in numbers:
        client.put(job_key(number), "job")
        (head,) = client.scan_keys(prefix="{jobs}/", limit=1)
        client.delete(head)


def pass_expiries(client: Client, numbers: range) -> None:
    """Lets keys expire, all at once, and waits until the node has removed them."""
    client.put_many({f"{{cache}}/{number}": "value" for number in numbers}, ttl=_TTL_S)
    with client.watch("{cache}/last") as changes:
        client.put("{cache}/last", "value", ttl=_TTL_S)
        next(change for change in changes if change.kind == "expiry")


def sample_expiries(client: Client, numbers: range) -> None:
    """Puts keys with a TTL at a slow rate, so that the node looks for due keys in each tick."""
    for number in numbers:
        client.put(f"{{cache}}/{number}", "value", ttl=_TTL_S)
        time.sleep(_TTL_PAUSE_S)


def costs_ms(age: Work, sample: Work, passed: Sequence[int], samples: int) -> list[float]:
    """Returns a fresh node's CPU time per key, sampled at each total of keys in `passed`."""
    costs = []
    with LocalCluster(nodes=1) as cluster, Client(cluster.endpoints, timeout_s=60) as client:
        nodes, done = pids(cluster), 0
        for count in passed:
            for first in range(done, count, _AT_ONCE):
                age(client, range(first, min(count, first + _AT_ONCE)))
            first, before_s = max(done, count), cpu_seconds_of(nodes)
            done = first + samples
            sample(client, range(first, done))
            costs.append((cpu_seconds_of(nodes) - before_s) * 1000 / samples)
    return costs


def main(arguments: Sequence[str]) -> int:
    """Runs the benchmark with these command-line arguments."""
    parser = parser_for("aging", __doc__)
    parser.add_argument(
        "--passed", default="0,20000,100000,200000,300000", help="keys deleted so far"
    )
    parser.add_argument("--samples", type=int, default=400, help="keys in each measurement")
    args = parser.parse_args(arguments)
    passed = sorted(map(int, args.passed.split(",")))
    jobs = costs_ms(pass_jobs, sample_jobs, passed, args.samples)
    expiries = costs_ms(pass_expiries, sample_expiries, passed, args.samples)
    rows = [
        (f"{count:,}", f"{job_ms:.2f}", f"{expiry_ms:.2f}")
        for count, job_ms, expiry_ms in zip(passed, jobs, expiries, strict=True)
    ]
    about = machine_info() | {"samples": args.samples}
    write_report(args.name, "Costs after many deletes", about, markdown_table(_COLUMNS, rows))
    return int(any(max(costs) > GROWTH_MAX * costs[0] for costs in (jobs, expiries)))
