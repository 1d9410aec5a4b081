"""Measures the CPU time of one gRPC call with grpcio, and with kvstore's own HTTP/2 framing.

A client calls a server in another process, which answers each `Get` with an empty response. Both
use asyncio and the same protobuf messages. A round is one run of each, in shuffled order.

example:
  python -m benchmarks framing --callers 1,16
"""

import asyncio
import socket
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from multiprocessing import get_context
from multiprocessing.connection import Connection
from statistics import median
from typing import Any, Final

import grpc

from benchmarks.etcd.run import shuffled_rounds
from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from benchmarks.support.report import markdown_table, write_report
from kvstore.client.transport.channel import DirectChannel
from kvstore.generated.kvstore.v1.kv_pb2 import GetRequest, GetResponse
from kvstore.net.http2.handler import Handler
from kvstore.net.methods import Method
from kvstore.server.service.server import NodeServer
from kvstore.system.machine import new_event_loop

_GET: Final = Method(GetRequest, GetResponse)
_REQUEST: Final = GetRequest(key=b"key")
_LIBRARIES: Final = ("grpcio", "kvstore")
_TIMEOUT_S: Final = 30.0
_WARM_UP_CALLS: Final = 200

Call = Callable[[], Awaitable[object]]


def main(arguments: Sequence[str]) -> None:
    """Runs the benchmark with these command-line arguments."""
    parser = parser_for("framing", __doc__)
    parser.add_argument("--callers", default="1,16", help="concurrent callers (%(default)s)")
    parser.add_argument("--rounds", type=int, default=5, help="runs of each library (5)")
    parser.add_argument("--calls", type=int, default=2000, help="calls in each run (2000)")
    args = parser.parse_args(arguments)
    counts = [int(each) if each.isdigit() else 0 for each in args.callers.split(",")]
    if min(args.rounds, args.calls, *counts) <= 0:
        parser.error("--callers, --rounds and --calls must be positive numbers")
    about = machine_info() | {"rounds": args.rounds, "calls": args.calls}
    write_report(args.name, "The cost of one call", about, table(counts, args.rounds, args.calls))


def table(caller_counts: Sequence[int], rounds: int, calls: int) -> str:
    """Returns the medians of the CPU time of a call, and of its ratio between the libraries."""
    rows = []
    with _server("grpcio") as theirs, _server("kvstore") as ours:
        servers = {"grpcio": theirs, "kvstore": ours}
        for callers in caller_counts:
            runs: dict[str, list[tuple[float, float]]] = {name: [] for name in _LIBRARIES}
            for order in shuffled_rounds(_LIBRARIES, rounds, "framing"):
                for name in order:
                    with asyncio.Runner(loop_factory=new_event_loop) as runner:
                        runs[name].append(runner.run(_run(name, *servers[name], callers, calls)))
            times = [median(run[end] for run in runs[name]) for name in runs for end in (0, 1)]
            ratio = median(sum(one) / sum(two) for one, two in zip(*runs.values(), strict=True))
            rows.append([callers, *(f"{each:.0f} µs" for each in times), f"{ratio:.1f}"])
    ends = [f"{name}, {end}" for name in _LIBRARIES for end in ("client", "server")]
    return markdown_table(["callers", *ends, "ratio of the sums"], rows)


async def _run(
    library: str, address: str, server_cpu_s: Callable[[], float], callers: int, calls: int
) -> tuple[float, float]:
    """Returns the CPU time of one call in the client and in the server, in µs."""

    async def repeat(call: Call, count: int) -> None:
        for _ in range(count):
            await call()

    each = max(1, calls // callers)
    async with _client(library, address) as call:
        await repeat(call, _WARM_UP_CALLS)
        client_s, server_s = time.process_time(), server_cpu_s()
        await asyncio.gather(*(repeat(call, each) for _ in range(callers)))
        client_s, server_s = time.process_time() - client_s, server_cpu_s() - server_s
    return 1e6 * client_s / (each * callers), 1e6 * server_s / (each * callers)


@asynccontextmanager
async def _client(library: str, address: str) -> AsyncIterator[Call]:
    if library == "grpcio":
        async with grpc.aio.insecure_channel(address) as theirs:
            get = theirs.unary_unary(
                _GET.path, GetRequest.SerializeToString, GetResponse.FromString
            )
            yield lambda: get(_REQUEST, timeout=_TIMEOUT_S)
        return
    ours = DirectChannel(address)
    try:
        yield lambda: ours.call(_GET, _REQUEST, _TIMEOUT_S)
    finally:
        await ours.close()


@contextmanager
def _server(library: str) -> Iterator[tuple[str, Callable[[], float]]]:
    """Runs a server process. Yields its address, and a function that returns its CPU time."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        address = f"127.0.0.1:{free.getsockname()[1]}"
    context = get_context("spawn")
    pipe, its_end = context.Pipe()
    process = context.Process(target=_serve, args=(library, address, its_end), daemon=True)
    process.start()
    its_end.close()

    def cpu_s() -> float:
        pipe.send(None)
        return float(pipe.recv())

    try:
        cpu_s()  # waits until the server is ready
        yield address, cpu_s
    finally:
        process.kill()
        process.join()
        pipe.close()


async def _get(_request: GetRequest, _context: object) -> GetResponse:
    return GetResponse()


def _serve(library: str, address: str, pipe: Connection) -> None:
    async def start() -> Any:
        codecs = GetRequest.FromString, GetResponse.SerializeToString
        if library == "kvstore":
            ours = NodeServer(address)
            await ours.start([{_GET.path: Handler(_get, *codecs)}])
            return ours
        _, service, name = _GET.path.split("/")
        handlers = {name: grpc.unary_unary_rpc_method_handler(_get, *codecs)}
        theirs = grpc.aio.server(handlers=[grpc.method_handlers_generic_handler(service, handlers)])
        theirs.add_insecure_port(address)
        await theirs.start()
        return theirs

    loop = new_event_loop()
    _running = loop.run_until_complete(start())
    loop.add_reader(pipe, lambda: pipe.send(pipe.recv() or time.process_time()))
    loop.run_forever()
