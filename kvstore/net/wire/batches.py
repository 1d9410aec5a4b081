"""Turns the batches of a stream between two nodes into bytes, and finds the rows in those bytes.

Each batch is a `Round` (proto/cluster/v1/peer.proto), whose *header* has both replica ids and the
handshake. The header rarely changes, so the sender encodes it only then. From feature level 10 on,
most batches have nothing else but rows (rows.py). The receiver recognizes such a batch by its first
bytes, and needs no protobuf for it.
"""

from collections.abc import Sequence
from struct import Struct
from typing import Final

from kvstore.cluster.ids import ReplicaId
from kvstore.generated.cluster.v1 import peer_pb2 as pb
from kvstore.net.wire.peer import PeerHandshake, encode_messages, encode_peer_batch
from kvstore.net.wire.rows import pack_rows
from kvstore.system.environment import GroupMessage

ROWS_MAX: Final = 32
"""A batch with more messages uses protobuf, whose fixed cost they share. A row is five times as
large, so the heartbeats of a thousand partitions would fill a thin link."""
_ROWS_TAG: Final = bytes([pb.Round.ROWS_FIELD_NUMBER << 3 | 2])
_LENGTH: Final = Struct("BBBB")
LENGTH_BYTES: Final = _LENGTH.size
"""The length of the rows is a varint that always has this size, so that they start at one place."""


class BatchEncoder:
    """Encodes the batches that node `sender` sends to node `to`."""

    def __init__(self, sender: ReplicaId, to: ReplicaId) -> None:
        self._sender = sender
        self._to = to
        self._handshake: PeerHandshake | None = None
        self._header = b""

    def encode(self, handshake: PeerHandshake, messages: Sequence[GroupMessage]) -> bytes:
        """Returns the serialized `Round` with `handshake` and `messages`."""
        if handshake is not self._handshake:
            header = encode_peer_batch(self._sender, self._to, handshake, ())
            self._handshake, self._header = handshake, header.SerializeToString()
        if not handshake.sends_rows or len(messages) > ROWS_MAX:
            return self._header + encode_messages(messages).SerializeToString()
        rows: list[bytes] = []
        others = pack_rows(messages, rows)
        rest = encode_messages(others).SerializeToString() if others else b""
        return b"".join([self._header, rest, _ROWS_TAG, _length(sum(map(len, rows))), *rows])


def _length(size: int) -> bytes:
    return _LENGTH.pack(size & 127 | 128, size >> 7 & 127 | 128, size >> 14 & 127 | 128, size >> 21)


def header_before_rows(data: bytes, batch: pb.Round) -> bytes | None:
    """Returns the bytes of `batch` before the length of its rows, or None unless it has only a
    header and rows. `data` is the serialized batch."""
    if not batch.HasField("rows") or batch.HasField("common"):
        return None
    if batch.messages or batch.traced or batch.probes:
        return None
    rows = batch.rows
    if not data.endswith(_ROWS_TAG + _length(len(rows)) + rows):
        return None
    return data[: -LENGTH_BYTES - len(rows)]
