"""Measures the CPU time of a put with tracing, by the share of sampled requests.

Two clusters of three local nodes run at the same time, one of them with --traces on. They take the
same puts in turn, in a different order each round. Each put is its own trace, so the measurement
includes a sampling decision per put. The collector discards all spans, and its CPU time is not
counted.
"""

import asyncio
import os
import threading
import time
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from multiprocessing import get_context
from typing import Any, Final

from benchmarks.support.local import pids
from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from benchmarks.support.procfs import cpu_seconds_of
from benchmarks.support.report import markdown_table, median_or_zero, write_report
from kvstore import AsyncClient, ClientTraces, LocalCluster

_WARM_UP_S: Final = 1.0
_KINDS: Final[dict[str, float | None]] = {"off": None, "0%": 0.0, "1%": 0.01, "100%": 1.0}
"""The share of requests that is sampled, or None for tracing off."""


class _Collector(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["content-length"]))
        self.send_response(200)
        self.send_header("content-length", "0")
        self.end_headers()

    def log_message(self, *_args: object) -> None:
        pass


async def _puts(
    endpoints: str, share: float | None, callers: int, seconds: float
) -> tuple[int, float]:
    options: dict[str, Any] = {}
    if share is not None:
        from opentelemetry.sdk.trace import TracerProvider  # noqa: PLC0415
        from opentelemetry.sdk.trace.sampling import ParentBased, TraceIdRatioBased  # noqa: PLC0415

        provider = TracerProvider(sampler=ParentBased(TraceIdRatioBased(share)))
        options["traces"] = ClientTraces(provider)
    done = 0

    async def call(kv: AsyncClient[bytes], number: int, until_s: float) -> None:
        nonlocal done
        while time.monotonic() < until_s:
            await kv.put(f"key/{number}", bytes(256))
            done += 1

    async with AsyncClient(endpoints, timeout_s=60, **options) as kv:
        for length_s in (_WARM_UP_S, seconds):
            done, before_s = 0, time.process_time()
            until_s = time.monotonic() + length_s
            await asyncio.gather(*(call(kv, number, until_s) for number in range(callers)))
        return done, time.process_time() - before_s


def _load(endpoints: str, share: float | None, callers: int, seconds: float) -> tuple[int, float]:
    """Returns the number of puts, and the client's CPU time."""
    return asyncio.run(_puts(endpoints, share, callers, seconds))


def main(arguments: Sequence[str]) -> None:
    """Runs the benchmark with these command-line arguments."""
    parser = parser_for("traces", __doc__)
    parser.add_argument("--rounds", type=int, default=7, help="runs per case (7)")
    parser.add_argument("--seconds", type=float, default=3.0, help="duration of a run (3)")
    parser.add_argument("--callers", type=int, default=128, help="concurrent callers (128)")
    args = parser.parse_args(arguments)
    runs: dict[str, list[tuple[float, float]]] = {kind: [] for kind in _KINDS}
    with ExitStack() as stack:
        collector = ThreadingHTTPServer(("127.0.0.1", 0), _Collector)
        threading.Thread(target=collector.serve_forever, daemon=True).start()
        os.environ["OTEL_EXPORTER_OTLP_ENDPOINT"] = f"http://127.0.0.1:{collector.server_port}"
        without = stack.enter_context(LocalCluster(3))
        traced = stack.enter_context(LocalCluster(3, settings={"traces": "on"}))
        kinds = list(_KINDS)
        for number in range(args.rounds * len(kinds)):
            kind = kinds[(number + number // len(kinds)) % len(kinds)]
            cluster = without if kind == "off" else traced
            nodes = pids(cluster)
            with ProcessPoolExecutor(1, get_context("spawn")) as client:
                before_s = cpu_seconds_of(nodes)
                asked = (cluster.endpoints, _KINDS[kind], args.callers, args.seconds)
                done, client_s = client.submit(_load, *asked).result()
            # The nodes' CPU time includes the warm-up, so add an estimate of its puts.
            puts = done * (1 + _WARM_UP_S / args.seconds)
            nodes_s = cpu_seconds_of(nodes) - before_s
            runs[kind].append((nodes_s / puts * 1e6, client_s / done * 1e6))
            print(f"{kind}: nodes {runs[kind][-1][0]:.0f} µs, client {runs[kind][-1][1]:.0f} µs")
    rows = []
    for kind, found in runs.items():
        for_nodes, for_client = zip(*found, strict=True)
        cells = [
            f"{median_or_zero(each):.0f} ({min(each):.0f} to {max(each):.0f})"
            for each in (for_nodes, for_client)
        ]
        rows.append((kind, *cells))
    table = markdown_table(("sampled", "three nodes, µs a put", "client, µs a put"), rows)
    write_report(args.name, "What traces cost", machine_info() | vars(args), table)
