"""A node, clients, commands and a gateway over IPv6.

`make test-wheel` runs this with the compiled build, which enforces annotations: an IPv6 socket's
address has four parts instead of two.
"""

import asyncio
import subprocess
import sys
from collections.abc import Iterator

import pytest

from kvstore import AsyncClient, Client
from kvstore.local.plan import HOST
from kvstore.local.ports import free_ports
from tests.conftest import Command
from tests.redis.processes import connected, gateway, readiness
from tests.support.ipv6 import needs_ipv6

pytestmark = [pytest.mark.process, needs_ipv6]


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    address = f"[::1]:{free_ports(HOST, 1)[0]}"
    flags = ["--node-id=a", f"--listen={address}", f"--initial-nodes=a={address}", "--partitions=2"]
    flags.append(f"--data-dir={tmp_path_factory.mktemp('node')}")
    with subprocess.Popen([sys.executable, "-m", "kvstore", "serve", *flags]) as node:
        try:
            with Client(address, timeout_s=90) as kv:
                kv.put("city", "Bremen")
            yield address
        finally:
            node.kill()


async def test_clients_and_commands_reach_a_node(endpoint: str, command: Command) -> None:
    async with AsyncClient(endpoint, timeout_s=60) as client:
        assert await client.get("city") == b"Bremen"
    with Client(endpoint, timeout_s=60) as kv:
        assert [kv.get("city") for _ in range(20)] == [b"Bremen"] * 20  # by the thread's own socket
    options = f"--endpoints={endpoint}", "--timeout=60"
    assert (await asyncio.to_thread(command, "get", "city", *options)).out == b"Bremen"
    assert command("health", *options).code == 0


@pytest.mark.parametrize(("listen", "hosts"), [("[::1]", ["::1"]), ("[::]", ["::1", HOST])])
def test_a_gateway_serves_and_is_ready(endpoint: str, listen: str, hosts: list[str]) -> None:
    (metrics_port,) = free_ports(HOST, 1)
    flags = (f"--endpoints={endpoint}", f"--listen={listen}:0", "--allow-anonymous")
    with gateway(*flags, f"--metrics-listen=[::1]:{metrics_port}") as (_, port):
        for host in hosts:
            with connected(port, host=host) as redis:
                assert [redis("SET n 1"), redis("INCR n")] == ["+OK", ":2"]
                redis("CLIENT INFO")
                assert f" laddr={'[::1]' if ':' in host else host}:{port} " in redis.next()
        assert readiness(metrics_port, "[::1]") == "ready"
