"""Three in-process nodes that require authentication, with certificates and test users."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from kvstore import AsyncClient, Tls
from kvstore.client.admin.access import UserManager
from kvstore.cluster.ids import META_GROUP, PartitionId, group_of
from kvstore.cluster.levels import LEVEL
from kvstore.local.node_python import has_engine
from kvstore.local.ports import free_ports
from kvstore.proof.simulation.runtime.memory_engine import MemoryEngine
from kvstore.security import certificates
from kvstore.security.access import Role
from kvstore.security.tls import TlsCredentials
from kvstore.server.node.node import Node
from kvstore.server.node.process import real_dependencies
from kvstore.server.node.settings.settings import NodeSettings
from kvstore.system.real import SystemClock
from tests.support.turns import settled

HOST: Final = "127.0.0.1"
NAMES: Final = ("n1", "n2", "n3")
PARTITIONS: Final = 4


class AuthCluster:
    """In-process nodes with TLS and authentication.

    Certificates exist for the nodes and for the users "ada" and "eve".
    """

    def __init__(self, folder: Path) -> None:
        ports = free_ports(HOST, len(NAMES))
        self.addresses = {name: f"{HOST}:{port}" for name, port in zip(NAMES, ports, strict=True)}
        self.folder = folder
        self.certs = folder / "certs"
        certificates.create_certificates(self.certs, NAMES, ["ada", "eve"], [HOST])
        self.nodes: dict[str, Node] = {}
        self.election_ms = 600
        self.tokens: dict[str, str] = {}

    def tls(self, name: str | None = None) -> Tls:
        """Returns the TLS files of a node or user. Without `name`, returns only the CA."""
        own = () if name is None else (self.certs / f"{name}.pem", self.certs / f"{name}.key")
        return Tls(self.certs / "ca.pem", *own)

    async def join(self, name: str, **settings: Any) -> None:
        """Adds a node."""
        (port,) = free_ports(HOST, 1)
        certificates.create_certificates(self.certs, [name], hosts=[HOST])
        peers, self.addresses[name] = self.endpoints, f"{HOST}:{port}"
        await self.start(name, join=peers, **settings)

    async def start(self, name: str, *, join: str = "", level: int = LEVEL, **flags: Any) -> None:
        """Starts a node with TLS and auth, unless `flags` override them. None omits a flag."""
        files = self.tls(name)
        secure = {"auth": "on", "tls_ca": files.ca, "tls_cert": files.cert, "tls_key": files.key}
        settings = NodeSettings(
            node_id=name,
            listen=f"{HOST}:{self.addresses[name].rpartition(':')[2]}",
            data_dir=self.folder / name,
            **({"join": join} if join else {"initial_nodes": self.addresses}),
            partitions=PARTITIONS,
            **{flag: value for flag, value in (secure | flags).items() if value is not None},
            election_timeout_ms_min=self.election_ms,
            election_timeout_ms_max=2 * self.election_ms,
            commit_log_segment_bytes=8 << 20,
            disk_reserve_bytes=0,
        )
        loop = asyncio.get_running_loop()
        tls = None if settings.tls_files is None else TlsCredentials(settings.tls_files)
        dependencies = replace(real_dependencies(loop, SystemClock(), {}, tls), level=level)
        if not has_engine():  # the client's tests also run on Python 3.15
            in_memory = {
                "open_engine": lambda _: MemoryEngine(),
                "read_engine": lambda _: nullcontext(),
            }
            dependencies = replace(dependencies, **in_memory)
        self.nodes[name] = await Node.start(settings, dependencies)

    async def stop(self, name: str) -> None:
        await self.nodes.pop(name).stop()

    @property
    def endpoints(self) -> str:
        return ",".join(self.addresses.values())

    def client(
        self, user: str | None = None, *, certificate: str | None = None, **settings: Any
    ) -> AsyncClient[bytes]:
        """Returns a client that presents the token of `user`, a certificate, or no credentials."""
        given = {"timeout_s": 20, "tls": self.tls(certificate), **settings}
        if user is not None:
            given["token"] = self.tokens[user]
        return AsyncClient(self.endpoints, **given)

    async def create_user(self, user: str, *roles: Role) -> None:
        """Creates a user with these roles and a token, authenticating with a node's certificate."""
        async with self.client(certificate="n1", timeout_s=120) as client:
            users = UserManager(client)
            await users.add(user)
            for role in roles:
                await users.set_role(role)
                await users.grant(user, role.name)
            self.tokens[user] = await users.new_token(user)

    async def until_served(self) -> None:
        """Waits until every partition has a leader on a node that runs."""
        groups = [group_of(PartitionId(number)) for number in range(PARTITIONS)]
        async with asyncio.timeout(120):
            while not all(
                any(node.host.replicas[group].is_leader for node in self.nodes.values())
                for group in (META_GROUP, *groups)
            ):
                await asyncio.sleep(0.02)

    def leader_of(self, partition: PartitionId) -> str:
        """Returns the name of the node that leads `partition`."""
        group = group_of(partition)
        return next(n for n, node in self.nodes.items() if node.host.replicas[group].is_leader)


@asynccontextmanager
async def auth_cluster(
    folder: Path, auth: str = "on", election_ms: int = 600
) -> AsyncIterator[AuthCluster]:
    """Runs three nodes on the test's event loop. A test that stalls it must raise `election_ms`."""
    cluster = AuthCluster(folder)
    cluster.election_ms = election_ms
    try:
        for name in NAMES:
            await cluster.start(name, auth=auth)
        yield cluster
    finally:
        for name in list(cluster.nodes):
            await cluster.stop(name)
        await settled()  # closed transports release their sockets some turns later
