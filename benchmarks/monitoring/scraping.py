"""Measures how long a metrics scrape takes and blocks the event loop, by number of partitions.

One node runs in this process and leads all partitions, each of which has served writes and reads.
Times are CPU time. While the node renders its metrics, another task runs in every turn of the event
loop, and records the longest gap between two turns. Each figure is the median over the scrapes.
"""

from __future__ import annotations

import asyncio
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from statistics import median

import structlog

from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from benchmarks.support.report import markdown_table, write_report
from kvstore import AsyncClient
from kvstore.local.plan import free_ports
from kvstore.metrics.report import render_metrics
from kvstore.node.node import Node
from kvstore.node.process import real_dependencies
from kvstore.node.settings.settings_sources import load_settings
from kvstore.system.machine import new_event_loop
from kvstore.system.real import SystemClock

_KEYS_PER_PARTITION = 20


def main(arguments: Sequence[str]) -> None:
    """Runs the benchmark with these command-line arguments."""
    parser = parser_for("scraping", __doc__)
    parser.add_argument("--partitions", default="16,256,1024", help="counts to try (16,256,1024)")
    parser.add_argument("--scrapes", type=int, default=50, help="scrapes per case (50)")
    args = parser.parse_args(arguments)
    structlog.configure(processors=[_drop_log_event])
    rows = []
    for partitions in map(int, args.partitions.split(",")):
        with asyncio.Runner(loop_factory=new_event_loop) as runner:
            rows.append((partitions, *runner.run(_scrape(partitions, args.scrapes))))
    table = markdown_table(("partitions", "lines", "a scrape (ms)", "longest wait (ms)"), rows)
    write_report(args.name, "What a scrape costs", machine_info() | vars(args), table)


def _drop_log_event(*_logged: object) -> str:
    raise structlog.DropEvent


async def _scrape(partitions: int, scrapes: int) -> tuple[int, str, str]:
    """Returns the number of lines of a scrape, its duration, and the event loop's longest stall."""
    with tempfile.TemporaryDirectory() as folder:
        node = await _start(partitions, Path(folder))
        took_ms, waits_ms, lines = [], [], 0
        for _ in range(scrapes):
            writing = asyncio.create_task(render_metrics(node.metric_sources))
            began_s = before_s = time.process_time()
            longest_s = 0.0
            while not writing.done():
                await asyncio.sleep(0)
                now_s = time.process_time()
                longest_s, before_s = max(longest_s, now_s - before_s), now_s
            took_ms.append(1000 * (before_s - began_s))
            waits_ms.append(1000 * longest_s)
            lines = writing.result().count("\n")
        await node.stop()
    return lines, f"{median(took_ms):.1f}", f"{median(waits_ms):.1f}"


async def _start(partitions: int, folder: Path) -> Node:
    (port,) = free_ports("127.0.0.1", 1)
    address = f"127.0.0.1:{port}"
    settings = load_settings(
        {
            "node_id": "n1",
            "listen": address,
            "initial_nodes": f"n1={address}",
            "data_dir": str(folder / "n1"),
            "partitions": partitions,
            "replicas": 1,
        }
    )
    node = await Node.start(
        settings, real_dependencies(asyncio.get_running_loop(), SystemClock(), {})
    )
    await node.confirm_address()
    keys = [f"key-{number}" for number in range(_KEYS_PER_PARTITION * partitions)]
    async with AsyncClient(address, timeout_s=60) as kv:
        await kv.put_many(dict.fromkeys(keys, "value"))
        await kv.get_many(keys)
    return node
