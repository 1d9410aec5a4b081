"""Traces of real nodes: the spans of a put as a collector receives them, and collector outages."""

import socket
import threading
import time
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import pairwise
from pathlib import Path

import pytest
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.proto.trace.v1.trace_pb2 import Span
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor

from kvstore import Client, ClientTraces, LocalCluster
from tests.net.http2.support import unused_port
from tests.support.waiting import block_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]

SLACK_NS = 2_000_000


class Collector:
    """Receives spans by OTLP over HTTP, and stores them."""

    def __init__(self) -> None:
        self.spans: dict[bytes, Span] = {}
        collector = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers["content-length"]))
                for resource in ExportTraceServiceRequest.FromString(body).resource_spans:
                    for scope in resource.scope_spans:
                        collector.spans.update({span.span_id: span for span in scope.spans})
                self.send_response(200)
                self.send_header("content-length", "0")
                self.end_headers()

            def log_message(self, *_args: object) -> None:
                pass

        self.server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.endpoint = f"http://127.0.0.1:{self.server.server_port}"
        self.thread = threading.Thread(target=self.server.serve_forever)

    def __enter__(self) -> Collector:
        self.thread.start()
        return self

    def __exit__(self, *_error: object) -> None:
        self.server.shutdown()
        self.thread.join()
        self.server.server_close()

    def under(self, parent: Span) -> dict[str, Span]:
        """The children of a span, by their names."""
        return {
            span.name: span
            for span in list(self.spans.values())
            if span.parent_span_id == parent.span_id
        }

    def named(self, name: str) -> list[Span]:
        return [span for span in list(self.spans.values()) if span.name == name]


@pytest.fixture
def collector(monkeypatch: pytest.MonkeyPatch) -> Iterator[Collector]:
    with Collector() as collector:
        monkeypatch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", collector.endpoint)
        monkeypatch.setenv("OTEL_BSP_SCHEDULE_DELAY", "100")
        yield collector


def within(inner: Span, outer: Span) -> bool:
    """Returns whether `inner` lies within `outer`, allowing for clock skew between processes."""
    return (
        outer.start_time_unix_nano - SLACK_NS <= inner.start_time_unix_nano
        and inner.end_time_unix_nano <= outer.end_time_unix_nano + SLACK_NS
    )


def test_the_trace_of_a_put_shows_its_stages_and_the_log_write_of_each_replica(
    collector: Collector, tmp_path: Path
) -> None:
    provider = TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(OTLPSpanExporter()))
    with (
        LocalCluster(data_dir=tmp_path, settings={"traces": "on"}) as cluster,
        Client(cluster.endpoints, traces=ClientTraces(provider), timeout_s=20) as kv,
    ):
        kv.put("greeting", "hello")
        block_until(lambda: bool(collector.named("put") and collector.named("write")))
        (put,) = collector.named("put")
        write = collector.under(put)["write"]
        block_until(lambda: {"wait", "commit", "apply", "answer"} <= collector.under(write).keys())
        commit = collector.under(write)["commit"]
        block_until(lambda: len(collector.under(commit)) == 4)

    stages = collector.under(write)
    assert within(write, put)
    assert all(within(stage, write) for stage in stages.values())
    order = [stages[name] for name in ("wait", "commit", "apply", "answer")]
    for earlier, later in pairwise(order):
        assert earlier.end_time_unix_nano <= later.start_time_unix_nano

    disks = collector.under(commit)
    round_ = disks.pop("round")
    assert disks.keys() == {"log write on n1", "log write on n2", "log write on n3"}
    first, second, _last = sorted(disk.end_time_unix_nano for disk in disks.values())
    assert round_.start_time_unix_nano == commit.start_time_unix_nano
    assert commit.start_time_unix_nano < first
    assert second <= commit.end_time_unix_nano + SLACK_NS, "two of three disks make a majority"
    assert b"greeting" not in b"".join(
        span.SerializeToString() for span in collector.spans.values()
    )


def serve_without_collector(endpoint: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    """Runs a node whose spans cannot be exported to `endpoint`, and returns its log."""
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", f"http://{endpoint}")
    monkeypatch.setenv("OTEL_BSP_SCHEDULE_DELAY", "10")
    traces = ClientTraces(TracerProvider())  # it exports nothing, and samples all
    with LocalCluster(1, data_dir=tmp_path, settings={"traces": "on"}) as cluster:
        with Client(cluster.endpoints, traces=traces, timeout_s=20) as kv:
            for number in range(500):
                kv.put(f"key/{number}", "value")
            block_until(lambda: "traces are lost" in cluster.logs("n1"))
            kv.put("last", "value")
        began_s = time.monotonic()
        cluster.stop("n1")
        assert time.monotonic() - began_s < 10
        return cluster.logs("n1")


def test_an_unreachable_collector_loses_only_the_spans(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    log = serve_without_collector(f"127.0.0.1:{unused_port()}", tmp_path, monkeypatch)
    assert log.count("traces are lost") <= 2


def test_an_unresponsive_collector_does_not_block_shutdown(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        log = serve_without_collector(f"127.0.0.1:{silent.getsockname()[1]}", tmp_path, monkeypatch)
    assert log.count("traces are lost") <= 2
    assert "event=stopped" in log
