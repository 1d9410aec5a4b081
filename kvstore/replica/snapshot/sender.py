"""Sends snapshots to followers that need compacted entries (Raft dissertation, 5.3).

A snapshot is read from a view of the engine, chunk by chunk, as the receiver acknowledges them. A
few chunks are in flight at a time (`Window`). They are kept until acknowledged, and resent after a
short silence. After a long silence the sender reports a failure to the core, which starts a new
snapshot: streams are never resumed.

All streams share one rate limit, because others use the disks and the network too.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from random import Random
from typing import Final

import xxhash

from kvstore.cluster.ids import GroupId, MemberId, ReplicaId, replica_of
from kvstore.cluster.raft.messages import SnapshotRequest
from kvstore.codec.byteslist import checksum
from kvstore.codec.peer.host_messages import StateAck, StateChunk
from kvstore.codec.peer.snapshot import encode_records
from kvstore.replica.context import Shared
from kvstore.replica.part import Part
from kvstore.replica.replica import Replica
from kvstore.replica.snapshot.throttle import Window
from kvstore.storage.engine.engine import EngineView, ViewPages
from kvstore.storage.engine.keys import replica_end, replica_prefix
from kvstore.storage.state.position import load_position

STREAMS_MAX: Final = 2
"""The limit on snapshots that a node sends at the same time."""
RESEND_TICKS: Final = 10
SILENCE_TICKS_MAX: Final = 100
"""The sender gives up after this many ticks without an acknowledgement. The receiver has the same
time to install the snapshot after the last chunk.
"""
_PAGE_KEYS_MAX: Final = 512
"""Keys per chunk. Each key takes time on both nodes, during which their event loops are blocked."""


class StateReader:
    """Cuts a snapshot into chunks: pages of whole records, or pieces of a large record."""

    def __init__(self, view: EngineView, prefix: bytes, chunk_bytes: int) -> None:
        self._pages = ViewPages(view, prefix, _PAGE_KEYS_MAX)
        self._chunk_bytes = chunk_bytes
        self._page = b""
        self._cut = 0
        """The bytes of the current page that were already returned."""
        self._digest = xxhash.xxh3_64()

    def next(self) -> tuple[bytes, int | None]:
        """Returns the next chunk, and with the last chunk the hash of the whole stream."""
        if self._cut == len(self._page):
            page = self._pages.next(self._chunk_bytes)
            self._page = encode_records(len(self._pages.prefix), page.keys, page.values)
            self._cut = 0
        data = self._page[self._cut : self._cut + self._chunk_bytes]
        self._cut += len(data)
        self._digest.update(data)
        is_last = self._pages.is_read and self._cut == len(self._page)
        return data, self._digest.intdigest() if is_last else None

    def close(self) -> None:
        """Closes the view."""
        self._pages.close()


@dataclass(slots=True)
class _Stream:
    request: SnapshotRequest
    number: int
    reader: StateReader
    window: Window = field(default_factory=Window)
    under_way: deque[tuple[StateChunk, float]] = field(default_factory=deque)
    """The unacknowledged chunks, each with the time at which it was sent."""
    sequence: int = 0
    """The number of the next chunk to be read."""
    is_read: bool = False
    silent_ticks: int = 0

    @property
    def first_unacknowledged(self) -> int:
        return self.sequence - len(self.under_way)


class SnapshotSender(Part):
    """Streams snapshots of this node's replicas to followers, with retries and a rate limit."""

    def __init__(self, shared: Shared, random: Random) -> None:
        self._engine = shared.stores.engine
        self._chunk_bytes = shared.stores.snapshot_chunk_bytes
        self._bytes_per_tick = shared.stores.snapshot_bytes_per_tick
        # Negative after a chunk that exceeded the remaining credit.
        self._credit_bytes = self._bytes_per_tick
        self._monotonic_s = shared.monotonic_s
        self._replicas = shared.replicas
        self._send = shared.outbox.say
        self._random = random
        self._streams: dict[tuple[GroupId, MemberId], _Stream] = {}
        self.sent_bytes = 0
        """The total snapshot bytes sent so far, excluding resends."""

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
        stream = _Stream(request, number, StateReader(view, prefix, self._chunk_bytes))
        self._streams[group, request.to] = stream
        self._fill(group, stream)

    def on_ack(self, group: GroupId, ack: StateAck) -> None:
        """Handles an acknowledgement, and sends the next chunks."""
        key = (group, ack.sender)
        stream = self._streams.get(key)
        if stream is None or stream.number != ack.stream:
            return
        if ack.refused or ack.expected < stream.first_unacknowledged:
            self._give_up(key)
            return
        if ack.expected > stream.sequence:
            return
        while stream.first_unacknowledged < ack.expected:
            _, sent_s = stream.under_way.popleft()
            stream.window.on_ack(self._monotonic_s() - sent_s)
            stream.silent_ticks = 0
        self._fill(group, stream)

    def tick(self) -> None:
        """Resends unacknowledged chunks, and gives up on streams that have timed out."""
        self._credit_bytes = min(0, self._credit_bytes) + self._bytes_per_tick
        # The stream that has waited longest goes first.
        for key, stream in sorted(self._streams.items(), key=lambda each: -each[1].silent_ticks):
            replica = self._replicas[key[0]]
            if not replica.is_leader or replica.core.term != stream.request.term:
                self._drop(key)
                continue
            stream.window.tick()
            if not stream.under_way and not stream.is_read:
                self._fill(key[0], stream)
                continue
            stream.silent_ticks += 1
            if stream.silent_ticks >= SILENCE_TICKS_MAX:
                self._give_up(key)
            elif stream.silent_ticks % RESEND_TICKS == 0:
                for chunk, _ in stream.under_way:
                    self._send(key[0], chunk)

    def forget_peer(self, peer: ReplicaId) -> None:
        """Fails the streams to `peer`, which has reconnected and may have lost their chunks."""
        for key in [key for key in self._streams if replica_of(key[1]) == peer]:
            self._give_up(key)

    def drop(self, group: GroupId) -> None:
        """Ends the streams of `group`, whose replica has closed."""
        for key in [key for key in self._streams if key[0] == group]:
            self._drop(key)

    def close(self) -> None:
        """Ends all streams, and closes their views."""
        for key in list(self._streams):
            self._drop(key)

    def _fill(self, group: GroupId, stream: _Stream) -> None:
        request = stream.request
        free = stream.window.chunks - len(stream.under_way)
        while not stream.is_read and free > 0 and self._credit_bytes > 0:
            data, state_hash = stream.reader.next()
            self._credit_bytes -= len(data)
            self.sent_bytes += len(data)
            chunk = StateChunk(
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
            free -= 1
            stream.sequence += 1
            stream.under_way.append((chunk, self._monotonic_s()))
            self._send(group, chunk)
            if state_hash is not None:
                stream.is_read = True
                stream.reader.close()

    def _give_up(self, key: tuple[GroupId, MemberId]) -> None:
        request = self._streams[key].request
        self._drop(key)
        self._replicas[key[0]].core.report_snapshot_failed(request)

    def _drop(self, key: tuple[GroupId, MemberId]) -> None:
        stream = self._streams.pop(key, None)
        if stream is not None:
            stream.reader.close()
