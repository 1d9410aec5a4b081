"""The calls to and from a node that is out of service, because it is empty or frozen.

Such a node accepts no peer. But a caller may hold data that neither the node's settings nor its
cluster map know of, and that must be found before a cluster is founded or recovered.
"""

import asyncio
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace
from itertools import islice
from typing import Final

from kvstore.cluster.ids import REPLICA_MAX, ReplicaId
from kvstore.cluster.partition.map import NODES_MAX
from kvstore.errors import Unavailable
from kvstore.generated.cluster.v1 import peer_pb2 as pb
from kvstore.net.wire.peer import PeerHandshake, decode_handshake
from kvstore.server.node.dependencies import NodeDependencies
from kvstore.server.service.peer.handshake import has_joined_cluster
from kvstore.server.service.peer.peer_service import ROUNDS
from kvstore.server.service.rpc.handlers import Context, Methods, with_error_status

_CALLED_MAX: Final = 16
_CALL_INTERVAL_S: Final = 0.25


async def keep_calling(
    me: ReplicaId,
    handshake: PeerHandshake,
    addresses: Iterable[str],
    dependencies: NodeDependencies,
    on_removed: Callable[[str], None],
) -> None:
    """Sends `handshake` to `addresses` until cancelled, so that empty nodes learn of this one.

    The receivers' replica ids are ones that no node has, so running nodes refuse the calls, and do
    not take the caller for a working peer. `on_removed` is called with the message of a node whose
    cluster has removed this one.
    """
    peers = {
        ReplicaId(REPLICA_MAX - number): (address,)
        for number, address in enumerate(islice(addresses, _CALLED_MAX))
    }
    links = dependencies.open_peer_links(me, lambda _to: handshake, on_removed, dependencies.random)
    try:
        links.set_peers(peers)
        while True:
            for peer in peers:
                links.send(peer, ())
            await asyncio.sleep(_CALL_INTERVAL_S)
    except asyncio.CancelledError:
        await links.close()
        raise


@dataclass(frozen=True, slots=True)
class Calls:
    """The calls of members of a cluster that a node has refused so far."""

    addresses: dict[ReplicaId, str] = field(default_factory=dict)
    """The address that each caller has announced."""
    receivers: set[int] = field(default_factory=set)
    """The replica ids that the callers have expected at this node's address."""


class CallerLog:
    """Refuses the streams of peers, and records the senders that belong to a cluster."""

    def __init__(
        self,
        reason: Callable[[], str],
        *,
        requires_certificate: bool,
        cluster_id: str | None = None,
    ) -> None:
        """`reason` returns the message of the refusal. With `requires_certificate`, only callers
        with a node's certificate count. With `cluster_id`, only nodes of that cluster do."""
        self._reason = reason
        self._requires_certificate = requires_certificate
        self._cluster_id = cluster_id
        self._now_s = asyncio.get_running_loop().time
        self._last_call_s = self._now_s()
        self.calls: Final = Calls()

    @property
    def quiet_s(self) -> float:
        """The time since the last recorded call, or since the start if there was none."""
        return self._now_s() - self._last_call_s

    def recording(self, services: Iterable[Methods]) -> list[Methods]:
        """Returns `services`, with this log as the handler of peers' streams."""
        serve = with_error_status(self._refuse)
        return [
            {
                path: replace(handler, serve=serve) if path == ROUNDS.path else handler
                for path, handler in methods.items()
            }
            for methods in services
        ]

    async def _refuse(self, _requests: object, context: Context) -> None:
        if context.caller.node is not None or not self._requires_certificate:
            await context.for_each_message(self._record)
        raise Unavailable(self._reason())

    def _record(self, message: pb.Round) -> None:
        handshake = decode_handshake(message)
        if has_joined_cluster(handshake) and self._cluster_id in (None, handshake.cluster):
            self._last_call_s = self._now_s()
            addresses, receivers = self.calls.addresses, self.calls.receivers
            if handshake.address and len(addresses) < NODES_MAX:
                addresses[ReplicaId(message.sender_replica_id)] = handshake.address
            if len(receivers) < NODES_MAX:
                receivers.add(message.receiver_replica_id)
        raise Unavailable(self._reason())
