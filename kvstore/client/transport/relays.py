"""Routes to a node through another node, the relay, for a client whose direct route is blocked."""

import asyncio
import logging
from collections.abc import Callable, Sequence
from typing import Final

from google.protobuf.message import Message
from grpc_health.v1.health_pb2 import HealthCheckRequest, HealthCheckResponse

from kvstore.client.transport.channel import Channel, NodeChannel
from kvstore.client.transport.fallback import FallbackRoute, FallbackRoutes
from kvstore.net.methods import Method
from kvstore.net.status import CallFailed, Code

RELAYS_PER_SEARCH: Final = 2
PAUSE_S_MIN: Final = 0.25
PAUSE_S_MAX: Final = 2.0
"""After a search that found no relay, the pause doubles between these bounds."""
_CHECK: Final = Method(HealthCheckRequest, HealthCheckResponse, "Check")
_LONG_NAME: Final = "x" * 2000
_NO_RESPONSE: Final = (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.CANCELLED)

log: Final = logging.getLogger("kvstore.client")

Relays = Callable[[], Sequence[tuple[str, NodeChannel]]]
"""Returns the nodes to which the client is connected without a relay: address and channel."""


async def carries_full_packets(channel: Channel, timeout_s: float) -> bool:
    """Returns whether the connection carries packets of full size in both directions.

    An MTU black hole passes small packets, so a connection that opens proves nothing. The check
    asks for the health of a service with a long name, which the node repeats in its refusal.
    """
    try:
        await channel.call(_CHECK, HealthCheckRequest(service=_LONG_NAME), timeout_s)
    except CallFailed as error:
        return error.code not in _NO_RESPONSE
    return True


class RelayedRoute(FallbackRoute):
    """A route through a tunnel. The route is valid until the tunnel's connection breaks."""

    def __init__(self, relay_id: str, address: str, channel: NodeChannel, node_id: str) -> None:
        super().__init__(channel.address or address, channel, node_id, nodes=1)
        self.relay_id = relay_id
        self._calls = 0
        self._is_idle = asyncio.Event()

    async def call[Q: Message, R: Message](
        self, method: Method[Q, R], request: Q, timeout_s: float
    ) -> R:
        """Calls the node. Raises CallFailed."""
        self._calls += 1
        try:
            return await super().call(method, request, timeout_s)
        finally:
            self._calls -= 1
            if not self._calls:
                self._is_idle.set()

    async def close_when_idle(self) -> None:
        """Closes the tunnel after its calls in flight."""
        self._is_idle.clear()
        if self._calls:
            await self._is_idle.wait()
        await self.channel.close()


class RelaySearch:
    """Looks for a relay to the node at `address`. The other nodes are asked in turn."""

    def __init__(self, address: str, relays: Relays, known: FallbackRoutes) -> None:
        self._address = address
        self._relays = relays
        self._known = known
        self._attempts = 0
        self._pause_s = PAUSE_S_MIN
        self._not_before_s = 0.0
        self.refusal = ""
        """Why a relay had no room for the tunnel in the last search; empty if none was full."""

    async def find(self, avoid: str = "") -> RelayedRoute | None:
        """Returns a connected route through a node other than `avoid`, or None. Returns None at
        once for a while after a failure, because the usual reason is that the node is down."""
        loop, node_id = asyncio.get_running_loop(), self._known.node_at(self._address)
        if node_id is None or loop.time() < self._not_before_s:
            return None
        relays = [
            (relay_id, channel)
            for address, channel in self._relays()
            if (relay_id := self._known.node_at(address)) not in (None, node_id, avoid)
            and channel.can_relay
        ]
        refusal = ""
        for _ in relays[:RELAYS_PER_SEARCH]:
            relay_id, relay = relays[self._attempts % len(relays)]
            self._attempts += 1
            try:
                tunnel = await relay.open_tunnel(node_id)
            except CallFailed as error:
                if error.code is Code.RESOURCE_EXHAUSTED:
                    refusal = error.details
                continue
            self._pause_s, self.refusal = PAUSE_S_MIN, ""
            return RelayedRoute(str(relay_id), self._address, tunnel, node_id)
        self.refusal = refusal
        if relays:
            self._not_before_s = loop.time() + self._pause_s
            self._pause_s = min(PAUSE_S_MAX, 2 * self._pause_s)
        return None
