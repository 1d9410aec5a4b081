"""Real nodes for the table of liveness, and the faults that can be put in their clients' way."""

import asyncio
import os
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from pathlib import Path

from kvstore.local.ports import free_ports
from tests.support.nginx import nginx

PYTHON = os.environ.get("KVSTORE_RELEASED_PYTHON", sys.executable)
"""Runs the nodes and the clients."""
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("KVSTORE_")}
NODES = ("n1", "n2", "n3")
SLOW_BYTES_PER_S = 20_000
SYNCS_THAT_HANG = """
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>
static long sync_unless_hung(long call, int file) {
    while (!access(getenv("HANG_WHILE"), F_OK)) usleep(20000);
    return syscall(call, file);
}
int fsync(int file) { return sync_unless_hung(SYS_fsync, file); }
int fdatasync(int file) { return sync_unless_hung(SYS_fdatasync, file); }
"""


class Nodes:
    """Three nodes. Their addresses in the cluster map have a name, and lead to a `Wire` each."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        ports = free_ports("127.0.0.1", 2 * len(NODES))
        self.ports = {node: ports.pop() for node in NODES}
        self.wire_ports = {node: ports.pop() for node in NODES}
        self.addresses = {node: f"localhost:{port}" for node, port in self.wire_ports.items()}
        self.processes: dict[str, subprocess.Popen] = {}

    @contextmanager
    def running(self, *, may_hang: bool = False) -> Iterator[Nodes]:
        """Runs the nodes. `may_hang` prepares for `hang_disk`, and needs a C compiler."""
        library = self._folder / "hang.so"
        if may_hang:
            compiler = ("cc", "-shared", "-fPIC", "-o", library, "-xc", "-")
            subprocess.run(compiler, input=SYNCS_THAT_HANG.encode(), check=True)
        with ExitStack() as stack:
            for node in NODES:
                hooks = {"LD_PRELOAD": str(library), "HANG_WHILE": f"{self._folder / node}.hangs"}
                self.processes[node] = process = subprocess.Popen(
                    self._command(node),
                    env=ENVIRONMENT | hooks if may_hang else ENVIRONMENT,
                    stderr=stack.enter_context((self._folder / f"{node}.log").open("wb")),
                )
                stack.enter_context(process)
                stack.callback(process.kill)
            yield self

    def _command(self, node: str) -> list[str]:
        initial = [f"{each}={address}" for each, address in self.addresses.items()]
        peers = [f"{each}=127.0.0.1:{port}" for each, port in self.ports.items() if each != node]
        return [
            *(PYTHON, "-P", "-m", "kvstore", "serve", "--node-id", node, "--partitions", "3"),
            *("--data-dir", str(self._folder / node), "--listen", f"127.0.0.1:{self.ports[node]}"),
            *("--initial-nodes", ",".join(initial), "--peer-via", ",".join(peers)),
        ]

    def hang_disk(self, node: str) -> None:
        (self._folder / f"{node}.hangs").touch()


class Wire:
    """Forwards the TCP connections of clients to one node."""

    def __init__(self, node_port: int) -> None:
        self._node_port = node_port
        self.is_slow = False
        self._ends: list[asyncio.StreamWriter] = []
        self._forgotten: set[asyncio.StreamWriter] = set()

    def forget_connections(self) -> None:
        """Makes the open connections carry nothing, without telling their ends."""
        self._forgotten.update(self._ends)

    def break_connections(self) -> None:
        for end in self._ends:
            end.transport.abort()

    @asynccontextmanager
    async def listening(self, port: int) -> AsyncIterator[Wire]:
        server = await asyncio.start_server(self._serve, "127.0.0.1", port)
        try:
            yield self
        finally:
            server.close()
            self.break_connections()
            await asyncio.sleep(0)  # the transports close their sockets

    async def _serve(self, from_client, to_client) -> None:
        self._ends.append(to_client)
        with suppress(OSError, asyncio.CancelledError):
            from_node, to_node = await asyncio.open_connection("127.0.0.1", self._node_port)
            self._ends.append(to_node)
            await asyncio.gather(self._copy(from_client, to_node), self._copy(from_node, to_client))
        to_client.close()

    async def _copy(self, source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        with suppress(OSError):
            while data := await source.read(1 << 18):
                for part in self._parts(data):
                    if self.is_slow:
                        await asyncio.sleep(len(part) / SLOW_BYTES_PER_S)
                    if sink not in self._forgotten:
                        sink.write(part)
                        await sink.drain()
        if sink not in self._forgotten:
            sink.close()

    def _parts(self, data: bytes) -> list[bytes]:
        step = SLOW_BYTES_PER_S // 10 if self.is_slow else len(data)
        return [data[start : start + step] for start in range(0, len(data), step)]


@contextmanager
def proxies(folder: Path, nodes: Nodes, count: int) -> Iterator[list[str]]:
    """Runs nginx as docs/use/grpc.md configures it, and yields `count` endpoints. Each has its own
    connections to the wires, so that no caller uses up the forgotten connections of another."""
    ports = free_ports("127.0.0.1", count)
    servers = {node: f"server 127.0.0.1:{port};" for node, port in nodes.wire_ports.items()}
    pools = [
        f"upstream {name}-{port} {{ {its_servers} keepalive 64; }}"
        for name, its_servers in (servers | {"any": " ".join(servers.values())}).items()
        for port in ports
    ]
    listen = [f"listen 127.0.0.1:{port} http2;" for port in ports]
    http = f"""
        access_log off; {" ".join(pools)}
        map $http_kvstore_node $node {{ default any; n1 n1; n2 n2; n3 n3; }}
        server {{
            {" ".join(listen)} client_max_body_size 65m;
            location / {{ grpc_pass grpc://$node-$server_port; grpc_read_timeout 1h; }}
        }}"""
    with nginx(folder, http=http):
        yield [f"127.0.0.1:{port}" for port in ports]
