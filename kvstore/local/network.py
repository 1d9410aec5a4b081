"""The network of a local cluster with `network_faults`: a fault proxy on every route.

The proxy listens on each node's address, and the node on another port. So every client passes the
proxy, in whatever process or language. The proxy has its own thread, because a test may block its
event loop.
"""

import asyncio
import os
from contextlib import AbstractContextManager
from itertools import permutations

from kvstore.client.sync.background import BackgroundLoop
from kvstore.errors import ConfigurationError
from kvstore.local.certs import tls_of
from kvstore.local.lost_responses import ResponseLoser
from kvstore.local.plan import HOST
from kvstore.local.ports import free_ports
from kvstore.local.proxy import ConnectionFilter, LinkDirection, ProxyLink
from kvstore.local.state import LocalClusterState


class _LosingBlock:
    """A loss of responses. It begins at once, so that a call without `with` takes effect too."""

    def __init__(self, active: set[object]) -> None:
        self._active = active
        active.add(self)

    def __enter__(self) -> None:
        self._active.add(self)

    def __exit__(self, *_problem: object) -> None:
        self._active.discard(self)


class FaultyNetwork:
    """The proxy's ports for one cluster, and the faults that are in effect."""

    def __init__(self, state: LocalClusterState) -> None:
        """Opens the ports, and sets `state.proxy_settings`. Raises OSError."""
        self.owner_pid = os.getpid()
        self.isolated: set[str] = set()
        self._losing_blocks: set[object] = set()
        self._is_encrypted = tls_of(state) is not None
        self._listen: dict[str, str] = {}
        self._links: dict[tuple[str | None, str], tuple[ProxyLink, LinkDirection]] = {}
        """By caller and called node. The caller None stands for all clients."""
        self._background = BackgroundLoop()
        try:
            self._background.run(self._open(state))
        except BaseException:
            self.close()
            raise

    def isolate(self, node_id: str) -> None:
        """Holds back all traffic to and from the node."""
        self.isolated.add(node_id)
        self._background.run(self._cut(node_id))

    def lose_responses(self) -> AbstractContextManager[None]:
        """Loses the responses to applied writes until the block ends. Blocks may overlap."""
        if self._is_encrypted:
            raise ConfigurationError(
                "the proxy cannot find responses in encrypted traffic: use a cluster without TLS"
            )
        return _LosingBlock(self._losing_blocks)

    def heal(self) -> bool:
        """Ends all faults, and returns whether there were any."""
        had_faults = bool(self._losing_blocks or self.isolated)
        self._losing_blocks.clear()
        self._background.run(self._clear())
        self.isolated.clear()
        return had_faults

    def close(self) -> None:
        """Closes all ports and connections, and ends the thread."""
        self._background.close(self._close())

    async def _open(self, state: LocalClusterState) -> None:
        for name, node in state.nodes.items():
            await self._open_link(None, name, int(node.address.rpartition(":")[2]))
        routes: dict[str, list[str]] = {name: [] for name in state.nodes}
        for caller, to in permutations(state.nodes, 2):
            routes[caller].append(f"{to}={HOST}:{await self._open_link(caller, to)}")
        for name, port in zip(state.nodes, free_ports(HOST, len(state.nodes)), strict=True):
            self._listen[name] = f"{HOST}:{port}"
            # A relay's tunnel would hide responses from the proxy.
            state.proxy_settings[name] = {"listen": self._listen[name], "relay": "off"}
            if routes[name]:
                state.proxy_settings[name]["peer_via"] = ",".join(routes[name])

    async def _open_link(self, caller: str | None, to: str, port: int = 0) -> int:
        def new_filter() -> ConnectionFilter:
            if caller is not None or self._is_encrypted:
                return ConnectionFilter()
            return ResponseLoser(lambda: bool(self._losing_blocks))

        both_ways = LinkDirection()
        link = ProxyLink(lambda: self._listen[to], both_ways, both_ways, new_filter)
        self._links[caller, to] = link, both_ways
        await link.open(port)
        return link.port

    async def _cut(self, node_id: str) -> None:
        for ends, (_link, both_ways) in self._links.items():
            if node_id in ends:
                both_ways.cut()

    async def _clear(self) -> None:
        for link, both_ways in self._links.values():
            if not both_ways.is_clear:
                link.reset()  # or a write that was held back could reach the next test's data
                both_ways.clear()

    async def _close(self) -> None:
        await asyncio.gather(*(link.close() for link, _ in self._links.values()))
