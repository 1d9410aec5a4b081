"""The connections of a client, one per address, and the route that each one takes.

```
                      an endpoint answers first
   DirectRoute ─────────────────────────────────────▶ FallbackRoute
     │    ▲    ◀─────────────────────────────────────    ▲    │
     │    │       the node's address answers again       │    │
     │    │                                              │    │
     │    └─ the node's address ──┐  ┌─── an endpoint ───┘    │
     │       carries full packets │  │    answers             │
     └──────────────────────▶ RelayedRoute ◀──────────────────┘
                     only a relay reaches the node
```

- While the route is not connected, `_choose_route` tries the node's address and the endpoints. If
  none answers, the route is the direct one again.
- A relay is sought beside that search, and when a connection falls silent.
- Calls on a fallback route or a relayed one start `_retry_direct` every RETRY_DIRECT_S.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Coroutine
from functools import partial
from typing import Any, Final

from google.protobuf.message import Message

from kvstore.client.transport.channel import (
    CONNECT_TIMEOUT_S,
    DirectChannel,
    NodeChannel,
    OpenChannel,
    adapted,
)
from kvstore.client.transport.fallback import FallbackRoute, FallbackRoutes
from kvstore.client.transport.node_health import NodeHealth
from kvstore.client.transport.relays import (
    RelayedRoute,
    Relays,
    RelaySearch,
    carries_full_packets,
    log,
)
from kvstore.net.http2.connecting import any_succeeds, wait_unless_busy
from kvstore.net.http2.keep_alive import PeerDelay
from kvstore.net.methods import Method
from kvstore.net.status import CallFailed, Code
from kvstore.parsing.values import is_loopback

HEAD_START_S: Final = 0.1
"""A node's own address is tried for this long before the user's endpoints are."""
RETRY_DIRECT_S: Final = 5.0
"""While a fallback route is in use, the node's own address is retried at this interval."""
RELAY_AFTER_S: Final = 0.25
"""A relay is tried after a node has not accepted a connection, or stayed silent, for this long."""
_SEARCHES_PER_SILENCE: Final = 8
"""Calls are waiting on a silent connection, so a failed search for a relay is repeated."""
_GRACE_S: Final = 0.5
_GRACE_TUNNELS: Final = 2
"""A silent connection may only be waiting for TCP to resend a packet. Once a tunnel is open, the
connection gets _GRACE_S, and this many times as long as opening the tunnel took."""
_CHECK_TIMEOUT_S: Final = 3.0


IsSuspected = Callable[[str], bool]
"""Returns whether the node at an address is suspected to be down and should be avoided."""


def never_suspected(_address: str) -> bool:
    """Implements `IsSuspected` for a client that has no failure detector: always returns False."""
    return False


class DirectRoute:
    """The route to the node's own address."""

    def __init__(self, endpoint: str, channel: NodeChannel) -> None:
        self.endpoint = endpoint
        self.channel = channel
        self.is_verified = False
        """Whether the expected node was verified at this address. Needed for loopback only."""


class NodeConnection:
    """The connection to one node, through a direct channel, a fallback route or a relay.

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
        relays: Relays,
        health: NodeHealth,
    ) -> None:
        self.address = address
        self.health = health
        """What the client knows about all nodes."""
        self._suspects = suspects
        self._open_channel = open_channel
        self._fallback_routes = fallback_routes
        self._direct = self._open_direct()
        self._relays = RelaySearch(address, relays, fallback_routes)
        self._may_relay = self._direct.channel.can_relay
        self._route: DirectRoute | FallbackRoute | RelayedRoute = self._direct
        self._route_search: asyncio.Task[None] | None = None
        self._relay_search: asyncio.Task[None] | None = None
        self._direct_retry: asyncio.Task[None] | None = None
        self._tasks: dict[asyncio.Task[None], None] = {}
        self._tunnels: dict[NodeChannel, None] = {}
        self._is_closed = False
        self._retry_direct_at_s = 0.0

    @property
    def advice(self) -> str:
        """A hint to append to the error message if the node cannot be reached."""
        if self._relays.refusal:
            return f"{self._failed_lookup}; {self._relays.refusal}"
        if self.address in self._fallback_routes.targets:
            return f"{self._failed_lookup}; no endpoint leads there either: give one that does"
        return self._failed_lookup

    @property
    def relay_channel(self) -> NodeChannel | None:
        """The channel on which this node can be asked to relay: one that is open, and no tunnel."""
        is_usable = not isinstance(self._route, RelayedRoute) and self.is_ready()
        return self._route.channel if is_usable else None

    @property
    def endpoint(self) -> str:
        """The address that reaches the node now: its own, or that of a fallback route."""
        return self._route.endpoint

    def is_ready(self) -> bool:
        """Returns whether a call would use an open connection, like `Channel.is_ready`."""
        return self._is_open() and not self._suspects(self.address)

    def is_down(self) -> bool:
        """Returns whether a connection attempt has just failed, or the node is suspected."""
        is_settled = self._route is self._direct and self._route_search is None
        return (is_settled and self._direct.channel.is_down()) or self._suspects(self.address)

    async def connected(self, timeout_s: float) -> bool:
        """Connects. Returns False as soon as an attempt fails, or after `timeout_s`."""
        if self._suspects(self.address):
            return False
        if self._has_other_routes:
            is_open = self._is_open() or await self._wait_for_route(timeout_s)
        else:
            is_open = await self._direct.channel.connected(timeout_s)
        return is_open and not self._suspects(self.address)

    def peer_address(self) -> tuple[str, int] | None:
        """Returns the IP address and port of the route in use, or None if they are unknown."""
        return self._route.channel.peer_address()

    async def reachable_address(self, timeout_s: float) -> str:
        """Returns an address that reaches the node, for callers that open their own connection."""
        if self._has_other_routes and not self._is_open():
            await self._wait_for_any_route(timeout_s)
        return self.endpoint

    async def close(self) -> None:
        """Closes the connection and ends its calls in flight."""
        self._is_closed = True
        while self._tasks:
            for task in self._tasks:
                task.cancel()
            await asyncio.wait(list(self._tasks))
        for channel in (*self._tunnels, self._direct.channel):
            await channel.close()

    def call[Q: Message, R: Message](
        self, method: Method[Q, R], request: Q, timeout_s: float
    ) -> Awaitable[R]:
        """Calls the node over whichever route reaches it. Raises CallFailed if the call fails."""
        if not self._is_open() and self._has_other_routes:
            return self._reach_and_call(method, request, timeout_s)
        route = self._route
        if isinstance(route, DirectRoute):
            return route.channel.call(method, request, timeout_s)
        self._start_direct_retry_if_due()
        return route.call(method, request, timeout_s)

    async def _reach_and_call[Q: Message, R: Message](
        self, method: Method[Q, R], request: Q, timeout_s: float
    ) -> R:
        loop = asyncio.get_running_loop()
        end_s = loop.time() + timeout_s
        is_open = await self._wait_for_any_route(timeout_s)
        left_s = max(0.001, end_s - loop.time())
        if is_open:
            return await self.call(method, request, left_s)
        if self.address in self._fallback_routes.targets:
            raise CallFailed(
                Code.UNAVAILABLE,
                f"no node answers at {self.address}{self._failed_lookup}, and no endpoint leads to"
                " that node",
            )
        # The direct channel says why it fails, or is still connecting.
        return await self._direct.channel.call(method, request, left_s)

    def _start(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)
        return task

    # --- direct and fallback routes

    def _open_direct(self) -> DirectRoute:
        return DirectRoute(self.address, self._attached(adapted(self._open_channel(self.address))))

    def _attached(self, channel: NodeChannel) -> NodeChannel:
        channel.attach(partial(self._on_silence, channel), self._fallback_routes.identities)
        stretch = partial(self.health.timer_s, address=self.address)
        on_overload = partial(self.health.record_delay, self.address, is_overloaded=True)
        channel.set_peer_delay(PeerDelay(stretch, on_overload))
        return channel

    @property
    def _failed_lookup(self) -> str:
        problem = self._direct.channel.lookup_problem
        return f" ({problem})" if problem else ""

    @property
    def _has_other_routes(self) -> bool:
        # The address may have become an endpoint since the fallback route was found.
        may_change = self._may_relay or self.address in self._fallback_routes.targets
        return not self._is_closed and (may_change or self._route is not self._direct)

    @property
    def _may_be_wrong_host(self) -> bool:
        """Whether the node has a loopback address that may lead to the wrong machine.

        If the user's endpoints differ from the addresses in the cluster map, the node may be on
        another machine, while its loopback address leads to the client's own machine.
        """
        return self.address in self._fallback_routes.targets and is_loopback(self.address)

    def _is_open(self) -> bool:
        route = self._route
        if isinstance(route, DirectRoute):
            return route.channel.is_ready() and (route.is_verified or not self._may_be_wrong_host)
        return route.is_ready()

    async def _wait_for_route(self, timeout_s: float) -> bool:
        """Waits up to `timeout_s` for a route to the node, and returns whether one is open.

        Returns as soon as the node's own address and the endpoints have failed, so that a dead node
        delays nobody. The search for a relay goes on.
        """
        if self._route_search is None:
            self._route_search = self._start(self._choose_route())
        if self._may_relay and (self._relay_search is None or self._relay_search.done()):
            self._relay_search = self._start(self._relay_unless_reached(self._route_search))
        await asyncio.wait((self._route_search,), timeout=timeout_s)
        return self._is_open()

    async def _wait_for_any_route(self, timeout_s: float) -> bool:
        """Like `_wait_for_route`, but waits for the search for a relay too."""
        loop = asyncio.get_running_loop()
        end_s = loop.time() + timeout_s
        if not await self._wait_for_route(timeout_s) and self._relay_search is not None:
            await asyncio.wait((self._relay_search,), timeout=max(0.0, end_s - loop.time()))
        return self._is_open()

    async def _choose_route(self) -> None:
        """Chooses the route on which the node responds first."""
        # Once fallback routes were needed, do not wait for a direct address again.
        head_start_s = 0.0 if self._fallback_routes.are_needed else HEAD_START_S
        attempts = [self._try_direct]
        if self.address in self._fallback_routes.targets:
            attempts.append(self._try_fallback)
        try:
            if not await any_succeeds(attempts, head_start_s):
                self._use(self._direct)
        finally:
            if self._route_search is asyncio.current_task():
                self._route_search = None

    def _use(self, route: DirectRoute | FallbackRoute) -> None:
        """Switches to `route`. A tunnel closes after its last call."""
        before, self._route = self._route, route
        self._retry_direct_at_s = asyncio.get_running_loop().time() + RETRY_DIRECT_S
        if isinstance(before, RelayedRoute):
            self._start(self._close_tunnel(before))

    def _start_direct_retry_if_due(self) -> None:
        now_s = asyncio.get_running_loop().time()
        if now_s >= self._retry_direct_at_s and not self._is_closed:
            self._retry_direct_at_s = now_s + RETRY_DIRECT_S
            if self._direct_retry is None or self._direct_retry.done():
                self._direct_retry = self._start(self._retry_direct())

    async def _retry_direct(self) -> None:
        """Leaves a fallback route or a tunnel, if a better route works again."""
        channel = self._direct.channel
        if not isinstance(self._route, RelayedRoute):
            await self._try_direct()
        elif await carries_full_packets(channel, _CHECK_TIMEOUT_S) and await self._try_direct():
            log.info("%s is reached directly again", self.address)
        elif self.address in self._fallback_routes.targets:
            await self._try_fallback()

    async def _try_direct(self) -> bool:
        """Connects to the node's own address, and switches to it. Returns whether that worked."""
        routes = self._fallback_routes
        is_doubtful = routes.are_needed and self.address in routes.targets
        timeout_s = HEAD_START_S if is_doubtful else CONNECT_TIMEOUT_S
        if not await self._direct.channel.connected(timeout_s):
            return False
        if self._may_be_wrong_host:
            found = await routes.address_behind(self._direct.channel)
            self._direct.is_verified = found == self.address
            if not self._direct.is_verified:
                return False
        self._use(self._direct)
        routes.are_needed = False
        return True

    async def _try_fallback(self) -> bool:
        """Looks for the node behind the user's endpoints. Returns whether a route was found."""
        fallback_route = await self._fallback_routes.find(self.address)
        if fallback_route is None:
            return False
        self._use(fallback_route)
        self._fallback_routes.are_needed = True
        return True

    # --- relays

    async def _relay_unless_reached(self, route_search: asyncio.Task[None]) -> None:
        """Switches to a tunnel, unless `route_search` finds a route first."""
        await wait_unless_busy(route_search, RELAY_AFTER_S)
        while self._direct.channel.is_handshaking:
            # The node or the client is busy, and a tunnel would add two more handshakes.
            await self._direct.channel.connected(CONNECT_TIMEOUT_S)
        if (
            self._is_open()
            or self._suspects(self.address)
            or not (route := await self._find_relay())
        ):
            return
        if self._is_open():
            await self._close_tunnel(route)
            return
        if self._route_search is not None:
            self._route_search.cancel()  # this wakes the callers that wait for a route
            self._route_search = None
        self._use_tunnel(route, self._direct.channel.problem or "it does not answer")

    def _on_silence(self, channel: NodeChannel, is_still_silent: Callable[[], bool]) -> None:
        if not self._is_closed and (self._relay_search is None or self._relay_search.done()):
            self._relay_search = self._start(self._relay_if_silent(channel, is_still_silent))

    async def _relay_if_silent(
        self, channel: NodeChannel, is_still_silent: Callable[[], bool]
    ) -> None:
        """Replaces the silent `channel` by a tunnel, if the node answers only there."""
        loop = asyncio.get_running_loop()
        for _ in range(_SEARCHES_PER_SILENCE):
            await wait_unless_busy(loop.create_future(), RELAY_AFTER_S)
            used, began_s = self._route, loop.time()
            if not is_still_silent() or channel is not used.channel:
                return
            route = await self._find_relay(used.relay_id if isinstance(used, RelayedRoute) else "")
            if route is not None or not channel.is_ready():
                break
        if route is None:
            return
        # The channel may have a new connection by now, which works unless it meets a black hole.
        grace_s = _GRACE_S + _GRACE_TUNNELS * (loop.time() - began_s)
        if await carries_full_packets(channel, grace_s) or not is_still_silent():
            await self._close_tunnel(route)
            return
        self._use_tunnel(route, "its connection fell silent")
        if channel is self._direct.channel:
            self._direct = self._open_direct()
        await asyncio.shield(channel.close())  # its calls are repeated through the tunnel

    async def _find_relay(self, avoid: str = "") -> RelayedRoute | None:
        route = await self._relays.find(avoid)
        if route is not None:
            self._tunnels[route.channel] = None
        return route

    def _use_tunnel(self, route: RelayedRoute, reason: str) -> None:
        log.warning("%s is reached through node %s: %s", self.address, route.relay_id, reason)
        self._attached(route.channel)
        self._use(route)

    async def _close_tunnel(self, route: RelayedRoute) -> None:
        await route.close_when_idle()
        del self._tunnels[route.channel]


class ConnectionPool:
    """The connections of a client, by address."""

    def __init__(
        self, suspects: IsSuspected = never_suspected, open_channel: OpenChannel = DirectChannel
    ) -> None:
        self._suspects = suspects
        self._open_channel = open_channel
        self._by_address: dict[str, NodeConnection] = {}
        self.fallback_routes = FallbackRoutes(open_channel)
        self.health = NodeHealth(asyncio.get_running_loop().time, self.is_down)
        self.closer: object = None
        """Closes this pool if its client is dropped (abandoned.py)."""

    def to(self, address: str) -> NodeConnection:
        """Returns the connection to `address`, creating it on first use."""
        connection = self._by_address.get(address)
        if connection is None:
            connection = NodeConnection(
                address,
                self._suspects,
                self._open_channel,
                self.fallback_routes,
                self._relays,
                self.health,
            )
            self._by_address[address] = connection
        return connection

    def _relays(self) -> list[tuple[str, NodeChannel]]:
        channels = [(address, each.relay_channel) for address, each in self._by_address.items()]
        return [(address, channel) for address, channel in channels if channel is not None]

    def is_down(self, address: str) -> bool:
        """Returns whether `address` is known to be unreachable."""
        connection = self._by_address.get(address)
        return connection is not None and connection.is_down()

    def shorten_backoff(self, address: str) -> None:
        """Allows the next attempt to connect to `address` sooner, if the last one has failed."""
        if (connection := self._by_address.get(address)) is not None:
            connection._direct.channel.shorten_backoff()

    def ready_addresses(self) -> set[str]:
        """Returns the addresses that have an open connection. Does not ask the failure detector,
        because a node would then begin to monitor them."""
        return {address for address, each in self._by_address.items() if each._is_open()}

    def peer_address_of(self, address: str) -> tuple[str, int] | None:
        """Returns the IP address and port at which the node at `address` is reached, if known."""
        connection = self._by_address.get(address)
        return None if connection is None else connection.peer_address()

    def may_need_fallback(self, address: str) -> bool:
        """Returns whether `address` may need a fallback route and has not been tried yet."""
        return address in self.fallback_routes.targets and address not in self._by_address

    async def keep_only(self, addresses: Collection[str]) -> None:
        """Closes the connections to all other addresses."""
        gone = [address for address in self._by_address if address not in addresses]
        for connection in [self._by_address.pop(address) for address in gone]:
            self.health.forget(connection.address)
            await connection.close()

    async def close(self) -> None:
        """Closes all connections and fallback routes."""
        await self.fallback_routes.close()
        await self.keep_only(())
