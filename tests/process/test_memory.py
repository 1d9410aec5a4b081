"""Values of 1 MB do not pile up in a node or a gateway, whether their calls succeed or not."""

import asyncio
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, nullcontext

import grpc
import pytest

from benchmarks.client.watchers import watcher_process
from benchmarks.support.local import elections
from benchmarks.support.procfs import resident_bytes
from kvstore import AsyncClient, LocalCluster
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.local.plan import HOST
from tests.redis.processes import connected, gateway
from tests.redis.server.conftest import encoded
from tests.support.linux import needs_proc

pytestmark = [
    pytest.mark.process,
    pytest.mark.timeout(600),
    needs_proc,
]

BUDGET_BYTES = 512 << 20
VALUE = b"v" * 1_000_000
AT_ONCE = 16


@pytest.fixture
def nodes() -> Iterator[LocalCluster]:
    with LocalCluster(3, partitions=2, settings={"memory_bytes": BUDGET_BYTES}) as cluster:
        yield cluster
        cluster.kill_all()


def put(nodes: LocalCluster, rounds: int, timeout_s: float, **fields: object) -> set[str]:
    """Sends puts to n1, checks its memory after each round, and returns the status codes."""
    request = pb.PutRequest(key=b"page", value=VALUE, ttl_ms=600_000, **fields)
    pid, codes = nodes.status()[0].pid, set()
    with grpc.insecure_channel(nodes.addresses["n1"]) as channel:
        call = channel.unary_unary("/kvstore.v1.KV/Put")
        for _ in range(rounds):
            calls = [call.future(request.SerializeToString(), timeout_s) for _ in range(AT_ONCE)]
            codes |= {each.code().name for each in calls}
            assert resident_bytes(pid) < BUDGET_BYTES
    return codes


def lose_majority(nodes: LocalCluster) -> None:
    nodes.pause("n2")
    nodes.pause("n3")


def test_a_node_stays_within_its_budget(nodes: LocalCluster) -> None:
    assert "OK" in put(nodes, 8, 60)
    assert "FAILED_PRECONDITION" in put(nodes, 4, 60, if_absent=True)
    lose_majority(nodes)
    assert "OK" not in put(nodes, 30, 0.2)
    assert resident_bytes(nodes.status()[0].pid) < 0.6 * BUDGET_BYTES  # failed puts keep no value


@pytest.mark.chaos
async def test_with_10_000_watchers_large_values_cause_no_election_and_fit_the_budget(
    nodes: LocalCluster,
) -> None:
    async with AsyncExitStack() as stack:
        kv = await stack.enter_async_context(AsyncClient(nodes.endpoints, timeout_s=60))
        await kv.count()
        before, processes = await kv.status(), 4
        for first in range(processes):
            watchers = await stack.enter_async_context(watcher_process("grpc", nodes.endpoints))
            await watchers.call("start", first, 10_000, processes)
        assert "OK" in await asyncio.to_thread(put, nodes, 20, 60)
        assert elections(before, await kv.status()) == 0
        lose_majority(nodes)
        assert "OK" not in await asyncio.to_thread(put, nodes, 60, 0.3)


@pytest.mark.parametrize("has_majority", [True, False])
def test_a_gateway_grows_by_less_than_200_mib(nodes: LocalCluster, has_majority: bool) -> None:
    def replies(rounds: int, command: str, *values: bytes, leaves: bool = False) -> set[str]:
        """Returns the first words of the replies to AT_ONCE clients, each with its own key. With
        `leaves`, each request has a connection of its own, and ends its input."""

        def client(key: int) -> set[str]:
            words = set()
            for _ in range(rounds):
                with connected(port) if leaves else nullcontext(connections[key]) as connection:
                    connection.file.write(encoded(f"{command} {key}", *values))
                    connection.file.flush()
                    if leaves:
                        connection.socket.shutdown(socket.SHUT_WR)
                    words.add(connection.next().split()[0])
                assert resident_bytes(process.pid) - before < 200 << 20
            return words

        with ThreadPoolExecutor(AT_ONCE) as pool:
            return set().union(*pool.map(client, range(AT_ONCE)))

    flags = f"--endpoints={nodes.endpoints}", f"--listen={HOST}:0"
    timeout = f"--timeout={60 if has_majority else 0.3}"
    with gateway(*flags, timeout) as (process, port), ExitStack() as stack:
        connections = [stack.enter_context(connected(port)) for _ in range(AT_ONCE)]
        for each in connections:  # large requests need a login, and that needs the cluster
            assert any(each("PING") == "+PONG" for _ in range(200))
        before = resident_bytes(process.pid)
        if has_majority:
            assert replies(15, "MSET", VALUE) == {"+OK"}
            assert replies(15, "APPEND", VALUE) == {"-ERR"}
        else:
            lose_majority(nodes)
            assert replies(15, "MSET", VALUE, leaves=True) <= {"-TRYAGAIN", "-UNKNOWN"}
