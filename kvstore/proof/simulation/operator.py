"""The operator of a simulated cluster, who drains and removes nodes as the CLI does."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Final

from kvstore import AsyncClient
from kvstore.client.admin.reshaping import ShapeChange
from kvstore.client.admin.status import ClusterStatus
from kvstore.cluster.errors import STILL_HOLDS
from kvstore.errors import InvalidArgument, KVStoreError
from kvstore.proof.simulation.cluster_machines import ClusterMachines
from kvstore.proof.simulation.node import SimulatedNode
from kvstore.proof.simulation.runtime.machine import SimulatedMachine
from kvstore.security.caller import Caller

ADMIN_USER: Final = "admin"
_RETRY_INTERVAL_S: Final = 0.5
_CHECK_INTERVAL_TIMEOUTS: Final = 2.0
"""The interval between checks for lost nodes, in maximum election timeouts."""
_DRAIN_S_MAX: Final = 30.0
"""If a drain takes longer, the operator undoes it and keeps the node."""


class SimulatedOperator(SimulatedMachine):
    """The machine that runs admin commands, such as draining and removing nodes.

    Its process starts with the first command.
    """

    def __init__(self, cluster: ClusterMachines) -> None:
        super().__init__(cluster.kernel, "op")
        self._cluster = cluster
        self._client: AsyncClient | None = None
        self._node_locks: Final[dict[str, asyncio.Lock]] = {}
        """One lock per node, so that its commands run in the order requested."""
        self.removing: Final[dict[str, None]] = {}
        """The nodes that are being removed."""
        self._drains: Final[Counter[str]] = Counter()
        """By node: the number of requested drains that are still undecided."""

    def is_about_to_drain(self, name: str) -> bool:
        """Returns whether the cluster map may soon mark the node as draining."""
        return name in self.removing or self._drains[name] > 0

    def caller(self) -> Caller:
        """Returns the identity of the admin user."""
        return Caller(f"{self.name}:1", user=ADMIN_USER)

    def pause_balance(self) -> None:
        """Does what `kvstore rebalance pause` does."""
        self._spawn(lambda client: self._request_change(client, "pause"))

    def resume_balance(self) -> None:
        """Does what `kvstore rebalance resume` does."""
        self._spawn(lambda client: self._request_change(client, "resume"))

    def configure(self, replicas: int, value_bytes_max: int) -> None:
        """Does what `kvstore configure` does, once."""

        async def configure(client: AsyncClient) -> None:
            try:
                await client.configure(replicas=replicas, value_bytes_max=value_bytes_max)
            except KVStoreError as problem:
                self.log("not configured", str(problem))
            else:
                self.record("configure", replicas, value_bytes_max)

        self._spawn(configure)

    def drain(self, node: SimulatedNode) -> None:
        """Does what `kvstore node drain` does."""
        self._drains[node.name] += 1
        self._spawn(lambda client: self._drain(client, node.name))

    def undrain(self, node: SimulatedNode) -> None:
        """Does what `kvstore node undrain` does."""
        self._spawn(lambda client: self._request_change(client, "undrain", node.name))

    def remove(self, node: SimulatedNode, *, is_dead: bool) -> None:
        """Drains the node unless it is dead, waits, and then does `kvstore node remove`."""
        if node.name not in self.removing:
            self.removing[node.name] = None
            self._spawn(lambda client: self._remove(client, node, is_dead=is_dead))

    def poll_status(self, on_status: Callable[[ClusterStatus], None]) -> None:
        """Polls the cluster status from now on, and passes each result to `on_status`."""
        self._spawn(lambda client: self._poll_status(client, on_status))

    def reconnect_stranded_nodes(self, names: Sequence[str]) -> None:
        """Periodically checks whether a node in `names` has lost the addresses of all its peers.

        The operator restarts such a node with a peer's address, as the node's log asks.
        """
        running = {node.name: node for node in self._cluster.nodes if node.name in names}
        stranded = [node for node in running.values() if self._is_stranded(node)]
        peer = next((node for node in running.values() if node not in stranded), None)
        for node in stranded:
            if peer is not None:
                node.kill()
                node.add_peer_address(peer)
                node.start()
        later_s = _CHECK_INTERVAL_TIMEOUTS * self._cluster.config.election_timeout_s
        self.kernel.schedule_after(later_s, partial(self.reconnect_stranded_nodes, names))

    def _is_stranded(self, node: SimulatedNode) -> bool:
        """Returns whether `node` hears from no peer, and knows no running peer's address."""
        cluster_map, contacts = node.host.meta.map, node.host.contacts
        if cluster_map is None or any(map(contacts.is_alive, contacts.peers)):
            return False
        known = {*node.settings.other_addresses, *(each.address for each in cluster_map.nodes)}
        reachable = {self._cluster.machine_at(address) for address in known} - {node.name}
        return not any(each.name in reachable for each in self._cluster.nodes)

    def _spawn(self, work: Callable[[AsyncClient], Awaitable[object]]) -> None:
        """Runs `work` in the background with the operator's client, which is opened on demand."""
        if self.loop is None or self._client is None:
            self.new_process()
            random = self.kernel.random("operator")
            self._client = self.open_client(self._cluster, random, all_endpoints=True)
        client = self._client

        async def run() -> None:
            await work(client)

        if self.loop is not None:
            self.loop.spawn(run())

    async def _request_change(
        self, client: AsyncClient, change: ShapeChange, name: str = ""
    ) -> str:
        """Requests an admin change, such as a drain of node `name`, and retries until it is done.

        Returns the reason if the cluster refuses it, or else "".
        """
        async with self._node_locks.setdefault(name, asyncio.Lock()):
            while True:
                try:
                    if await client.reshape(change, name):
                        self.record("reshape", change, name)
                        return ""
                except InvalidArgument as problem:
                    self.log("refused", f"{change} {name}: {problem}")
                    return str(problem)
                except KVStoreError as problem:
                    self.log("no answer", f"{change} {name}: {problem}")
                await asyncio.sleep(_RETRY_INTERVAL_S)

    async def _drain(self, client: AsyncClient, name: str) -> None:
        await self._request_change(client, "drain", name)
        self._drains[name] -= 1

    async def _remove(self, client: AsyncClient, node: SimulatedNode, *, is_dead: bool) -> None:
        loop = asyncio.get_running_loop()
        name, until_s = node.name, loop.time() + _DRAIN_S_MAX
        reason = "" if is_dead else await self._request_change(client, "drain", name)
        node.is_removal_requested = True
        while not reason:
            reason = await self._request_change(
                client, "remove-dead" if is_dead else "remove", name
            )
            if not reason:
                break
            if STILL_HOLDS in reason and loop.time() < until_s:
                reason = ""
                await asyncio.sleep(_RETRY_INTERVAL_S)
        if reason:
            await self._request_change(client, "undrain", name)
        del self.removing[name]

    async def _poll_status(
        self, client: AsyncClient, on_status: Callable[[ClusterStatus], None]
    ) -> None:
        while True:
            try:
                on_status(await client.status())
            except KVStoreError as problem:
                self.log("no status", str(problem))
            await asyncio.sleep(_RETRY_INTERVAL_S)
