"""Measures the workloads on one durable Redis, and on gateways without and with a hash tag."""

import sys
from collections.abc import Sequence
from pathlib import Path
from statistics import median
from typing import Final

import redis

from benchmarks.redis.applications.workloads import WORKLOADS, Workload
from benchmarks.redis.servers import durable_redis, gateways
from benchmarks.support.report import markdown_table

TAGGED_PREFIX: Final = "{jobs}/"
_COLUMNS: Final = (
    *("", "Redis", "default prefix", "of Redis"),
    *(f"`--prefix '{TAGGED_PREFIX}'`", "of Redis"),
)


def compare_applications(endpoints: str, folder: Path, names: Sequence[str], rounds: int) -> str:
    """Returns a table of the medians of `rounds` rounds, in which the servers take turns."""
    with (
        durable_redis(folder) as theirs,
        gateways(endpoints, 1) as (spread,),
        gateways(endpoints, 1, f"--prefix={TAGGED_PREFIX}") as (tagged,),
    ):
        urls = [f"redis://{address}" for address in (theirs, spread, tagged)]
        return markdown_table(_COLUMNS, [_row(WORKLOADS[name], urls, rounds) for name in names])


def _row(workload: Workload, urls: Sequence[str], rounds: int) -> list[object]:
    rates = []
    for number in range(1, rounds + 1):
        rates.append([_measure(workload, url) for url in urls])
        figures = ", ".join(f"{rate:,.0f}" for rate in rates[-1])
        print(f"{workload.title}, round {number} of {rounds}: {figures}", file=sys.stderr)
    row: list[object] = [workload.title, f"{median(each[0] for each in rates):,.0f}"]
    for side in (1, 2):
        row.append(f"{median(each[side] for each in rates):,.0f}")
        row.append(f"{median(each[side] / each[0] for each in rates):.3f}")
    return row


def _measure(workload: Workload, url: str) -> float:
    with redis.Redis.from_url(url) as client:
        client.flushdb()
    return workload.run(url, workload.size)
