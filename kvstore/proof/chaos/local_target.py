"""A chaos target made of new local processes and the network between them."""

import asyncio
import os
import shutil
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final

from kvstore.client.admin.draining import wait_until_drained
from kvstore.client.transport.channel import Channel, DirectChannel, OpenChannel
from kvstore.cluster.partition.planner_state import SILENT_AFTER_S
from kvstore.local import LocalCluster, ProcessState
from kvstore.local.certs import FOLDER as CERTS
from kvstore.local.state import has_cluster, read_state
from kvstore.proof.chaos import NetworkKind
from kvstore.proof.chaos.commands import in_thread, why_missing
from kvstore.proof.chaos.hosts.delay_line import why_delays_unavailable
from kvstore.proof.chaos.leftovers import Leftovers
from kvstore.proof.chaos.machine import NodeClocks, SmallDisks, why_disks_unavailable
from kvstore.proof.chaos.mesh import CLIENTS, Mesh, ProxyMesh, SenderReceiver, both_ways
from kvstore.proof.chaos.namespace_mesh import NamespaceMesh
from kvstore.proof.chaos.power import cut_power, why_power_cannot_be_cut
from kvstore.proof.chaos.running_target import ProcessTarget
from kvstore.proof.chaos.slow_reads import (
    SlowDisks,
    unused_library_folder,
    why_reads_cannot_be_slowed,
)
from kvstore.proof.chaos.target import (
    ELECTION_TIMEOUT_MS_DEFAULT,
    START_S_MAX,
    ClockMove,
    ClusterPart,
)
from kvstore.security import certificates
from kvstore.security.login import NO_LOGIN, Login
from kvstore.security.tls import Tls, TlsCredentials

_SETTINGS: Final[dict[str, object]] = {
    # Small segments make logs roll over, so that nodes that were down for long need snapshots. Both
    # settings also suit small disks.
    "commit_log_segment_bytes": 8 << 20,
    "disk_reserve_bytes": 16 << 20,
    # The minimum. A fault that lasts longer makes spare nodes take over the victim's replicas.
    "replace_after": SILENT_AFTER_S,
}
_DATA_FOLDER: Final = "data"
_DRAIN_TIMEOUT_S: Final = 120.0
_EXIT_POLL_S: Final = 0.02
_PACKET_PARTS: Final = (ClusterPart.PACKETS, ClusterPart.PACKET_DELAY, ClusterPart.PACKET_RATE)


class _ClusterOnDisks(LocalCluster):
    """A local cluster that calls `mount` once it has created its folder, before any node starts."""

    def __init__(self, mount: Callable[[], None], nodes: int, **options: Any) -> None:
        super().__init__(nodes, **options)
        self._mount = mount

    def _make_folder(self) -> Path:
        folder = super()._make_folder()
        if not has_cluster(folder):
            self._mount()
        return folder


class LocalTarget(ProcessTarget):
    """A local cluster that the run starts itself, and on which it may inject any fault."""

    name = "local"

    def __init__(
        self,
        *,
        nodes: int = 3,
        partitions: int | None = None,
        network: NetworkKind = NetworkKind.PROXY,
        secure: bool = False,
        zones: int = 1,
        round_trip_s: float = 0.0,
        notify: Callable[[str], None] = lambda _sentence: None,
    ) -> None:
        """Raises ConfigurationError if the requested kind of network is unavailable.

        `secure` turns on TLS and auth. `notify` receives notices for the user, one sentence each.
        The nodes take turns in `zones` zones, which namespaces can put `round_trip_s` apart.
        """
        super().__init__()
        self._folder = Path()
        self.nodes = tuple(f"n{number}" for number in range(1, nodes + 1))
        self._partitions = partitions
        self._zone_of = {
            node: f"z{index % zones + 1}" for index, node in enumerate(self.nodes) if zones > 1
        }
        self._mesh: Mesh = (
            NamespaceMesh(self.nodes, notify, self._zone_of, round_trip_s)
            if network is NetworkKind.NAMESPACES
            else ProxyMesh(self.nodes, self._address_of)
        )
        self.mesh = self._mesh
        self._disks = SmallDisks()
        self._slow_disks: SlowDisks | None = None
        self._library_folder = unused_library_folder()
        self._clocks = NodeClocks()
        self._client_routes: dict[str, str] = {}
        self._is_secure = secure
        self._credentials: TlsCredentials | None = None
        """The TLS credentials of clients that present no certificate."""

    @property
    def endpoints(self) -> str:
        """The addresses of all nodes."""
        return self.cluster.endpoints

    @property
    def open_channel(self) -> OpenChannel:
        """The function that opens client channels, through the proxy if the nodes use one."""
        return self._channel

    @property
    def tls(self) -> Tls | None:
        """The TLS files of an admin, if the cluster is secure."""
        return self.cluster.tls

    @property
    def election_timeout_ms(self) -> int:
        """The nodes' maximum election timeout, which the environment may override."""
        return int(os.environ.get("KVSTORE_ELECTION_TIMEOUT_MS_MAX") or ELECTION_TIMEOUT_MS_DEFAULT)

    def why_unsupported(self, part: ClusterPart) -> str | None:
        """Returns why the network or this machine cannot break `part`, or None if they can."""
        if part is ClusterPart.LINK_SPEED and not self._mesh.can_delay:
            return "it needs --network proxy; between hosts, use the faults delay and thin"
        if part in _PACKET_PARTS:
            return self._why_packets_unsupported(part)
        if part is ClusterPart.MEMBERS and not isinstance(self._mesh, ProxyMesh):
            return "a new node has no namespace: use --network proxy"
        if part is ClusterPart.DISK_SPEED:
            return why_reads_cannot_be_slowed()
        if part is ClusterPart.POWER:
            return why_power_cannot_be_cut()
        return why_disks_unavailable() if part is ClusterPart.DISKS else None

    def _why_packets_unsupported(self, part: ClusterPart) -> str | None:
        if not isinstance(self._mesh, NamespaceMesh):
            return "a proxy sees no packets: use --network namespaces"
        if part is ClusterPart.PACKET_DELAY:
            return why_delays_unavailable()
        return why_missing("tc") if part is ClusterPart.PACKET_RATE else None

    async def open(self, parts: frozenset[ClusterPart], folder: Path) -> None:
        """Starts the network and the cluster, with the disks and clocks that `parts` need."""
        self._folder = folder
        await self._mesh.open()
        places = self._mesh.places
        if ClusterPart.DISK_SPEED in parts:
            self._slow_disks = await in_thread(SlowDisks, self._library_folder)
            places = self._slow_disks.places(*self.nodes, within=places)
        # Only a node with a clock file runs the code of `kvstore chaos`, which slow reads need too.
        has_clock_files = not parts.isdisjoint((ClusterPart.CLOCKS, ClusterPart.DISK_SPEED))
        self._cluster = _ClusterOnDisks(
            partial(self._mount_disks, parts),
            len(self.nodes),
            partitions=self._partitions,
            data_dir=self._folder,
            settings=_SETTINGS,
            node_settings=self._node_settings(has_clock_files=has_clock_files),
            places=places,
            secure=self._is_secure or None,
            ready_timeout_s=START_S_MAX,
        )
        await in_thread(self._cluster.up)
        if self.tls is not None:
            self._credentials = TlsCredentials(Tls(self.tls.ca))
        addresses = self._cluster.addresses
        to = self._mesh.routes_from(CLIENTS)
        self._client_routes = {addresses[node]: address for node, address in to.items()}

    def _mount_disks(self, parts: frozenset[ClusterPart]) -> None:
        if not parts.isdisjoint((ClusterPart.DISKS, ClusterPart.POWER)):
            for node in self.nodes:
                self._disks.mount(self._folder / node, as_image=ClusterPart.POWER in parts)

    async def close(self) -> None:
        """Stops the cluster, and removes its data, disks, clock files and network."""
        try:
            if self._cluster is not None:
                await in_thread(self._cluster.down)
                await in_thread(self._disks.unmount)
                await in_thread(lambda: self.cluster.down(delete_data=True))
            self._remove_control_files()
        finally:
            await self._mesh.close()

    def leftovers(self, folder: Path) -> Leftovers:
        """Returns the nodes, and their data, disks, control files and network."""
        folder = folder.resolve()
        disks = () if why_disks_unavailable() else [str(folder / node) for node in self.nodes]
        return Leftovers(
            own_cluster=str(folder),
            # After a power cut, a disk may fail the `stat` that canonicalizes its path.
            commands=[["umount", "--lazy", "--no-canonicalize", disk] for disk in disks],
            network_pid=os.getpid() if isinstance(self._mesh, NamespaceMesh) else None,
            folders=[str(folder), str(_clocks_folder(folder)), str(self._library_folder)],
        )

    def _remove_control_files(self) -> None:
        self._clocks.remove()
        if self._slow_disks is not None:
            self._slow_disks.remove()

    async def rejoin(self, node: str) -> None:
        """Deletes the node's data, and restarts the node with the `rejoin` setting."""
        await in_thread(shutil.rmtree, self._folder / node / _DATA_FOLDER)
        await in_thread(self.cluster.start, node, rejoin=True, wait=False)
        self._stopped.discard(node)

    async def renew_certificate(self, node: str) -> None:
        """Writes a new certificate for the node."""
        await in_thread(certificates.create_certificates, self._folder / CERTS, [node])

    async def add(self) -> str:
        """Adds a node, which connects to its peers without the proxy. Returns its name."""
        return await in_thread(self.cluster.add)

    async def remove(self, node: str) -> None:
        """Drains and removes a node."""
        await in_thread(self.cluster.remove, node)

    async def drain(self, node: str) -> None:
        """Starts draining a node."""
        async with self.client(timeout_s=_DRAIN_TIMEOUT_S) as client:
            await client.reshape("drain", node)

    async def undrain(self, node: str) -> None:
        """Lets a drained node hold replicas again."""
        async with self.client(timeout_s=_DRAIN_TIMEOUT_S) as client:
            await client.reshape("undrain", node)

    async def wait_until_drained(self, node: str) -> None:
        """Waits until the node holds no replicas. Raises Unavailable if the drain is stuck."""
        async with self.client(timeout_s=_DRAIN_TIMEOUT_S) as client:
            await wait_until_drained(client.status, node, stall_timeout_s=_DRAIN_TIMEOUT_S)

    async def power_off(self, node: str) -> None:
        """Powers off the node's host, and waits until the node has died."""
        if not isinstance(self._mesh, NamespaceMesh):
            self._raise_unsupported(f"power off {node}")
        self._stopped.add(node)
        await self._mesh.vanish(node)
        while self.cluster.process_state(node) is not ProcessState.DOWN:  # noqa: ASYNC110 - no child
            await asyncio.sleep(_EXIT_POLL_S)

    async def cut_power(self, nodes: Sequence[str]) -> str:
        """Cuts the power of `nodes` and of their disks. Their log files are kept for the report."""
        disks = [self._disks.images[self._folder / node] for node in nodes]
        self._stopped.update(nodes)

        def cut() -> None:
            known = read_state(self._folder).nodes
            logs = {log: log.read_bytes() for log in map(self.cluster.log_file, nodes)}
            cut_power(disks, [process for node in nodes if (process := known[node].process)])
            for log, text in logs.items():
                log.write_bytes(text)

        await in_thread(cut)
        return " and ".join(sorted({disk.kind for disk in disks}))

    async def start_redis(self) -> str:
        """Starts a Redis gateway, which bypasses the proxy. Returns its URL."""
        return await in_thread(self.cluster.start_redis)

    async def cut_off(self, node: str) -> None:
        """Cuts the node's links to all peers and clients."""
        await self._mesh.cut(self._directions_of(node))

    async def connect(self, node: str) -> None:
        """Restores the node's links."""
        await self._mesh.clear(self._directions_of(node))

    async def fill_disk(self, node: str) -> None:
        """Fills the node's small disk."""
        await in_thread(self._disks.fill, self._folder / node)

    async def free_disk(self, node: str) -> None:
        """Frees the space that `fill_disk` allocated."""
        await in_thread(self._disks.free_space, self._folder / node)

    async def delay_reads(self, node: str, delay_s: float) -> None:
        """Sets the delay of the node's reads, by rewriting its delay file."""
        if self._slow_disks is None:
            self._raise_unsupported(f"slow down the disk of {node}")
        self._slow_disks.of(node).set(delay_s)

    async def move_clocks(self, node: str, move: ClockMove) -> None:
        """Makes the node's clocks jump or change their rate, by rewriting its clock file."""
        self._clocks.move(node, move)

    def _node_settings(self, *, has_clock_files: bool) -> dict[str, dict[str, str]]:
        """Returns each node's own settings: its routes to its peers, its zone and clock file."""
        settings: dict[str, dict[str, str]] = {}
        for node in self.nodes:
            routes = ",".join(f"{to}={at}" for to, at in self._mesh.routes_from(node).items())
            settings[node] = {"peer_via": routes} if routes else {}
        for node, zone in self._zone_of.items():
            settings[node]["zone"] = zone
        if has_clock_files:
            folder = _clocks_folder(self._folder)
            for node, path in self._clocks.create_files(self.nodes, folder).items():
                settings[node]["clock_file"] = str(path)
        return settings

    def _directions_of(self, node: str) -> list[SenderReceiver]:
        """Returns the (sender, receiver) pairs for all traffic to and from `node`."""
        others = [other for other in (*self.nodes, CLIENTS) if other != node]
        return [pair for other in others for pair in both_ways(node, other)]

    def _address_of(self, node: str) -> str:
        return self.cluster.addresses[node]

    def _channel(self, address: str, login: Login = NO_LOGIN) -> Channel:
        return DirectChannel(self._client_routes.get(address, address), self._credentials, login)


def _clocks_folder(cluster: Path) -> Path:
    """Returns a path next to the cluster's folder, which must be empty at the cluster's start."""
    return cluster.with_name(f"{cluster.name}-clocks")
