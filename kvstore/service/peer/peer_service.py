"""The peer service, which receives rounds (batches of Raft messages) from other nodes."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvstore.cluster.ids import ReplicaId
from kvstore.codec.byteslist import CodecError
from kvstore.errors import InvalidArgument
from kvstore.generated.cluster.v1 import peer_pb2 as pb
from kvstore.net.methods import Method
from kvstore.net.status import Code
from kvstore.net.wire.peer import Introduction, decode_introduction, decode_round, is_introduced_as
from kvstore.service.peer.handshake import Introductions
from kvstore.service.rpc.handlers import PEER, Context, Methods, Refusal, service
from kvstore.system.environment import GroupMessage

ROUNDS: Final = Method(pb.Round, pb.RoundsSummary)
REFUSED_FOR_GOOD: Final = Code.DATA_LOSS
"""The status for a sender whose incarnation the cluster has rejected permanently."""
_REFUSED: Final = Code.FAILED_PRECONDITION


class PeerService:
    """Receives streams of Raft message batches (rounds) from other nodes. Calls `on_accepted` for
    each peer whose handshake is accepted, and `receive` for each batch."""

    def __init__(
        self,
        introductions: Introductions,
        meet: Callable[[ReplicaId, Introduction], None],
        receive: Callable[[ReplicaId, list[GroupMessage]], None],
    ) -> None:
        self._introductions = introductions
        self._meet = meet
        self._receive = receive

    def handler(self) -> Methods:
        """Returns the service's methods for a server."""
        return service(PEER, self)

    async def rounds(self, _requests: object, context: Context) -> pb.RoundsSummary:
        """Receives message batches until the sender ends the stream or is refused."""
        introduced: tuple[ReplicaId, Introduction] | None = None
        version = 0

        def take(message: pb.Round) -> None:
            nonlocal introduced, version
            sender = ReplicaId(message.sender_replica_id)
            if (
                introduced is None
                or introduced[0] != sender
                or version != self._introductions.version
                or not is_introduced_as(message, introduced[1])
            ):
                introduced = self._introduced(message, introduced)
                version = self._introductions.version
            try:
                messages = decode_round(message)
            except CodecError as problem:
                raise InvalidArgument(str(problem)) from None
            self._receive(sender, messages)

        await context.take_all(take)
        return pb.RoundsSummary()

    def _introduced(
        self, message: pb.Round, before: tuple[ReplicaId, Introduction] | None
    ) -> tuple[ReplicaId, Introduction]:
        """Checks the handshake in `message`, and returns the sender and its handshake. `before` is
        the stream's previous result, if any. Raises Refusal if the handshake is rejected."""
        sender, said = ReplicaId(message.sender_replica_id), decode_introduction(message)
        wrong = self._introductions.objection(sender, ReplicaId(message.receiver_replica_id), said)
        if wrong is not None:
            raise Refusal(REFUSED_FOR_GOOD if wrong.is_final else _REFUSED, wrong.sentence)
        if before is None or (sender, said.address) != (before[0], before[1].address):
            self._meet(sender, said)
        return sender, said
