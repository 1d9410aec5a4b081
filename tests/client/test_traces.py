"""Client operations become tracing spans, and sampled ones send their context to the nodes."""

import asyncio
import subprocess
import sys
from collections.abc import Iterator

import pytest
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.sdk.trace.sampling import ALWAYS_OFF

from kvstore import AsyncClient, Client, ClientTraces, NotANumber, Put
from kvstore.codec.command import OperationKind
from kvstore.generated.kvstore.v1 import kv_pb2
from tests.client.fake_cluster import FakeCluster
from tests.client.memory_world import CallFault, World
from tests.support.waiting import until


class Program:
    """A program that traces what it does, and keeps its spans."""

    def __init__(self, *, sampled: bool = True) -> None:
        self.exporter = InMemorySpanExporter()
        self.provider = TracerProvider(sampler=None if sampled else ALWAYS_OFF)
        self.provider.add_span_processor(SimpleSpanProcessor(self.exporter))
        self.tracer = self.provider.get_tracer("program")
        self.traces = ClientTraces(self.provider)

    @property
    def spans(self) -> dict[str, ReadableSpan]:
        """The finished spans, by name."""
        return {span.name: span for span in self.exporter.get_finished_spans()}


@pytest.fixture
def program() -> Iterator[Program]:
    program = Program()
    yield program
    program.provider.shutdown()


async def test_an_operation_creates_a_child_span_of_the_current_span(
    cluster: FakeCluster, program: Program
) -> None:
    async with AsyncClient(cluster.endpoints, traces=program.traces) as kv:
        with program.tracer.start_as_current_span("request") as request:
            await kv.put("secret key", "secret value")
    put = program.spans["put"]
    assert put.kind.name == "CLIENT"
    assert put.parent is not None
    assert put.parent.span_id == request.get_span_context().span_id
    assert put.attributes is not None
    assert put.attributes["db.system.name"] == "kvstore"
    assert put.attributes["db.operation.name"] == "put"
    address = f"{put.attributes['server.address']}:{put.attributes['server.port']}"
    assert address in cluster.endpoints
    assert "secret" not in put.to_json()


async def test_an_operation_that_calls_other_operations_creates_one_span(
    cluster: FakeCluster, program: Program
) -> None:
    async with AsyncClient(cluster.endpoints, traces=program.traces) as kv:
        await kv.put("a", "1", if_absent=True)
        await kv.prefixed("p/").increment("n")
        await kv.apply(Put("b", "2"))
        await kv.put_many({"c": "3", "d": "4"})
    names = [span.name for span in program.exporter.get_finished_spans()]
    assert names == ["put", "increment", "put", "put_many"]
    attributes = program.spans["put_many"].attributes
    assert attributes is not None
    assert attributes["db.operation.batch.size"] == 2


async def test_the_renewal_of_a_lock_has_a_span_of_its_own(
    cluster: FakeCluster, program: Program
) -> None:
    async with AsyncClient(cluster.endpoints, traces=program.traces) as kv:
        with program.tracer.start_as_current_span("request"):
            async with kv.lock("nightly", ttl=0.9):
                await until(lambda: "touch" in program.spans)
    assert not program.spans["request"].attributes


async def test_sync_client_operations_create_child_spans_too(
    cluster: FakeCluster, program: Program
) -> None:
    def work() -> None:
        with (
            Client(cluster.endpoints, traces=program.traces) as kv,
            program.tracer.start_as_current_span("request"),
        ):
            kv.get("a")
            kv.run(lambda txn: txn.get("a"))

    await asyncio.to_thread(work)
    for name in ("get", "run"):
        parent = program.spans[name].parent
        assert parent is not None
        assert parent == program.spans["request"].get_span_context()


async def test_a_failure_marks_the_span_and_does_not_quote_the_error(
    cluster: FakeCluster, program: Program
) -> None:
    async with AsyncClient(cluster.endpoints, traces=program.traces) as kv:
        await kv.put("secret", "no number")
        with pytest.raises(NotANumber):
            await kv.increment("secret")
    span = program.spans["increment"]
    assert span.status.status_code.name == "ERROR"
    assert span.attributes is not None
    assert span.attributes["error.type"] == "NotANumber"
    assert span.attributes["kvstore.outcome"] == "definite"
    assert "secret" not in span.to_json()


@pytest.mark.parametrize("sampled", [True, False])
def test_only_sampled_operations_send_their_trace_context_to_the_node(sampled: bool) -> None:
    program, world = Program(sampled=sampled), World(iter(()))

    async def main() -> None:
        async with world.client(traces=program.traces) as kv:
            await kv.put("a", "1")

    world.run(main)
    assert [len(request.traced) for request in world.sent] == [int(sampled)]
    assert "put" in program.spans or not sampled
    if sampled:
        context = program.spans["put"].get_span_context()
        assert context is not None
        span = context.trace_id.to_bytes(16) + context.span_id.to_bytes(8)
        assert list(world.sent[0].traced) == [kv_pb2.Traced(section=0, span=span)]


def test_retries_are_recorded_as_span_events() -> None:
    program, world = Program(), World(iter((CallFault.REFUSED, CallFault.LOST)))

    async def main() -> None:
        async with world.client(traces=program.traces) as kv:
            await kv.put("a", "1")

    world.run(main)
    events = program.spans["put"].events
    assert [event.name for event in events] == ["retry"] * (len(world.sent) - 1)
    reasons = [(event.attributes or {})["kvstore.reason"] for event in events]
    assert reasons[:2] == ["again", "unknown"]


def test_a_write_that_outlives_its_span_leaves_the_span_alone(caplog) -> None:
    program, world = Program(), World(iter((CallFault.REFUSED,)))

    async def main() -> None:
        async with world.client(traces=program.traces) as kv:
            dispatcher, deadline_s = await kv._core.begin(None)
            with program.tracer.start_as_current_span("commit"):
                cleanup = dispatcher.write_in_background(
                    OperationKind.PUT, b"a", b"", deadline_s, 1
                )
            await cleanup

    world.run(main)
    assert (len(world.sent), caplog.messages) == (2, [])


def test_without_opentelemetry_the_client_works_and_tracing_says_what_to_install() -> None:
    script = """
import sys
sys.modules["opentelemetry"] = None  # as if it were not installed
from kvstore import AsyncClient, Client, ClientTraces
Client("127.0.0.1:1").close()
try:
    ClientTraces()
except ImportError as problem:
    print(problem)
"""
    ran = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    assert "pip install opentelemetry-sdk" in ran.stdout
