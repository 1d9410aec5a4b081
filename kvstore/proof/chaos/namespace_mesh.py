"""A test network that puts each node in its own namespace, and injects faults with iptables.

Cutting a link here drops its packets, whereas the proxy-based network buffers them. TCP
acknowledgements that travel in the cut direction are dropped too. So even a one-way cut stalls
the opposite direction after its first bytes.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from threading import Lock
from typing import Final

from kvstore.errors import ConfigurationError, InvariantViolation
from kvstore.local import Place
from kvstore.proof.chaos import commands
from kvstore.proof.chaos.commands import in_thread
from kvstore.proof.chaos.hosts.delay_line import why_delays_unavailable
from kvstore.proof.chaos.hosts.filters import CUT, RESET, PacketFilter
from kvstore.proof.chaos.hosts.network import HostNetwork
from kvstore.proof.chaos.mesh import CLIENTS, Mesh, SenderReceiver, both_ways

_RESET_S: Final = 0.2
"""How long connections are reset: long enough for a heartbeat to be sent on each."""


def check_namespaces() -> None:
    """Raises ConfigurationError if network namespaces are unavailable."""
    reason = commands.why_namespaces_unavailable()
    if reason is not None:
        raise ConfigurationError(
            f"network is namespaces, and {reason}; --network proxy needs nothing"
        )


class NamespaceMesh(Mesh):
    """Injects network faults between hosts, with each node on a host of its own."""

    can_delay = False

    def __init__(
        self,
        nodes: Iterable[str],
        notify: Callable[[str], None],
        zone_of: Mapping[str, str] | None = None,
        round_trip_s: float = 0.0,
    ) -> None:
        """Raises ConfigurationError if network namespaces are unavailable.

        `notify` receives a notice for each killed run whose leftovers are removed. `zone_of` has
        each node's zone, and `round_trip_s` separates the zones. The clients are in the first.
        """
        check_namespaces()
        if round_trip_s and (reason := why_delays_unavailable()) is not None:
            raise ConfigurationError(f"round-trip is given, and {reason}")
        self._zone_of = zone_of or {}
        self._nodes = tuple(nodes)
        self._network = HostNetwork(
            zones=sorted(set(self._zone_of.values())), round_trip_s=round_trip_s, notify=notify
        )
        self._lock = Lock()

    @property
    def places(self) -> Mapping[str, Place]:
        """Each node's address, and the command prefix that enters its namespace."""
        return {node: self._network.hosts[node].place for node in self._nodes}

    async def open(self) -> None:
        """Removes the leftovers of dead runs, builds the network, and tests each kind of rule."""
        await self._change(self._network.open)
        for node in self._nodes:
            await self._change(self._network.add_host, node, self._zone_of.get(node))
        for packet_filter in (CUT, RESET):
            links = both_ways(CLIENTS, self._nodes[0])
            await self._change(self._network.add_filter, packet_filter, links)
        await self.clear()

    async def cut(self, pairs: Sequence[SenderReceiver]) -> None:
        """Drops all packets in these directions."""
        await self._change(self._network.add_filter, CUT, pairs)

    async def slow(
        self, pairs: Sequence[SenderReceiver], *, delay_s: float, bytes_per_s: float
    ) -> None:
        """Raises InvariantViolation, because iptables cannot delay packets."""
        raise InvariantViolation("asked to slow links, which iptables cannot")

    async def filter_link(self, node: str, packet_filter: PacketFilter) -> None:
        """Applies `packet_filter` to all packets to and from `node`."""
        await self._change(self._network.add_filter, packet_filter, self._network.links_of(node))

    async def limit(self, node: str, mbit_per_s: float) -> None:
        """Limits the speed of the node's link, in each direction."""
        await self._change(self._network.hosts[node].limit, mbit_per_s)

    async def delay(self, node: str, round_trip_s: float) -> None:
        """Adds `round_trip_s` to the node's round trips."""
        await self._change(self._network.hosts[node].delay, round_trip_s)

    async def vanish(self, node: str) -> None:
        """Cuts the power of the node's host."""
        await self._change(self._network.vanish, node)

    async def bring_back(self, node: str) -> None:
        """Boots the node's host, if it has vanished."""
        if not self._network.hosts[node].is_up:
            await self._change(self._network.bring_back, node)

    async def reset(self, one: str, other: str) -> None:
        """For a moment, answers the packets between `one` and `other` with a TCP reset.

        A rule on one node is enough, because the kernel on the other side then closes its end.
        """
        pairs = [(one, other) if other != CLIENTS else (other, one)]
        try:
            await self._change(self._network.add_filter, RESET, pairs)
            await asyncio.sleep(_RESET_S)
        finally:
            await self._change(self._network.remove_filters, pairs, RESET)

    async def clear(self, pairs: Sequence[SenderReceiver] | None = None) -> None:
        """Removes the filters from these directions, or all faults if `pairs` is None."""
        if pairs is None:
            await self._change(self._network.heal)
        else:
            await self._change(self._network.remove_filters, pairs)

    async def close(self) -> None:
        """Kills any remaining nodes and tears down the network."""
        await self._change(self._network.close)

    async def _change[**P](
        self, work: Callable[P, object], *args: P.args, **kwargs: P.kwargs
    ) -> None:
        """Runs `work` in a thread, after any other change has finished."""

        def locked() -> None:
            with self._lock:
                work(*args, **kwargs)

        await in_thread(locked)
