"""Both clients, the CLI and grpcio reach a cluster directly and through nginx.

Each case runs with and without TLS. The nodes' addresses in the cluster map are unreachable unless
nginx listens on them.
"""

import re
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import grpc
import pytest

from kvstore import AsyncClient, Client, Tls
from kvstore.generated.kvstore.v1 import kv_pb2, kv_pb2_grpc
from kvstore.local.health import HealthProbe
from kvstore.local.ports import free_ports
from kvstore.security import certificates
from tests.conftest import Command, is_healthy, wait_for_status
from tests.net.http2.support import OPTIONS
from tests.support.nginx import NGINX, STREAM_MODULE, nginx
from tests.support.warm_commands import start_command

pytestmark = pytest.mark.process

PAGE = Path(__file__).parents[2] / "docs" / "use" / "grpc.md"
NODES = ("n1", "n2", "n3")
KEYS = [f"key/{number}" for number in range(24)]
TIMEOUT_S = 60


class Nodes:
    """Three nodes that advertise the ports `advertised`, on which they do not listen."""

    def __init__(self, folder: Path, *, has_tls: bool) -> None:
        self.folder = folder
        self.front, *ports = free_ports("127.0.0.1", 1 + 2 * len(NODES))
        self.listen = {node: f"127.0.0.1:{ports.pop()}" for node in NODES}
        self.advertised = dict(zip(NODES, ports, strict=True))
        self.ca = folder / "ca.pem" if has_tls else None
        if has_tls:
            certificates.create_certificates(folder, [*NODES, "proxy"], [])

    def start(self, node: str) -> subprocess.Popen[bytes]:
        names = ",".join(f"{each}=localhost:{port}" for each, port in self.advertised.items())
        via = ",".join(f"{each}={at}" for each, at in self.listen.items() if each != node)
        own = self.folder / node
        command = ["serve", "--node-id", node, "--partitions", "6"]
        command += ["--listen", self.listen[node], "--data-dir", str(own)]
        command += ["--initial-nodes", names, "--peer-via", via]
        if self.ca:
            command += [f"--tls-ca={self.ca}", f"--tls-cert={own}.pem", f"--tls-key={own}.key"]
        with own.with_suffix(".log").open("wb") as log:
            return start_command(*command, stdout=log, stderr=log)

    def documented(self) -> str:
        """Returns the nginx configuration in docs/use/grpc.md, adapted to these nodes."""
        (config,) = re.findall(r"```nginx\n(.*?)```", PAGE.read_text(), re.DOTALL)
        for number, address in enumerate(self.listen.values(), 1):
            config = config.replace(f"10.0.0.{number}:7001", address)
        config = config.replace("listen 443", f"listen 127.0.0.1:{self.front}")
        config = config.replace("kv.example.com", "localhost")
        config = config.replace("/etc/kvstore", str(self.folder))
        if not self.ca:
            config = re.sub(r".*ssl_.*\n| ssl\b", "", config).replace("grpcs:", "grpc:")
        return str(config)

    def blocks(self, proxy: str, names: Path) -> dict[str, str]:
        """Returns nginx configuration blocks that log the requested host names to `names`."""
        ports = [(port, self.listen[node]) for node, port in self.advertised.items()]
        if proxy == "passthrough":
            log = "map $bytes_received $has_spoken { 0 0; default 1; }"
            log += "log_format name '- $ssl_preread_server_name';"
            log += f"access_log {names} name if=$has_spoken;"
            server = "server {{ listen 127.0.0.1:{}; ssl_preread on; proxy_pass {}; }}"
            return {"stream": log + "".join(server.format(*each) for each in ports)}
        # nginx closes each connection after a few calls, as it does after 1,000 by default.
        http = f"log_format name '$host $ssl_server_name'; access_log {names} name;"
        http += "keepalive_requests 25;"
        if proxy == "per node":
            server = "server {{ listen 127.0.0.1:{} http2; location / {{ grpc_pass {}; }} }}"
            http += "client_max_body_size 0;" + "".join(server.format(*each) for each in ports)
        elif proxy == "round robin":
            http += self.documented().replace("//$kvstore", "//any_node")
        else:
            http += self.documented()
        return {"http": http}


@dataclass(frozen=True)
class Route:
    """How callers reach the nodes."""

    endpoints: list[str]
    ca: Path | None

    @property
    def tls(self) -> Tls | None:
        return self.ca and Tls(self.ca)

    @property
    def options(self) -> dict[str, str]:
        return {
            "endpoints": ",".join(self.endpoints),
            **({"tls-ca": str(self.ca)} if self.ca else {}),
        }


@pytest.fixture(scope="module", params=["plain", "tls"])
def nodes(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Nodes]:
    nodes = Nodes(tmp_path_factory.mktemp("nodes"), has_tls=request.param == "tls")
    with ExitStack() as stack:
        for node in NODES:
            stack.callback(stack.enter_context(nodes.start(node)).kill)
        way = Route(list(nodes.listen.values()), nodes.ca)
        with Client(way.endpoints, tls=way.tls, timeout_s=TIMEOUT_S) as kv:
            kv.put_many({key: key for key in KEYS})
        yield nodes


@pytest.fixture(params=["direct", "documented", "round robin", "per node"])
def way(request: pytest.FixtureRequest, nodes: Nodes, tmp_path: Path) -> Iterator[Route]:
    """A route to the nodes. On teardown, checks that each caller sent its endpoint's host name."""
    proxy = "passthrough" if request.param == "per node" and nodes.ca else request.param
    if proxy == "direct":
        yield Route(list(nodes.listen.values()), nodes.ca)
        return
    if NGINX is None or (proxy == "passthrough" and not STREAM_MODULE.exists()):
        pytest.skip("needs Debian's nginx and libnginx-mod-stream")
    is_per_node = request.param == "per node"
    names = tmp_path / "names.log"
    with nginx(tmp_path, **nodes.blocks(proxy, names)):
        port = nodes.advertised["n1"] if is_per_node else nodes.front
        yield Route([f"localhost:{port}"], nodes.ca)
        while not names.read_text():  # nginx logs a TCP connection when it has ended
            time.sleep(0.01)
    host, sni = "-" if proxy == "passthrough" else "localhost", "localhost" if nodes.ca else "-"
    assert set(names.read_text().splitlines()) == {f"{host} {sni}"}


async def test_the_async_client_works_over_each_route(way: Route) -> None:
    large = bytes(range(256)) * 4096
    async with AsyncClient(way.endpoints, tls=way.tls, timeout_s=TIMEOUT_S) as kv:
        await kv.put("large", large)
        assert await kv.get("large") == large
        assert await kv.count(prefix="key/") == len(KEYS)
        async with kv.watch(prefix="watched/") as watch:
            await kv.put("watched/key", "new")
            assert (await anext(watch)).value == b"new"


def test_the_blocking_client_works_over_each_route(way: Route) -> None:
    with Client(way.endpoints, tls=way.tls, timeout_s=TIMEOUT_S) as kv:
        kv.delete("counter")
        assert [kv.increment("counter") for _ in range(60)] == list(range(1, 61))
        with ThreadPoolExecutor(4) as threads:
            assert list(threads.map(kv.get, KEYS * 2)) == [key.encode() for key in KEYS * 2]


def test_cli_commands_work_over_each_route(
    way: Route, command: Command, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("KVSTORE_TIMEOUT", str(TIMEOUT_S))
    for name, value in way.options.items():
        monkeypatch.setenv(f"KVSTORE_{name.upper().replace('-', '_')}", value)
    subprocess.run([sys.executable, "-m", "kvstore", "put", "short", tmp_path], check=True)
    assert command("get", "short").out.decode().strip() == str(tmp_path)
    wait_for_status(command, is_healthy)
    backup = str(tmp_path / "backup")
    assert command("backup", backup).code == 0
    assert command("restore", "--check", backup).code == 0


def test_a_health_check_works_over_each_route(way: Route) -> None:
    while not HealthProbe(way.tls).is_serving(way.endpoints[0], TIMEOUT_S):
        time.sleep(0.1)


def test_grpcio_works_over_each_route(way: Route) -> None:
    if way.ca:
        trust = grpc.ssl_channel_credentials(way.ca.read_bytes())
        channel = grpc.secure_channel(way.endpoints[0], trust, OPTIONS)
    else:
        channel = grpc.insecure_channel(way.endpoints[0], OPTIONS)
    with channel:
        kv = kv_pb2_grpc.KVStub(channel)
        for key in map(str.encode, KEYS):  # includes keys that the called node leads
            assert kv.Get(kv_pb2.GetRequest(key=key), timeout=TIMEOUT_S).record.value == key
        watch = kv.Watch(kv_pb2.WatchRequest(key=b"plain"), timeout=TIMEOUT_S)
        next(watch)
        kv.Put(kv_pb2.PutRequest(key=b"plain", value=b"new"), timeout=TIMEOUT_S)
        assert next(change for each in watch for change in each.changes).value == b"new"
        watch.cancel()
        with pytest.raises(grpc.RpcError) as caught:
            kv.Put(kv_pb2.PutRequest(key=b"plain", if_absent=True), timeout=TIMEOUT_S)
    assert caught.value.code() is grpc.StatusCode.FAILED_PRECONDITION
    assert ("kvstore-outcome", "definite") in caught.value.trailing_metadata()
