"""Ways to nodes whose addresses in the map do not answer: by the endpoints that the user gave.

Where a machine reaches published ports, a tunnel or a load balancer alone, the addresses by which
the nodes know each other lead nowhere. An endpoint does not say which node is behind it, and the
next connection to it may end at another one. So each connection is asked, and serves for that node
for as long as it lasts.

A gRPC proxy chooses a node for each call instead. So each call names its node in a header. A proxy
can route by that header; otherwise other nodes refuse the call unread, and it is sent again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from functools import partial
from random import Random
from typing import Final

from kvstore.client.transport.channel import CONNECT_TIMEOUT_S, STATUS, Channel, OpenChannel
from kvstore.cluster.partition.map import ClusterMap
from kvstore.generated.kvstore.v1 import admin_pb2
from kvstore.net.http2.connecting import any_succeeds
from kvstore.net.methods import Method, Q, R
from kvstore.net.status import NODE_KEY, OTHER_NODE, REASON_KEY, CallFailed

ASK_TIMEOUT_S: Final = 1.0
DIALS_MAX: Final = 16
_DIALS_PER_NODE: Final = 8
"""One search connects to an endpoint at most DIALS_MAX times, or so often for each node if that is
more. Behind a load balancer, each connection may end at another node."""
COMPOSE_ENDPOINTS: Final = tuple(f"127.0.0.1:{port}" for port in range(7001, 7010))
"""docker-compose.yml publishes its three nodes at the first ones, and those that join at others."""
_COMPOSE_FIRST: Final = frozenset({COMPOSE_ENDPOINTS[0], "localhost:7001"})
"""One of these stands for all of them: without endpoints, a client has the first one alone."""
REPEATS_MAX: Final = 6
"""An endpoint that led to one node so many times in a row is taken to lead nowhere else."""
TRIES_PER_NODE: Final = 12
"""A call is sent at most so often for each node of the cluster. A proxy that chooses at random then
misses the right node with fewer than one in 100,000 calls."""
_JITTER_S: Final = 0.002


def is_misrouted(error: CallFailed) -> bool:
    """Whether a proxy has passed the call to another node than the one that the call names."""
    return error.trailers.get(REASON_KEY) == OTHER_NODE


class FallbackRoute:
    """A channel to an endpoint, for as long as its first connection lasts."""

    def __init__(self, endpoint: str, channel: Channel, node_id: str, nodes: int) -> None:
        """`channel` is connected, and has led to `node_id`, one of so many `nodes`."""
        self.endpoint = endpoint
        self.channel = channel
        self._node_id = node_id
        self._nodes = nodes
        self._random = Random(node_id)
        self._is_lost = False

    async def call(self, method: Method[Q, R], request: Q, timeout_s: float) -> R:
        """The node's response to `request`. Raises CallFailed, and is lost if only other nodes
        answer."""
        method = method.with_header(NODE_KEY, self._node_id)
        loop = asyncio.get_running_loop()
        end_s = loop.time() + timeout_s
        tries = 0
        while True:
            try:
                return await self.channel.call(method, request, timeout_s)
            except CallFailed as error:
                if not is_misrouted(error):
                    raise
                tries += 1
                if tries >= TRIES_PER_NODE * self._nodes:
                    self.lose()
                    raise
                if tries >= self._nodes:
                    # Calls that are repeated in step get the same nodes from a round robin.
                    await asyncio.sleep(self._random.uniform(0, _JITTER_S))
                timeout_s = end_s - loop.time()
                if timeout_s <= 0:
                    raise

    def is_ready(self) -> bool:
        """Whether the connection is open; once it was not, it never is."""
        if not self._is_lost:
            self._is_lost = not self.channel.is_ready()
        return not self._is_lost

    def lose(self) -> None:
        """It does not lead to the node any more."""
        self._is_lost = True


class FallbackRoutes:
    """See the module. There are none before a map is known, or where it names all endpoints."""

    def __init__(self, open_channel: OpenChannel) -> None:
        self._open_channel = open_channel
        self._endpoints: tuple[str, ...] = ()
        self._cluster_id = ""
        self._addresses: dict[str, str] = {}
        """The addresses in the map, by node id."""
        self._replaceable: frozenset[str] = frozenset()
        self._found: dict[str, FallbackRoute] = {}
        """Open detours, by the address that the map has for the node."""
        self._lost: dict[str, Channel] = {}
        """The last one that was lost, by the same."""
        self._dials: dict[str, asyncio.Task[bool]] = {}
        """Connection attempts under way, by endpoint."""
        self._repeats: dict[str, tuple[str, int]] = {}
        """For each endpoint: the last node behind it, and how many times in a row."""
        self._ending: set[asyncio.Task[None]] = set()
        self._is_closed = False
        self.are_needed = False
        """Whether a node was reached by an endpoint last, and not by its address in the map."""

    def __contains__(self, address: str) -> bool:
        """Whether there may be a detour to the node that the map has at `address`."""
        return address in self._replaceable

    def follow(self, endpoints: Collection[str], cluster_map: ClusterMap) -> None:
        """Looks for the nodes of `cluster_map` behind those of `endpoints` that are not in it."""
        self._cluster_id = cluster_map.cluster_id
        before = self._addresses
        self._addresses = {node.node_id: node.address for node in cluster_map.nodes}
        for node_id, address in before.items():
            if address in self._found and self._addresses.get(node_id) != address:
                self._found[address].lose()  # another node may be there by now
                self.to(address)
        known = frozenset(self._addresses.values())
        if _COMPOSE_FIRST.intersection(endpoints) and COMPOSE_ENDPOINTS[0] not in known:
            endpoints = dict.fromkeys((*endpoints, *COMPOSE_ENDPOINTS))
        self._endpoints = tuple(each for each in endpoints if each not in known)
        self._replaceable = known if self._endpoints else frozenset()

    def to(self, address: str) -> FallbackRoute | None:
        """The open way to the node that the map has at `address`, if one was found."""
        fallback_route = self._found.get(address)
        if fallback_route is not None and not fallback_route.is_ready():
            del self._found[address]
            # A node that is ending still answers what is under way there.
            before = self._lost.pop(address, None)
            if before is not None:
                self._end(before)
            self._lost[address] = fallback_route.channel
            return None
        return fallback_route

    async def find(self, address: str) -> FallbackRoute | None:
        """A way to that node; None: no endpoint leads there now."""
        if self.to(address) is None:
            await any_succeeds(
                partial(self._seek, endpoint, address) for endpoint in self._endpoints
            )
        return self.to(address)

    async def address_behind(self, channel: Channel) -> str | None:
        """The map's address of the node at the other end; None: it has none, or nobody answers."""
        if not await channel.connected(CONNECT_TIMEOUT_S):
            return None
        try:
            said = await channel.call(STATUS, admin_pb2.StatusRequest(), ASK_TIMEOUT_S)
        except CallFailed:
            return None
        return self._addresses.get(said.node_id) if said.cluster_id == self._cluster_id else None

    async def close(self) -> None:
        """Ends all of them."""
        self._is_closed = True
        for dial in self._dials.values():
            dial.cancel()
        for channel in (*self._lost.values(), *(each.channel for each in self._found.values())):
            self._end(channel)
        self._found.clear()
        self._lost.clear()
        while tasks := [*self._dials.values(), *self._ending]:
            await asyncio.wait(tasks)

    async def _seek(self, endpoint: str, address: str) -> bool:
        """Whether `endpoint` leads there, with one of its next connections at least."""
        for _ in range(max(DIALS_MAX, _DIALS_PER_NODE * len(self._addresses))):
            if self._is_closed:
                return False
            dial = self._dials.get(endpoint)
            if dial is None:
                # Whoever looks for another node at the same time has the same question.
                dial = asyncio.get_running_loop().create_task(self._dial(endpoint))
                dial.add_done_callback(lambda _done: self._dials.pop(endpoint))
                self._dials[endpoint] = dial
            await asyncio.wait((dial,))
            if self.to(address) is not None:
                return True
            if dial.cancelled() or not dial.result() or self._repeats[endpoint][1] >= REPEATS_MAX:
                return False
        return False

    async def _dial(self, endpoint: str) -> bool:
        """Whether a node of the cluster is behind `endpoint`; a way to it is kept if it is new."""
        channel = self._open_channel(endpoint)
        is_kept = False
        try:
            address = await self.address_behind(channel)
            if address is None:
                return False
            last, times = self._repeats.get(endpoint, ("", 0))
            self._repeats[endpoint] = (address, times + 1 if address == last else 1)
            if self.to(address) is None:
                node_id = next(each for each, at in self._addresses.items() if at == address)
                self._found[address] = FallbackRoute(
                    endpoint, channel, node_id, len(self._addresses)
                )
                is_kept = True
            return True
        finally:
            if not is_kept:
                self._end(channel)

    def _end(self, channel: Channel) -> None:
        task = asyncio.get_running_loop().create_task(channel.close())
        self._ending.add(task)
        task.add_done_callback(self._ending.discard)
