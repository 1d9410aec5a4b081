"""The peer service, which receives batches of Raft messages from other nodes."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvstore.cluster.ids import ReplicaId
from kvstore.codec.byteslist import CodecError
from kvstore.errors import InvalidArgument
from kvstore.generated.cluster.v1 import peer_pb2 as pb
from kvstore.net.methods import Method
from kvstore.net.status import Code
from kvstore.net.wire.peer import (
    PeerHandshake,
    decode_handshake,
    decode_peer_batch,
    matches_handshake,
)
from kvstore.server.service.peer.handshake import PeerHandshakes
from kvstore.server.service.rpc.handlers import PEER, CallRefused, Context, Methods, service_methods
from kvstore.system.environment import GroupMessage

ROUNDS: Final = Method(pb.Round, pb.RoundsSummary)
REFUSED_PERMANENTLY: Final = Code.DATA_LOSS
"""The status for a sender whose data the cluster has rejected permanently."""
_REFUSED: Final = Code.FAILED_PRECONDITION


class PeerService:
    """Receives streams of Raft message batches from other nodes. Calls `on_accepted` for
    each peer whose handshake is accepted, `receive` for each batch, and `on_arriving` while a batch
    arrives in parts."""

    def __init__(
        self,
        handshakes: PeerHandshakes,
        on_accepted: Callable[[ReplicaId, PeerHandshake], None],
        receive: Callable[[ReplicaId, list[GroupMessage]], None],
        on_arriving: Callable[[ReplicaId], None],
    ) -> None:
        self._handshakes = handshakes
        self._on_accepted = on_accepted
        self._receive = receive
        self._on_arriving = on_arriving

    def handler(self) -> Methods:
        """Returns the service's methods for a server."""
        return service_methods(PEER, self)

    async def rounds(self, _requests: object, context: Context) -> pb.RoundsSummary:
        """Receives message batches until the sender ends the stream or is refused."""
        accepted: tuple[ReplicaId, PeerHandshake] | None = None
        version = 0

        def on_batch(message: pb.Round) -> None:
            nonlocal accepted, version
            sender = ReplicaId(message.sender_replica_id)
            if (
                accepted is None
                or accepted[0] != sender
                or version != self._handshakes.version
                or not matches_handshake(message, accepted[1])
            ):
                accepted = self._check_handshake(message, accepted)
                version = self._handshakes.version
            try:
                messages = decode_peer_batch(message)
            except CodecError as problem:
                raise InvalidArgument(str(problem)) from None
            self._receive(sender, messages)

        def on_bytes() -> None:
            if accepted is not None:
                self._on_arriving(accepted[0])

        await context.for_each_message(on_batch, on_bytes)
        return pb.RoundsSummary()

    def _check_handshake(
        self, message: pb.Round, before: tuple[ReplicaId, PeerHandshake] | None
    ) -> tuple[ReplicaId, PeerHandshake]:
        """Checks the handshake in `message`, and returns the sender and its handshake. `before` is
        the stream's previous result, if any. Raises CallRefused if the handshake is rejected."""
        sender, handshake = ReplicaId(message.sender_replica_id), decode_handshake(message)
        rejection = self._handshakes.check_peer(
            sender, ReplicaId(message.receiver_replica_id), handshake
        )
        if rejection is not None:
            raise CallRefused(
                REFUSED_PERMANENTLY if rejection.is_permanent else _REFUSED, rejection.message
            )
        if before is None or (sender, handshake.address) != (before[0], before[1].address):
            self._on_accepted(sender, handshake)
        return sender, handshake
