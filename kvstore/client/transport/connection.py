"""The connections of a client, one per address, and which of them nothing should be handed to."""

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
"""A node's own address is tried for so long before the user's endpoints are."""
LOOK_BACK_S: Final = 5.0
"""While an endpoint leads to a node, the client tries the node's own address so often."""

_LOOPBACK: Final = re.compile(r"127\.|localhost:|\[::1\]:")

Suspects = Callable[[str], bool]
"""Whether nothing should be handed to an address now, because its node is thought to be gone."""


def suspects_nobody(_address: str) -> bool:
    """The `Suspects` of a client that knows of the nodes only what its calls tell."""
    return False


class Connection:
    """A channel to one address (see Channel), unless that is suspected.

    While it is, the connection counts as lost, though it may be open: what is sent to a node that
    hangs is neither done nor refused, and a write so sent has no known outcome.

    A node of the map that does not answer at its address may be reached by a detour.
    """

    def __init__(
        self,
        address: str,
        suspects: Suspects,
        open_channel: OpenChannel,
        fallback_routes: FallbackRoutes,
    ) -> None:
        self.address = address
        self._suspects = suspects
        self._direct = open_channel(address)
        self._fallback_routes = fallback_routes
        self._fallback_route: FallbackRoute | None = None
        """The way that is taken now; None: the direct one."""
        self._reaching: asyncio.Task[None] | None = None
        self._looking_back: asyncio.Task[bool] | None = None
        self._look_back_s = 0.0
        self._is_recognized = False
        """Whether it is the node that answers at its address; see `_may_mislead`."""

    @property
    def advice(self) -> str:
        """Tells users what to do if nothing leads to the node."""
        is_replaceable = self.address in self._fallback_routes
        return "; no endpoint leads there either: give one that does" if is_replaceable else ""

    @property
    def endpoint(self) -> str:
        """The address that leads to the node now: its own, or that of a detour."""
        return self.address if self._fallback_route is None else self._fallback_route.endpoint

    def is_ready(self) -> bool:
        """Whether what is sent now goes out on an open connection; if not, begins to connect."""
        return self._is_open() and not self._suspects(self.address)

    def is_down(self) -> bool:
        """Whether an attempt to connect failed just now, or the node is suspected."""
        is_lost = self._fallback_route is None and self._reaching is None and self._direct.is_down()
        return is_lost or self._suspects(self.address)

    async def connected(self, timeout_s: float) -> bool:
        """Connects; False as soon as an attempt fails, or when `timeout_s` are over."""
        if self._suspects(self.address):
            return False
        # An address may have become an endpoint since its node was reached by a detour.
        if self.address in self._fallback_routes or self._fallback_route is not None:
            is_open = self._is_open() or await self._reached(timeout_s)
        else:
            is_open = await self._direct.connected(timeout_s)
        return is_open and not self._suspects(self.address)

    def place(self) -> tuple[str, int] | None:
        """Where the node answers now, by whichever way, as a host's address and a port; None: that
        is not known."""
        channel = self._direct if self._fallback_route is None else self._fallback_route.channel
        return channel.place() if isinstance(channel, DirectChannel) else None

    async def way(self, timeout_s: float) -> str:
        """The address that leads to the node, for those who bring a connection of their own."""
        if self.address in self._fallback_routes:
            await self.connected(timeout_s)
        return self.endpoint

    async def close(self) -> None:
        """Ends the connection and what is under way on it."""
        for task in (self._reaching, self._looking_back):
            if task is not None:
                task.cancel()
                await asyncio.wait((task,))
        await self._direct.close()

    def call(self, method: Method[Q, R], request: Q, timeout_s: float) -> Awaitable[R]:
        """See Channel. Goes whichever way leads to the node."""
        if (
            self.address in self._fallback_routes or self._fallback_route is not None
        ) and not self._is_open():
            return self._reach_and_call(method, request, timeout_s)
        return self._channel.call(method, request, timeout_s)

    async def _reach_and_call(self, method: Method[Q, R], request: Q, timeout_s: float) -> R:
        loop = asyncio.get_running_loop()
        end_s = loop.time() + timeout_s
        if not await self._reached(timeout_s):
            raise CallFailed(
                Code.UNAVAILABLE,
                f"nobody answers at {self.address}, and no endpoint leads to that node",
            )
        return await self._channel.call(method, request, max(0.001, end_s - loop.time()))

    # --- the two ways

    @property
    def _channel(self) -> Channel | FallbackRoute:
        return self._direct if self._fallback_route is None else self._fallback_route

    @property
    def _may_mislead(self) -> bool:
        """Whether the address is a machine's name for itself, and the cluster may be on another."""
        return self.address in self._fallback_routes and _LOOPBACK.match(self.address) is not None

    def _is_open(self) -> bool:
        if self._fallback_route is None:
            return self._direct.is_ready() and (self._is_recognized or not self._may_mislead)
        loop = asyncio.get_running_loop()
        if loop.time() >= self._look_back_s:
            self._look_back_s = loop.time() + LOOK_BACK_S
            self._looking_back = loop.create_task(self._go_straight())
        return self._fallback_route.is_ready()

    async def _reached(self, timeout_s: float) -> bool:
        if self._reaching is None:
            self._reaching = asyncio.get_running_loop().create_task(self._reach())
        await asyncio.wait((self._reaching,), timeout=timeout_s)
        return self._is_open()

    async def _reach(self) -> None:
        """Takes the way on which the node answers first."""
        # What is lost by waiting for addresses that do not answer is lost once.
        head_start_s = 0.0 if self._fallback_routes.are_needed else HEAD_START_S
        try:
            if not await any_succeeds((self._go_straight, self._go_around), head_start_s):
                self._fallback_route = None
        finally:
            self._reaching = None

    async def _go_straight(self) -> bool:
        timeout_s = HEAD_START_S if self._fallback_routes.are_needed else CONNECT_TIMEOUT_S
        if not await self._direct.connected(timeout_s):
            return False
        if self._may_mislead:
            found = await self._fallback_routes.address_behind(self._direct)
            self._is_recognized = found == self.address
            if not self._is_recognized:
                return False
        self._fallback_route = None
        self._fallback_routes.are_needed = False
        return True

    async def _go_around(self) -> bool:
        fallback_route = await self._fallback_routes.find(self.address)
        if fallback_route is None:
            return False
        self._fallback_route = fallback_route
        self._look_back_s = asyncio.get_running_loop().time() + LOOK_BACK_S
        self._fallback_routes.are_needed = True
        return True


class Connections:
    """The connections of a client, by address."""

    def __init__(
        self, suspects: Suspects = suspects_nobody, open_channel: OpenChannel = DirectChannel
    ) -> None:
        self._suspects = suspects
        self._open_channel = open_channel
        self._by_address: dict[str, Connection] = {}
        self.fallback_routes = FallbackRoutes(open_channel)

    def to(self, address: str) -> Connection:
        """The connection to `address`, made where missing."""
        connection = self._by_address.get(address)
        if connection is None:
            connection = Connection(
                address, self._suspects, self._open_channel, self.fallback_routes
            )
            self._by_address[address] = connection
        return connection

    def is_down(self, address: str) -> bool:
        """Whether it is known that `address` could not be reached."""
        connection = self._by_address.get(address)
        return connection is not None and connection.is_down()

    def place_of(self, address: str) -> tuple[str, int] | None:
        """See Connection.place."""
        connection = self._by_address.get(address)
        return None if connection is None else connection.place()

    def is_doubtful(self, address: str) -> bool:
        """Whether `address` is one that the map alone names, and nobody has answered there yet."""
        return address in self.fallback_routes and address not in self._by_address

    async def keep_only(self, addresses: Collection[str]) -> None:
        """Closes the connections to all other addresses."""
        gone = [address for address in self._by_address if address not in addresses]
        for connection in [self._by_address.pop(address) for address in gone]:
            await connection.close()

    async def close(self) -> None:
        """Closes all of them."""
        await self.fallback_routes.close()
        await self.keep_only(())
