"""The peer service, which receives batches of Raft messages from other nodes."""

from collections.abc import Callable
from dataclasses import replace
from typing import Final

from google.protobuf.message import DecodeError

from kvstore.cluster.ids import ReplicaId
from kvstore.codec.byteslist import CodecError
from kvstore.errors import InvalidArgument
from kvstore.generated.cluster.v1 import peer_pb2 as pb
from kvstore.net.methods import Method
from kvstore.net.status import Code
from kvstore.net.wire.batches import LENGTH_BYTES, header_before_rows
from kvstore.net.wire.peer import (
    PeerHandshake,
    decode_handshake,
    decode_peer_batch,
    matches_handshake,
)
from kvstore.net.wire.rows import unpack_rows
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
        """Returns the service's methods for a server. The streams decode their own batches."""
        methods = service_methods(PEER, self)
        return {path: replace(each, decode=bytes) for path, each in methods.items()}

    async def rounds(self, _requests: object, context: Context) -> pb.RoundsSummary:
        """Receives message batches until the sender ends the stream or is refused."""
        stream = _IncomingStream(self._handshakes, self._on_accepted, self._receive)

        def on_bytes() -> None:
            if stream.handshake is not None:
                self._on_arriving(stream.sender)

        await context.for_each_message(stream.on_batch, on_bytes)
        return pb.RoundsSummary()


class _IncomingStream:
    """Decodes the batches of one stream, and checks each handshake that differs from the last."""

    def __init__(
        self,
        handshakes: PeerHandshakes,
        on_accepted: Callable[[ReplicaId, PeerHandshake], None],
        receive: Callable[[ReplicaId, list[GroupMessage]], None],
    ) -> None:
        self._handshakes = handshakes
        self._on_accepted = on_accepted
        self._receive = receive
        self.handshake: PeerHandshake | None = None
        """The last accepted handshake."""
        self.sender = self._to = ReplicaId(0)
        self._version = 0
        """The value of `PeerHandshakes.version` when the handshake was accepted."""
        self._header: bytes | None = None
        """How a batch begins that has the accepted handshake and only rows."""

    def on_batch(self, data: bytes) -> None:
        """Passes on the messages of a serialized batch. Raises CallRefused if its handshake is
        rejected, and InvalidArgument if the batch is malformed."""
        header = self._header
        try:
            if header and self._version == self._handshakes.version and data.startswith(header):
                messages = unpack_rows(self.sender, self._to, data, len(header) + LENGTH_BYTES)
            else:
                messages = self._decode_whole(data)
        except (CodecError, DecodeError) as problem:
            raise InvalidArgument(str(problem)) from None
        self._receive(self.sender, messages)

    def _decode_whole(self, data: bytes) -> list[GroupMessage]:
        batch = pb.Round.FromString(data)
        if (
            self.handshake is None
            or self.sender != batch.sender_replica_id
            or self._version != self._handshakes.version
            or not matches_handshake(batch, self.handshake)
        ):
            self._header = None
            self._check_handshake(batch)
        self._header = header_before_rows(data, batch) or self._header
        return decode_peer_batch(batch)

    def _check_handshake(self, batch: pb.Round) -> None:
        sender, to = ReplicaId(batch.sender_replica_id), ReplicaId(batch.receiver_replica_id)
        handshake, before = decode_handshake(batch), self.handshake
        rejection = self._handshakes.check_peer(sender, to, handshake)
        if rejection is not None:
            raise CallRefused(
                REFUSED_PERMANENTLY if rejection.is_permanent else _REFUSED, rejection.message
            )
        if before is None or (sender, handshake.address) != (self.sender, before.address):
            self._on_accepted(sender, handshake)
        self.handshake, self.sender, self._to = handshake, sender, to
        self._version = self._handshakes.version
