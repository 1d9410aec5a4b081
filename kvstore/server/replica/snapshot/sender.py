"""Sends snapshots to followers that need compacted entries (Raft dissertation, 5.3).

A snapshot is read from a point-in-time view of the engine, chunk by chunk, as the receiver
acknowledges the chunks. A few chunks are in flight at a time (`SendWindow`). They are kept
until acknowledged, and resent if the receiver is briefly silent. If it stays silent for long,
the sender reports a failure to the Raft core, which starts a new snapshot.

When a stream fails, the sender stops holding on to both the view and the log entries after the
snapshot's index. The transfer can still resume: a new stream, from any leader and at any index,
leaves out the records that the receiver already has (reader.py).

All streams share one rate limit, because other work needs the disks and the network too.
"""

from collections import deque
from dataclasses import dataclass, field
from random import Random
from typing import Final

from kvstore.cluster.ids import GroupId, MemberId, ReplicaId, replica_of
from kvstore.cluster.raft.messages import SnapshotRequest
from kvstore.codec.byteslist import CodecError, checksum
from kvstore.codec.peer.host_messages import SnapshotAck, SnapshotChunk
from kvstore.server.replica.context import HostContext
from kvstore.server.replica.disk.allowance import TickAllowance
from kvstore.server.replica.part import HostPart
from kvstore.server.replica.replica import Replica
from kvstore.server.replica.snapshot.reader import SnapshotChunkReader
from kvstore.server.replica.snapshot.throttle import SendWindow
from kvstore.server.storage.engine.keys import replica_end, replica_prefix
from kvstore.server.storage.state.position import load_position

STREAMS_MAX: Final = 2
"""The limit on snapshots that a node sends at the same time."""
RESEND_TICKS: Final = 10
SILENCE_TICKS_MAX: Final = 100
"""The sender gives up after this many ticks without an acknowledgement. The receiver has the same
time to install the snapshot after the last chunk.
"""


@dataclass(slots=True)
class _OutgoingStream:
    request: SnapshotRequest
    number: int
    reader: SnapshotChunkReader
    window: SendWindow = field(default_factory=SendWindow)
    in_flight: deque[tuple[SnapshotChunk, float]] = field(default_factory=deque)
    """The unacknowledged chunks, each with the time at which it was sent."""
    sequence: int = 0
    """The number of the next chunk to be read."""
    is_read: bool = False
    silent_ticks: int = 0

    @property
    def first_unacknowledged(self) -> int:
        return self.sequence - len(self.in_flight)


class SnapshotSender(HostPart):
    """Streams snapshots of this node's replicas to followers, with retries and a rate limit."""

    def __init__(self, shared: HostContext, random: Random) -> None:
        self._engine = shared.stores.engine
        self._chunk_bytes = shared.stores.snapshot_chunk_bytes
        self._bytes_per_tick = shared.stores.snapshot_bytes_per_tick
        # Negative after a chunk that exceeded the remaining credit.
        self._credit_bytes = self._bytes_per_tick
        self._allowance = TickAllowance(self._engine)
        self._monotonic_s = shared.monotonic_s
        self._replicas = shared.replicas
        self._send = shared.outbox.post
        self._is_sending = shared.outbox.is_sending
        self._random = random
        self._streams: dict[tuple[GroupId, MemberId], _OutgoingStream] = {}
        self.sent_bytes = 0
        """The total snapshot bytes sent so far, including resends."""
        self.reused_bytes = 0
        """The total snapshot bytes that were not sent, because their receivers had them."""
        self.state_bytes: Final[dict[GroupId, int]] = {}
        """By group: the most bytes that a snapshot has read. The compactor keeps log in proportion,
        and removes the entry once all followers have caught up."""

    @property
    def streams(self) -> int:
        """The number of snapshots that are still being read."""
        return sum(not stream.is_read for stream in self._streams.values())

    def begin(self, replica: Replica, request: SnapshotRequest) -> None:
        """Starts sending the state of `replica`, if it is still at the index in `request`."""
        group = replica.group
        position = load_position(self._engine, group)
        if position.applied_index != request.snapshot.index:
            replica.core.report_snapshot_failed(request)
            return
        self._drop((group, request.to))
        if self.streams >= STREAMS_MAX:
            replica.core.report_snapshot_failed(request)
            return
        prefix = replica_prefix(group, position.generation)
        view = self._engine.view(prefix, replica_end(group, position.generation))
        number = self._random.getrandbits(63)
        reader = SnapshotChunkReader(view, prefix, self._chunk_bytes, number)
        stream = _OutgoingStream(request, number, reader)
        self._streams[group, request.to] = stream
        self._fill_window(group, stream)

    def on_ack(self, group: GroupId, ack: SnapshotAck) -> None:
        """Releases the chunks that `ack` acknowledges and sends more, or ends a refused stream."""
        key = (group, ack.sender)
        stream = self._streams.get(key)
        if stream is None or stream.number != ack.stream:
            return
        # A receiver that has lost the stream expects its first chunk.
        if ack.refused or ack.expected == 0 < stream.first_unacknowledged:
            self._give_up(key)
            return
        if not stream.first_unacknowledged <= ack.expected <= stream.sequence:
            return  # a later acknowledgement has overtaken this one
        while stream.first_unacknowledged < ack.expected:
            _, sent_s = stream.in_flight.popleft()
            stream.silent_ticks = 0
            # A comparison has one chunk in flight, whose delay is not a sign of load.
            if not stream.reader.is_comparing:
                stream.window.on_ack(self._monotonic_s() - sent_s)
        if stream.reader.needs_inventory and not stream.in_flight:
            try:
                stream.reader.load_inventory(ack.inventory)
            except CodecError:
                self._give_up(key)
                return
        self._fill_window(group, stream)

    def expedite(self, group: GroupId, to: MemberId) -> None:
        """Sends the snapshot for member `to` without yielding to client traffic from now on.

        Used when the transfer keeps too much of the log from being compacted.
        """
        stream = self._streams.get((group, to))
        if stream is not None:
            stream.window.expedite()

    def tick(self) -> None:
        """Resends unacknowledged chunks, and gives up on streams that have timed out."""
        self._credit_bytes = min(0, self._credit_bytes) + self._bytes_per_tick
        self._allowance.renew()
        # The stream that has waited longest goes first.
        for key, stream in sorted(self._streams.items(), key=lambda each: -each[1].silent_ticks):
            replica = self._replicas[key[0]]
            if not replica.is_leader or replica.core.term != stream.request.term:
                self._drop(key)
                continue
            if replica.log.bounds.index > stream.request.snapshot.index and not stream.is_read:
                # The log was compacted past this snapshot, so the receiver could not catch up from
                # it. A newer snapshot will resume the transfer.
                self._give_up(key)
                continue
            stream.window.tick()
            # The receiver is not silent while a thin link is still carrying the chunks.
            if (stream.in_flight or stream.is_read) and not self._is_sending(
                replica_of(key[1]), key[0]
            ):
                stream.silent_ticks += 1
                if stream.silent_ticks >= SILENCE_TICKS_MAX:
                    self._give_up(key)
                    continue
                if stream.silent_ticks % RESEND_TICKS == 0:
                    for chunk, _ in stream.in_flight:
                        self.sent_bytes += len(chunk.data)
                        self._send(key[0], chunk)
            self._fill_window(key[0], stream)

    def forget_peer(self, peer: ReplicaId) -> None:
        """Fails the streams to `peer`, which has reconnected and may have lost their chunks."""
        for key in [key for key in self._streams if replica_of(key[1]) == peer]:
            self._give_up(key)

    def drop(self, group: GroupId) -> None:
        """Ends the streams of `group`, whose replica has closed."""
        self.state_bytes.pop(group, None)
        for key in [key for key in self._streams if key[0] == group]:
            self._drop(key)

    def close(self) -> None:
        """Ends all streams, and closes the engine snapshots that they read."""
        for key in list(self._streams):
            self._drop(key)

    def _fill_window(self, group: GroupId, stream: _OutgoingStream) -> None:
        request, reader = stream.request, stream.reader
        self._allowance.resume()
        while (
            self._allowance.has_time()
            and not stream.is_read
            and not reader.needs_inventory
            and stream.window.may_send(len(stream.in_flight))
            and self._credit_bytes > 0
        ):
            reused_before = reader.reused_bytes
            data, state_hash = reader.next()
            self.reused_bytes += reader.reused_bytes - reused_before
            self.state_bytes[group] = max(self.state_bytes.get(group, 0), reader.read_bytes)
            self._credit_bytes -= len(data)
            self.sent_bytes += len(data)
            chunk = SnapshotChunk(
                request.sender,
                request.to,
                request.term,
                request.snapshot,
                stream.number,
                stream.sequence,
                data,
                checksum(data),
                state_hash,
            )
            stream.window.on_sent()
            stream.sequence += 1
            stream.in_flight.append((chunk, self._monotonic_s()))
            self._send(group, chunk)
            if state_hash is not None:
                stream.is_read = True
                reader.close()

    def _give_up(self, key: tuple[GroupId, MemberId]) -> None:
        request = self._streams[key].request
        self._drop(key)
        self._replicas[key[0]].core.report_snapshot_failed(request)

    def _drop(self, key: tuple[GroupId, MemberId]) -> None:
        stream = self._streams.pop(key, None)
        if stream is not None:
            stream.reader.close()
