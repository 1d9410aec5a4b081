"""Shows the timeline of a put and a get, for a program that makes one call at a time.

Runs three local nodes, with 256-byte values. A share of the operations is traced
(docs/operate/traces.md). Each time is the median over the traced operations, counted from the start
of the call. Tracing adds latency, so the last row has the median latency of all calls, most of
which are not traced.

The first table shows what the parts of a put cost on this machine: an echo between two event loops,
and a 4 KiB write with an fdatasync. A put waits for two echoes and one such write.
"""

from __future__ import annotations

import asyncio
import multiprocessing
import os
import tempfile
import threading
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from multiprocessing.connection import Connection
from statistics import median
from typing import Final

import uvloop
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.proto.trace.v1.trace_pb2 import Span
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor
from opentelemetry.sdk.trace.sampling import TraceIdRatioBased

from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from benchmarks.support.report import markdown_table, median_or_zero, write_report
from kvstore import AsyncClient, ClientTraces, LocalCluster

VALUE: Final = bytes(256)
KEYS: Final = 1000
REPETITIONS: Final = 2000
_PAGE: Final = 4096
EXPORT_S: Final = 6.0
"""Nodes and clients export their spans within this time."""


class Collector(ThreadingHTTPServer):
    """Receives spans over OTLP, and stores them by trace id."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.traces: defaultdict[bytes, list[Span]] = defaultdict(list)

    def add_spans(self, body: bytes) -> None:
        """Stores the spans of one export request."""
        for resource in ExportTraceServiceRequest.FromString(body).resource_spans:
            for scope in resource.scope_spans:
                for span in scope.spans:
                    self.traces[span.trace_id].append(span)


class _Handler(BaseHTTPRequestHandler):
    server: Collector

    def do_POST(self) -> None:
        self.server.add_spans(self.rfile.read(int(self.headers["content-length"])))
        self.send_response(200)
        self.end_headers()

    def log_message(self, *_args: object) -> None:
        pass


def main(arguments: Sequence[str]) -> None:
    """Runs the benchmark with these command-line arguments."""
    parser = parser_for("path", __doc__)
    parser.add_argument("--seconds", type=float, default=10.0, help="duration of each load (10)")
    parser.add_argument("--share", type=float, default=0.05, help="fraction to trace (0.05)")
    args = parser.parse_args(arguments)
    tables = [markdown_table(("of this machine", "µs"), _limits())]
    collector = Collector()
    threading.Thread(target=collector.serve_forever, daemon=True).start()
    os.environ["OTEL_EXPORTER_OTLP_ENDPOINT"] = f"http://127.0.0.1:{collector.server_port}"
    with LocalCluster(nodes=3, settings={"traces": "on"}) as cluster:
        for operation in ("put", "get"):
            took_s = asyncio.run(_load(cluster.endpoints, operation, args.seconds, args.share))
            time.sleep(EXPORT_S)
            rows = list(_steps(operation, list(collector.traces.values())))
            rows.append((f"{operation}, not traced", "0", f"{1e6 * median(took_s):,.0f}"))
            tables.append(markdown_table(("step", "from, µs", "to, µs"), rows))
    collector.shutdown()
    write_report(
        args.name, "The path of a put and a get", machine_info() | vars(args), "\n".join(tables)
    )


def _limits() -> list[tuple[str, str]]:
    """Returns the median times of an echo and of a small synced write."""
    ours, theirs = multiprocessing.Pipe()
    server = multiprocessing.get_context("spawn").Process(target=_serve_echoes, args=(theirs,))
    server.start()
    echoes_s = asyncio.run(_echoes(ours.recv()))
    server.terminate()
    server.join()
    writes_s: list[float] = []
    with tempfile.TemporaryFile(dir=".") as file:
        file.write(bytes(REPETITIONS * _PAGE))
        os.fsync(file.fileno())
        for number in range(REPETITIONS):
            began_s = time.perf_counter()
            os.pwrite(file.fileno(), bytes([1]) * _PAGE, number * _PAGE)
            os.fdatasync(file.fileno())
            writes_s.append(time.perf_counter() - began_s)
    return [
        ("an echo", f"{1e6 * median(echoes_s):,.0f}"),
        ("a write with an fdatasync", f"{1e6 * median(writes_s):,.0f}"),
    ]


def _serve_echoes(port: Connection) -> None:
    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while data := await reader.read(_PAGE):
            writer.write(data)

    async def serve() -> None:
        server = await asyncio.start_server(answer, "127.0.0.1", 0)
        port.send(server.sockets[0].getsockname()[1])
        await server.serve_forever()

    uvloop.run(serve())


async def _echoes(port: int) -> list[float]:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    took_s: list[float] = []
    for _ in range(REPETITIONS):
        began_s = time.perf_counter()
        writer.write(VALUE)
        await reader.readexactly(len(VALUE))
        took_s.append(time.perf_counter() - began_s)
    writer.close()
    return took_s


async def _load(endpoints: str, operation: str, seconds: float, share: float) -> list[float]:
    """Runs one caller, and returns the latency of each operation."""
    provider = TracerProvider(sampler=TraceIdRatioBased(share))
    provider.add_span_processor(BatchSpanProcessor(OTLPSpanExporter()))
    took_s: list[float] = []
    async with AsyncClient(endpoints, traces=ClientTraces(provider)) as kv:
        await kv.put_many({f"key/{number}": VALUE for number in range(KEYS)})
        until_s = time.perf_counter() + seconds
        while (began_s := time.perf_counter()) < until_s:
            key = f"key/{len(took_s) % KEYS}"
            await (kv.put(key, VALUE) if operation == "put" else kv.get(key))
            took_s.append(time.perf_counter() - began_s)
    provider.shutdown()
    return took_s


def _steps(operation: str, traces: list[list[Span]]) -> Iterator[tuple[str, str, str]]:
    """Yields the steps of an operation in order, with their median start and end times."""
    begins: defaultdict[str, list[float]] = defaultdict(list)
    ends: defaultdict[str, list[float]] = defaultdict(list)
    for spans in traces:
        root = next((span for span in spans if span.name == operation), None)
        if root is None:
            continue
        for name, span in _named(spans):
            begins[name].append((span.start_time_unix_nano - root.start_time_unix_nano) / 1000)
            ends[name].append((span.end_time_unix_nano - root.start_time_unix_nano) / 1000)
    for name in sorted(
        begins, key=lambda name: (median_or_zero(begins[name]), -median_or_zero(ends[name]))
    ):
        yield name, f"{median_or_zero(begins[name]):,.0f}", f"{median_or_zero(ends[name]):,.0f}"


def _named(spans: list[Span]) -> Iterator[tuple[str, Span]]:
    """Yields each span with a label. The followers' log writes are labeled in finishing order."""
    leader = next((_node(span) for span in spans if span.name == "commit"), "")
    followers = iter(("the first follower", "the second follower"))
    for span in sorted(spans, key=lambda span: span.end_time_unix_nano):
        if not span.name.startswith("log write"):
            yield span.name, span
        elif _node(span) == leader:
            yield "log write of the leader", span
        else:
            yield f"log write of {next(followers, 'others')}", span


def _node(span: Span) -> str:
    """Returns the name of the node that recorded `span`."""
    named = [each.value.string_value for each in span.attributes if each.key == "kvstore.node"]
    return "".join(named)
