"""Values of 1 MB do not pile up in a node or a gateway, whether their calls succeed or not."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest

from benchmarks.support.local import pids
from benchmarks.support.procfs import resident_bytes
from kvstore import LocalCluster
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.local.plan import HOST
from tests.redis.processes import connected, gateway
from tests.redis.server.conftest import encoded

pytestmark = [
    pytest.mark.process,
    pytest.mark.timeout(600),
    pytest.mark.skipif(sys.platform != "linux", reason="reads /proc"),
]

BUDGET_BYTES = 512 << 20
VALUE = b"v" * 1_000_000
AT_ONCE = 16


@pytest.fixture
def nodes() -> Iterator[LocalCluster]:
    with LocalCluster(3, partitions=2, settings={"memory_bytes": BUDGET_BYTES}) as cluster:
        yield cluster
        cluster.kill_all()


def test_a_node_stays_within_its_budget(nodes: LocalCluster) -> None:
    pid = pids(nodes)[0]

    def put(rounds: int, timeout_s: float, **fields: object) -> set[str]:
        request = pb.PutRequest(key=b"page", value=VALUE, ttl_ms=600_000, **fields)
        call, codes = channel.unary_unary("/kvstore.v1.KV/Put"), set()
        for _ in range(rounds):
            calls = [call.future(request.SerializeToString(), timeout_s) for _ in range(AT_ONCE)]
            codes |= {each.code().name for each in calls}
            assert resident_bytes(pid) < BUDGET_BYTES
        return codes

    with grpc.insecure_channel(nodes.addresses["n1"]) as channel:
        assert "OK" in put(8, 60)
        assert "FAILED_PRECONDITION" in put(8, 60, if_absent=True)
        nodes.pause("n2")
        nodes.pause("n3")
        assert "OK" not in put(30, 0.2)


@pytest.mark.parametrize("has_majority", [True, False])
def test_a_gateway_grows_by_less_than_200_mib(nodes: LocalCluster, has_majority: bool) -> None:
    def replies(rounds: int, command: str, *values: bytes) -> set[str]:
        """Returns the first words of the replies to AT_ONCE clients, each with its own key."""

        def client(key: int) -> set[str]:
            words = set()
            with connected(port) as connection:
                for _ in range(rounds):
                    connection.file.write(encoded(f"{command} {key}", *values))
                    connection.file.flush()
                    words.add(connection.next().split()[0])
                    assert resident_bytes(process.pid) - before < 200 << 20
            return words

        with ThreadPoolExecutor(AT_ONCE) as pool:
            return set().union(*pool.map(client, range(AT_ONCE)))

    flags = f"--endpoints={nodes.endpoints}", f"--listen={HOST}:0"
    with gateway(*flags, f"--timeout={60 if has_majority else 0.3}") as (process, port):
        before = resident_bytes(process.pid)
        if has_majority:
            assert replies(15, "MSET", VALUE) == {"+OK"}
            assert replies(15, "APPEND", VALUE) == {"-ERR"}
        else:
            nodes.pause("n2")
            nodes.pause("n3")
            assert replies(15, "MSET", VALUE) <= {"-LOADING", "-TRYAGAIN", "-UNKNOWN"}
