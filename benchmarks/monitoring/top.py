"""Measures how much `kvstore top` slows down a cluster under load.

A cluster of three nodes takes the same puts alternately with and without `kvstore top`, which polls
all nodes for their status, metrics and hot keys every two seconds. Figures are medians, and ratios
are computed within each round.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext

from benchmarks.security import run
from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from benchmarks.support.report import markdown_table, median_or_zero, write_report
from kvstore import LocalCluster


def main(arguments: Sequence[str]) -> None:
    """Runs the benchmark with these command-line arguments."""
    parser = parser_for("top", __doc__)
    parser.add_argument("--rounds", type=int, default=9, help="pairs of runs (9)")
    parser.add_argument("--seconds", type=float, default=4.0, help="duration of a run (4)")
    parser.add_argument("--callers", type=int, default=256, help="concurrent callers (256)")
    args = parser.parse_args(arguments)
    alone: list[tuple[float, float]] = []
    watched: list[tuple[float, float]] = []
    with LocalCluster(3) as cluster:
        about = machine_info(cluster.data_dir) | vars(args)
        for number in range(args.rounds):
            for is_watched in (number % 2 == 0, number % 2 == 1):
                with top(cluster) if is_watched else nullcontext():
                    found = run(cluster, "put", args.callers, args.seconds)
                (watched if is_watched else alone).append(found)
    rows = [
        (name, *(f"{median_or_zero([one[figure] for one in of]):,.0f}" for figure in (0, 1)))
        for name, of in (("alone", alone), ("watched", watched))
    ]
    ratios = [
        median_or_zero(
            [one[figure] / base[figure] for one, base in zip(watched, alone, strict=True)]
        )
        for figure in (0, 1)
    ]
    rows.append(("ratio", *(f"{ratio:.3f}" for ratio in ratios)))
    table = markdown_table(("", "puts per second", "CPU of nodes and client (µs)"), rows)
    write_report(args.name, "What `kvstore top` costs", about, table)


@contextmanager
def top(cluster: LocalCluster) -> Iterator[None]:
    """Runs `kvstore top` against the cluster."""
    process = subprocess.Popen(
        [sys.executable, "-m", "kvstore", "top", "--interval", "2s", "--output", "json"],
        env=os.environ | {"KVSTORE_ENDPOINTS": cluster.endpoints},
        stdout=subprocess.DEVNULL,
    )
    try:
        yield
    finally:
        process.terminate()
        process.wait()
