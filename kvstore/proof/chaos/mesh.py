"""The interface through which faults control the network between nodes and clients."""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from itertools import permutations
from typing import Final

from kvstore.local import Place
from kvstore.local.proxy import HOST, LinkDirection, ProxyLink

CLIENTS: Final = "clients"
"""The name of the load's clients in the mesh. They connect to nodes, never the reverse."""

SenderReceiver = tuple[str, str]
"""One direction of traffic: the names of the sender and the receiver."""


def both_ways(one: str, other: str) -> tuple[SenderReceiver, SenderReceiver]:
    """Returns both directions between `one` and `other`."""
    return (one, other), (other, one)


class Mesh(ABC):
    """Injects network faults between local nodes and clients, in each direction separately.

    Methods must be awaited one at a time, and raise Unavailable if they fail.
    """

    can_delay = True
    """Whether this kind of network can delay and throttle traffic."""

    @abstractmethod
    async def open(self) -> None:
        """Prepares the network before nodes start. Raises ConfigurationError or Unavailable."""

    @property
    def places(self) -> Mapping[str, Place]:
        """The nodes' namespaces and addresses, if they have their own. Known after `open`."""
        return {}

    def routes_from(self, caller: str) -> dict[str, str]:
        """Returns, by node, the address at which `caller` must connect to that node.

        `caller` is a node's name or CLIENTS. Nodes that it reaches directly are left out.
        """
        return {}

    @abstractmethod
    async def cut(self, pairs: Sequence[SenderReceiver]) -> None:
        """Blocks all traffic in these directions."""

    @abstractmethod
    async def slow(
        self, pairs: Sequence[SenderReceiver], *, delay_s: float, bytes_per_s: float
    ) -> None:
        """Delays and throttles the traffic in these directions."""

    @abstractmethod
    async def reset(self, one: str, other: str) -> None:
        """Resets the connections between `one` and `other`. New connections still succeed."""

    @abstractmethod
    async def clear(self, pairs: Sequence[SenderReceiver] | None = None) -> None:
        """Removes the faults from these directions, or from all if `pairs` is None."""

    @abstractmethod
    async def close(self) -> None:
        """Tears down the network, after all nodes have exited."""


class ProxyMesh(Mesh):
    """A proxy between each pair of nodes, and between the clients and each node.

    It needs no privileges. `--peer-via` gives each node a separate proxy port for each peer, so the
    sender of every byte is known, whichever side opened the connection.
    """

    def __init__(self, nodes: Iterable[str], address_of: Callable[[str], str]) -> None:
        """`address_of` returns the address on which the named node listens."""
        self._nodes = tuple(nodes)
        self._address_of = address_of
        self.directions: Final[dict[SenderReceiver, LinkDirection]] = {}
        self._links: dict[SenderReceiver, ProxyLink] = {}

    async def open(self) -> None:
        """Opens a proxy port for every link, without any faults."""
        everyone = (*self._nodes, CLIENTS)
        self.directions.update({pair: LinkDirection() for pair in permutations(everyone, 2)})
        for caller, to in permutations(everyone, 2):
            if to == CLIENTS:
                continue
            link = ProxyLink(
                partial(self._address_of, to),
                self.directions[caller, to],
                self.directions[to, caller],
            )
            await link.open()
            self._links[caller, to] = link

    def routes_from(self, caller: str) -> dict[str, str]:
        """Returns, by node, the proxy address that `caller` must connect to."""
        return {
            to: f"{HOST}:{link.port}" for (who, to), link in self._links.items() if who == caller
        }

    async def cut(self, pairs: Sequence[SenderReceiver]) -> None:
        """Blocks the traffic from the sender to the receiver of each pair.

        The proxy holds the bytes back until the fault is cleared.
        """
        for pair in pairs:
            self.directions[pair].cut()

    async def slow(
        self, pairs: Sequence[SenderReceiver], *, delay_s: float, bytes_per_s: float
    ) -> None:
        """Delays and throttles the traffic in these directions."""
        for pair in pairs:
            self.directions[pair].slow(delay_s=delay_s, bytes_per_s=bytes_per_s)

    async def reset(self, one: str, other: str) -> None:
        """Resets the connections between `one` and `other`, whichever side opened them."""
        for pair in both_ways(one, other):
            if pair in self._links:
                self._links[pair].reset()

    async def clear(self, pairs: Sequence[SenderReceiver] | None = None) -> None:
        """Removes the faults from these directions, or from all if `pairs` is None."""
        for pair in self.directions if pairs is None else pairs:
            if not self.directions[pair].is_clear:
                self.directions[pair].clear()

    async def close(self) -> None:
        """Closes all proxy ports and their connections."""
        await asyncio.gather(*(link.close() for link in self._links.values()))
