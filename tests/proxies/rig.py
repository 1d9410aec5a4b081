"""Three real nodes behind a proxy that is configured as docs/use/grpc.md prints it.

    clients -> proxy (unless "direct") -> a client link for each node -> nodes <-> mesh

Behind a proxy, nothing listens at the addresses that the nodes advertise.
"""

import re
import shutil
import subprocess
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager
from functools import partial
from pathlib import Path

import pytest

from kvstore import AsyncClient
from kvstore.client.transport.channel import DirectChannel, try_call_node
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.local.ports import free_ports
from kvstore.local.proxy import LinkDirection, ProxyLink
from kvstore.net.methods import Method
from kvstore.proof.chaos.mesh import ProxyMesh
from tests.support.nginx import NGINX, nginx
from tests.support.waiting import until
from tests.support.warm_commands import start_command

SETUPS = ("direct", "nginx", "haproxy-tcp", "haproxy-http")
NODES = ("n1", "n2", "n3")
PAGE = Path(__file__).parents[2] / "docs" / "use" / "grpc.md"
HAPROXY = shutil.which("haproxy") or shutil.which("haproxy", path="/usr/sbin")
COUNT = Method(pb.CountRequest, pb.CountResponse)


def printed(language: str) -> list[str]:
    """Returns the manual's code blocks in `language`."""
    return re.findall(rf"```{language}\n(.*?)```", PAGE.read_text(), re.DOTALL)


def proxy_config(setup: str, front: str, nodes: Sequence[str]) -> str:
    """Returns the manual's configuration without TLS, for these addresses."""
    if setup == "nginx":
        (config,) = printed("nginx")
        config = re.sub(r".*ssl_.*\n| ssl\b", "", config).replace("grpcs:", "grpc:")
    else:
        config, http = printed("text")
        if setup == "haproxy-http":
            config, count = re.subn(r" +mode tcp\n +bind .*\n", http, config)
            assert count == 1
    for number, address in enumerate(nodes, 1):
        config = config.replace(f"10.0.0.{number}:7001", address)
    config, count = re.subn(r"(?<=listen )443|(?<=bind ):7001", front, config)
    assert count == 1
    assert "10.0.0." not in config
    return config


class Rig:
    """The processes and links of one setup."""

    def __init__(self, folder: Path, setup: str, flags: Sequence[str]) -> None:
        self.setup, self._folder, self._flags = setup, folder, flags
        free = [f"127.0.0.1:{port}" for port in free_ports("127.0.0.1", 1 + 2 * len(NODES))]
        self._front = free.pop()
        self._unused = {node: free.pop() for node in NODES}
        self.listen = {node: free.pop() for node in NODES}
        self.mesh = ProxyMesh(NODES, self.listen.__getitem__)
        self.responses = {node: LinkDirection() for node in NODES}
        self._targets = self.listen.copy()
        self.links = {
            node: ProxyLink(partial(self._targets.get, node), LinkDirection(), self.responses[node])
            for node in NODES
        }
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.proxy = ExitStack()
        self.judge = AsyncClient(
            list(self.listen.values()), timeout_s=60, open_channel=self._bypass
        )
        """A client that bypasses the proxy and the client links."""

    @property
    def _linked(self) -> dict[str, str]:
        return {node: f"127.0.0.1:{link.port}" for node, link in self.links.items()}

    @property
    def _advertised(self) -> dict[str, str]:
        return self._linked if self.setup == "direct" else self._unused

    @property
    def endpoints(self) -> list[str]:
        return list(self._linked.values()) if self.setup == "direct" else [self._front]

    def _bypass(self, address: str) -> DirectChannel:
        real = {advertised: self.listen[node] for node, advertised in self._advertised.items()}
        return DirectChannel(real.get(address, address))

    def start(self, node: str) -> None:
        command = ["serve", "--node-id", node, "--partitions", "3"]
        command += ["--listen", self.listen[node], "--data-dir", str(self._folder / node)]
        command += ["--initial-nodes", ",".join(map("=".join, self._advertised.items()))]
        command += ["--peer-via", ",".join(map("=".join, self.mesh.routes_from(node).items()))]
        with (self._folder / f"{node}.log").open("ab") as log:
            self.processes[node] = start_command(*command, *self._flags, stdout=log, stderr=log)

    def kill(self, node: str) -> None:
        self.processes[node].kill()
        self.processes[node].wait()

    def start_proxy(self) -> None:
        if self.setup == "direct":
            return
        config = proxy_config(self.setup, self._front, list(self._linked.values()))
        if self.setup == "nginx":
            self.proxy.enter_context(nginx(self._folder, http=f"access_log off; {config}"))
            return
        file = self._folder / "haproxy.cfg"
        file.write_text(f"global\n    maxconn 400\n{config}")
        process = self.proxy.enter_context(subprocess.Popen([HAPROXY, "-q", "-db", "-f", file]))
        self.proxy.callback(process.kill)

    @contextmanager
    def hidden(self, *nodes: str) -> Iterator[None]:
        """Resets the clients' connections to `nodes`, and during the block all new ones."""
        for node in nodes:
            self._targets[node] = self._unused[node]
            self.links[node].reset()
        try:
            yield
        finally:
            self._targets.update(self.listen)

    async def recovered(self) -> None:
        """Waits until each node reaches all partitions."""

        async def serves(address: str) -> bool:
            request = pb.CountRequest(prefix=b"nothing")
            return await try_call_node(DirectChannel(address), COUNT, request) is not None

        for address in self.listen.values():
            await until(partial(serves, address), within_s=120, every_s=0.2)


@asynccontextmanager
async def running(folder: Path, setup: str, *flags: str) -> AsyncIterator[Rig]:
    if setup != "direct" and not (NGINX if setup == "nginx" else HAPROXY):
        pytest.skip(f"needs {setup}: tests/install_programs.sh")
    rig = Rig(folder, setup, flags)
    async with AsyncExitStack() as stack:
        for network in (rig.mesh, *rig.links.values()):
            await network.open()
            stack.push_async_callback(network.close)
        for node in NODES:
            rig.start(node)
            stack.callback(rig.kill, node)
        await rig.recovered()
        stack.enter_context(rig.proxy)
        rig.start_proxy()
        await stack.enter_async_context(rig.judge)
        yield rig
