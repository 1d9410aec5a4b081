"""Fallback routes, which reach nodes through the endpoints that the user configured.

They are used when the nodes' own addresses do not work. For example, a client that can reach
only published ports, a tunnel or a load balancer cannot use the addresses by which the nodes
know each other. An endpoint does not reveal which node is behind it, and each connection may
reach a different node. So the client asks on each new connection which node it has reached, and
uses the connection for that node until it closes.

A gRPC proxy chooses a node for each call rather than for each connection. So each call names
its intended node in a header, by which a proxy can route. If the call reaches another node,
that node refuses it without reading it, and the client resends it.

Forwarding the call would need a second path for streams and permissions.
"""

import asyncio
from collections.abc import Collection
from functools import partial
from random import Random
from typing import Final

from google.protobuf.message import Message

from kvstore.client.transport.channel import (
    CONNECTING_S_MAX,
    STATUS,
    Channel,
    NodeChannel,
    OpenChannel,
    adapted,
)
from kvstore.cluster.partition.map import ClusterMap
from kvstore.generated.kvstore.v1 import admin_pb2
from kvstore.net.http2.connecting import any_succeeds
from kvstore.net.http2.known_addresses import identity_checksum
from kvstore.net.methods import Method
from kvstore.net.status import NODE_KEY, OTHER_NODE, REASON_KEY, CallFailed

IDENTIFY_TIMEOUT_S: Final = 1.0
DIALS_MAX: Final = 16
_DIALS_PER_NODE: Final = 8
"""One search connects to an endpoint at most DIALS_MAX times, or this many times per node if that
is more. Behind a load balancer, each connection may reach a different node."""
COMPOSE_ENDPOINTS: Final = tuple(f"127.0.0.1:{port}" for port in range(7001, 7010))
"""The ports that docker-compose.yml publishes: first its three nodes, then nodes that join."""
_COMPOSE_FIRST: Final = frozenset({COMPOSE_ENDPOINTS[0], "localhost:7001"})
"""Either of these endpoints implies all COMPOSE_ENDPOINTS, since the default lists only one."""
REPEATS_MAX: Final = 6
"""After reaching the same node this many times in a row, an endpoint is assumed to reach no other
node.
"""
ATTEMPTS_PER_NODE: Final = 12
"""The most attempts of a call, per node in the cluster. A proxy that chooses at random then misses
the right node in fewer than one in 100,000 calls."""
_JITTER_S: Final = 0.002


def is_misrouted(error: CallFailed) -> bool:
    """Returns whether a proxy passed the call to a node other than the one it names."""
    return error.trailers.get(REASON_KEY) == OTHER_NODE


class FallbackRoute:
    """A route to one node through a user-supplied endpoint, such as a load balancer.

    The route is valid only while the channel's first connection lasts, because a new
    connection may reach a different node.
    """

    def __init__(self, endpoint: str, channel: NodeChannel, node_id: str, nodes: int) -> None:
        """Creates a route over `channel`, which is connected and has reached node `node_id`.

        `nodes` is the number of nodes in the cluster.
        """
        self.endpoint = endpoint
        self.channel = channel
        self._node_id = node_id
        self._nodes = nodes
        self._random = Random(node_id)
        self._is_lost = False

    async def call[Q: Message, R: Message](
        self, method: Method[Q, R], request: Q, timeout_s: float
    ) -> R:
        """Calls the node, and repeats the call if a proxy passes it to another node.

        Raises CallFailed. If the attempts reach only other nodes, the route is marked as lost.
        """
        method = method.with_header(NODE_KEY, self._node_id)
        loop = asyncio.get_running_loop()
        end_s = loop.time() + timeout_s
        attempts = 0
        while True:
            try:
                return await self.channel.call(method, request, timeout_s)
            except CallFailed as error:
                if not is_misrouted(error):
                    raise
                attempts += 1
                if attempts >= ATTEMPTS_PER_NODE * self._nodes:
                    self.mark_lost()
                    raise
                if attempts >= self._nodes:
                    # Add jitter: calls repeated in lockstep get the same nodes from a round robin.
                    await asyncio.sleep(self._random.uniform(0, _JITTER_S))
                timeout_s = end_s - loop.time()
                if timeout_s <= 0:
                    raise

    def is_ready(self) -> bool:
        """Returns whether the route is usable. A route that was lost stays lost."""
        if not self._is_lost:
            self._is_lost = not self.channel.is_ready()
        return not self._is_lost

    def mark_lost(self) -> None:
        """Marks the route as no longer leading to its node."""
        self._is_lost = True


class FallbackRoutes:
    """Finds and keeps a client's fallback routes, which reach nodes through the user's endpoints.

    There are none until a cluster map is known, or if all endpoints are addresses in the map.
    """

    def __init__(self, open_channel: OpenChannel) -> None:
        self._open_channel = open_channel
        self._endpoints: tuple[str, ...] = ()
        self._cluster_id = ""
        self._addresses: dict[str, str] = {}
        """The addresses in the map, by node id."""
        self.targets: frozenset[str] = frozenset()
        """The addresses in the map whose nodes may have a fallback route."""
        self._routes: dict[str, FallbackRoute] = {}
        """The open routes, by the node's address in the map."""
        self._lost: dict[str, Channel] = {}
        """The channel of the last route that was lost, by the node's address in the map."""
        self._dials: dict[str, asyncio.Task[bool]] = {}
        """Connection attempts in progress, by endpoint."""
        self._repeats: dict[str, tuple[str, int]] = {}
        """For each endpoint: the node that it last reached, and how many times in a row."""
        self._closing: set[asyncio.Task[None]] = set()
        self._is_closed = False
        self.are_needed = False
        """Whether the node reached most recently needed a fallback route."""

    def identities(self) -> list[int]:
        """Returns the identities that the nodes in the cluster map announce; none without a map."""
        return [identity_checksum(f"{self._cluster_id}/{each}") for each in self._addresses]

    def node_at(self, address: str) -> str | None:
        """Returns the id of the node with the cluster map's `address`, if there is one."""
        return next((each for each, at in self._addresses.items() if at == address), None)

    def update_map(self, endpoints: Collection[str], cluster_map: ClusterMap) -> None:
        """Updates the node addresses from a new cluster map, and drops outdated routes.

        Those `endpoints` that are not node addresses in the map may be used as fallback routes
        to the nodes.
        """
        self._cluster_id = cluster_map.cluster_id
        before = self._addresses
        self._addresses = {node.node_id: node.address for node in cluster_map.nodes}
        for node_id, address in before.items():
            if address in self._routes and self._addresses.get(node_id) != address:
                self._routes[address].mark_lost()  # another node may be there by now
                self.open_route_to(address)
        known = frozenset(self._addresses.values())
        if _COMPOSE_FIRST.intersection(endpoints) and COMPOSE_ENDPOINTS[0] not in known:
            endpoints = dict.fromkeys((*endpoints, *COMPOSE_ENDPOINTS))
        self._endpoints = tuple(each for each in endpoints if each not in known)
        self.targets = known if self._endpoints else frozenset()

    def open_route_to(self, address: str) -> FallbackRoute | None:
        """Returns the open route to the node with the cluster map's `address`, if one was found."""
        fallback_route = self._routes.get(address)
        if fallback_route is not None and not fallback_route.is_ready():
            del self._routes[address]
            # Keep the channel open: a node that is shutting down still answers calls in flight.
            before = self._lost.pop(address, None)
            if before is not None:
                self._close_in_background(before)
            self._lost[address] = fallback_route.channel
            return None
        return fallback_route

    async def find(self, address: str) -> FallbackRoute | None:
        """Searches for a route to the node at `address`. Returns None if no endpoint reaches it."""
        if self.open_route_to(address) is None:
            await any_succeeds(
                partial(self._search_endpoint, endpoint, address) for endpoint in self._endpoints
            )
        return self.open_route_to(address)

    async def address_behind(self, channel: Channel) -> str | None:
        """Returns the address that the cluster map lists for the node that `channel` reaches.

        Returns None if the node is unknown or silent.
        """
        if not await channel.connected(CONNECTING_S_MAX):
            return None
        try:
            status = await channel.call(STATUS, admin_pb2.StatusRequest(), IDENTIFY_TIMEOUT_S)
        except CallFailed:
            return None
        return (
            self._addresses.get(status.node_id) if status.cluster_id == self._cluster_id else None
        )

    async def close(self) -> None:
        """Closes all routes and cancels the connection attempts."""
        self._is_closed = True
        for dial in self._dials.values():
            dial.cancel()
        for channel in (*self._lost.values(), *(each.channel for each in self._routes.values())):
            self._close_in_background(channel)
        self._routes.clear()
        self._lost.clear()
        while tasks := [*self._dials.values(), *self._closing]:
            await asyncio.wait(tasks)

    async def _search_endpoint(self, endpoint: str, address: str) -> bool:
        """Dials `endpoint` repeatedly, and returns whether it reached the node at `address`."""
        for _ in range(max(DIALS_MAX, _DIALS_PER_NODE * len(self._addresses))):
            if self._is_closed:
                return False
            dial = self._dials.get(endpoint)
            if dial is None:
                # Concurrent searches for other nodes share this attempt.
                dial = asyncio.get_running_loop().create_task(self._dial(endpoint))
                dial.add_done_callback(lambda _done: self._dials.pop(endpoint))
                self._dials[endpoint] = dial
            await asyncio.wait((dial,))
            if self.open_route_to(address) is not None:
                return True
            if dial.cancelled() or not dial.result() or self._repeats[endpoint][1] >= REPEATS_MAX:
                return False
        return False

    async def _dial(self, endpoint: str) -> bool:
        """Returns whether `endpoint` reaches a node of the cluster, and keeps any new route."""
        channel = adapted(self._open_channel(endpoint))
        channel.attach(lambda _is_still_silent: None, self.identities)
        is_kept = False
        try:
            address = await self.address_behind(channel)
            if address is None:
                return False
            last, times = self._repeats.get(endpoint, ("", 0))
            self._repeats[endpoint] = (address, times + 1 if address == last else 1)
            if self.open_route_to(address) is None and (node_id := self.node_at(address)):
                self._routes[address] = FallbackRoute(
                    endpoint, channel, node_id, len(self._addresses)
                )
                is_kept = True
            return True
        finally:
            if not is_kept:
                self._close_in_background(channel)

    def _close_in_background(self, channel: Channel) -> None:
        task = asyncio.get_running_loop().create_task(channel.close())
        self._closing.add(task)
        task.add_done_callback(self._closing.discard)
