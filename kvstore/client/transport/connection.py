"""The connections of a client, one per address, and whether each is usable."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable, Collection
from typing import Final

from kvstore.client.transport.channel import CONNECT_TIMEOUT_S, Channel, DirectChannel, OpenChannel
from kvstore.client.transport.fallback import FallbackRoute, FallbackRoutes
from kvstore.net.http2.connecting import any_succeeds
from kvstore.net.methods import Method, Q, R
from kvstore.net.status import CallFailed, Code

HEAD_START_S: Final = 0.1
"""A node's own address is tried for this long before the user's endpoints are."""
RETRY_DIRECT_S: Final = 5.0
"""While a fallback route is in use, the node's own address is retried at this interval."""

_LOOPBACK: Final = re.compile(r"127\.|localhost:|\[::1\]:")

IsSuspected = Callable[[str], bool]
"""Returns whether the node at an address is suspected to be down and should be avoided."""


def never_suspected(_address: str) -> bool:
    """Implements `IsSuspected` for a client that has no failure detector: always returns False."""
    return False


class NodeConnection:
    """The connection to one node, through a direct channel or a fallback route.

    While the node is suspected to be down, the connection counts as lost even if it is open. A hung
    node neither performs nor refuses a request, so a write sent to it would have an unknown
    outcome.
    """

    def __init__(
        self,
        address: str,
        suspects: IsSuspected,
        open_channel: OpenChannel,
        fallback_routes: FallbackRoutes,
    ) -> None:
        self.address = address
        self._suspects = suspects
        self._direct = open_channel(address)
        self._fallback_routes = fallback_routes
        self._fallback_route: FallbackRoute | None = None
        """The fallback route in use, or None for the direct channel."""
        self._route_search: asyncio.Task[None] | None = None
        self._direct_retry: asyncio.Task[bool] | None = None
        self._retry_direct_at_s = 0.0
        self._is_verified = False
        """Whether the expected node was verified at this address. Needed for loopback only."""

    @property
    def advice(self) -> str:
        """A hint to append to the error message if the node cannot be reached."""
        is_replaceable = self.address in self._fallback_routes
        return "; no endpoint leads there either: give one that does" if is_replaceable else ""

    @property
    def endpoint(self) -> str:
        """The address that reaches the node now: its own, or that of a fallback route."""
        return self.address if self._fallback_route is None else self._fallback_route.endpoint

    def is_ready(self) -> bool:
        """Returns whether a call would use an open connection. If not, starts connecting."""
        return self._is_open() and not self._suspects(self.address)

    def is_down(self) -> bool:
        """Returns whether a connection attempt has just failed, or the node is suspected."""
        is_lost = (
            self._fallback_route is None and self._route_search is None and self._direct.is_down()
        )
        return is_lost or self._suspects(self.address)

    async def connected(self, timeout_s: float) -> bool:
        """Connects. Returns False as soon as an attempt fails, or after `timeout_s`."""
        if self._suspects(self.address):
            return False
        # The address may have become an endpoint since the fallback route was found.
        if self.address in self._fallback_routes or self._fallback_route is not None:
            is_open = self._is_open() or await self._wait_for_route(timeout_s)
        else:
            is_open = await self._direct.connected(timeout_s)
        return is_open and not self._suspects(self.address)

    def peer_address(self) -> tuple[str, int] | None:
        """Returns the IP address and port of the route in use, or None if they are unknown."""
        channel = self._direct if self._fallback_route is None else self._fallback_route.channel
        return channel.peer_address() if isinstance(channel, DirectChannel) else None

    async def reachable_address(self, timeout_s: float) -> str:
        """Returns an address that reaches the node, for callers that open their own connection."""
        if self.address in self._fallback_routes:
            await self.connected(timeout_s)
        return self.endpoint

    async def close(self) -> None:
        """Closes the connection and ends its calls in flight."""
        for task in (self._route_search, self._direct_retry):
            if task is not None:
                task.cancel()
                await asyncio.wait((task,))
        await self._direct.close()

    def call(self, method: Method[Q, R], request: Q, timeout_s: float) -> Awaitable[R]:
        """Calls the node over whichever route reaches it. Raises CallFailed if the call fails."""
        if (
            self.address in self._fallback_routes or self._fallback_route is not None
        ) and not self._is_open():
            return self._reach_and_call(method, request, timeout_s)
        return self._channel.call(method, request, timeout_s)

    async def _reach_and_call(self, method: Method[Q, R], request: Q, timeout_s: float) -> R:
        loop = asyncio.get_running_loop()
        end_s = loop.time() + timeout_s
        if not await self._wait_for_route(timeout_s):
            raise CallFailed(
                Code.UNAVAILABLE,
                f"no node answers at {self.address}, and no endpoint leads to that node",
            )
        return await self._channel.call(method, request, max(0.001, end_s - loop.time()))

    # --- direct and fallback routes

    @property
    def _channel(self) -> Channel | FallbackRoute:
        return self._direct if self._fallback_route is None else self._fallback_route

    @property
    def _may_be_wrong_host(self) -> bool:
        """Whether the node has a loopback address that may lead to the wrong machine.

        If the user's endpoints differ from the addresses in the cluster map, the node may be on
        another machine, while its loopback address leads to the client's own machine.
        """
        return self.address in self._fallback_routes and _LOOPBACK.match(self.address) is not None

    def _is_open(self) -> bool:
        """Returns whether the route in use is connected. Periodically retries the direct route."""
        if self._fallback_route is None:
            return self._direct.is_ready() and (self._is_verified or not self._may_be_wrong_host)
        loop = asyncio.get_running_loop()
        if loop.time() >= self._retry_direct_at_s:
            self._retry_direct_at_s = loop.time() + RETRY_DIRECT_S
            self._direct_retry = loop.create_task(self._try_direct())
        return self._fallback_route.is_ready()

    async def _wait_for_route(self, timeout_s: float) -> bool:
        """Waits up to `timeout_s` for a route to the node, and returns whether one is open."""
        if self._route_search is None:
            self._route_search = asyncio.get_running_loop().create_task(self._choose_route())
        await asyncio.wait((self._route_search,), timeout=timeout_s)
        return self._is_open()

    async def _choose_route(self) -> None:
        """Chooses the route on which the node responds first."""
        # Once fallback routes were needed, do not wait for a direct address again.
        head_start_s = 0.0 if self._fallback_routes.are_needed else HEAD_START_S
        try:
            if not await any_succeeds((self._try_direct, self._try_fallback), head_start_s):
                self._fallback_route = None
        finally:
            self._route_search = None

    async def _try_direct(self) -> bool:
        """Connects to the node's own address, and switches to it. Returns whether that worked."""
        timeout_s = HEAD_START_S if self._fallback_routes.are_needed else CONNECT_TIMEOUT_S
        if not await self._direct.connected(timeout_s):
            return False
        if self._may_be_wrong_host:
            found = await self._fallback_routes.address_behind(self._direct)
            self._is_verified = found == self.address
            if not self._is_verified:
                return False
        self._fallback_route = None
        self._fallback_routes.are_needed = False
        return True

    async def _try_fallback(self) -> bool:
        """Looks for the node behind the user's endpoints. Returns whether a route was found."""
        fallback_route = await self._fallback_routes.find(self.address)
        if fallback_route is None:
            return False
        self._fallback_route = fallback_route
        self._retry_direct_at_s = asyncio.get_running_loop().time() + RETRY_DIRECT_S
        self._fallback_routes.are_needed = True
        return True


class ConnectionPool:
    """The connections of a client, by address."""

    def __init__(
        self, suspects: IsSuspected = never_suspected, open_channel: OpenChannel = DirectChannel
    ) -> None:
        self._suspects = suspects
        self._open_channel = open_channel
        self._by_address: dict[str, NodeConnection] = {}
        self.fallback_routes = FallbackRoutes(open_channel)

    def to(self, address: str) -> NodeConnection:
        """Returns the connection to `address`, creating it on first use."""
        connection = self._by_address.get(address)
        if connection is None:
            connection = NodeConnection(
                address, self._suspects, self._open_channel, self.fallback_routes
            )
            self._by_address[address] = connection
        return connection

    def is_down(self, address: str) -> bool:
        """Returns whether `address` is known to be unreachable."""
        connection = self._by_address.get(address)
        return connection is not None and connection.is_down()

    def peer_address_of(self, address: str) -> tuple[str, int] | None:
        """Returns the IP address and port at which the node at `address` is reached, if known."""
        connection = self._by_address.get(address)
        return None if connection is None else connection.peer_address()

    def may_need_fallback(self, address: str) -> bool:
        """Returns whether `address` may need a fallback route and has not been tried yet."""
        return address in self.fallback_routes and address not in self._by_address

    async def keep_only(self, addresses: Collection[str]) -> None:
        """Closes the connections to all other addresses."""
        gone = [address for address in self._by_address if address not in addresses]
        for connection in [self._by_address.pop(address) for address in gone]:
            await connection.close()

    async def close(self) -> None:
        """Closes all connections and fallback routes."""
        await self.fallback_routes.close()
        await self.keep_only(())
