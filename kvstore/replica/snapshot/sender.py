"""Sends applied states to followers that need what was compacted (dissertation 5.3).

A state is read from a view of the engine, chunk by chunk, as the receiver acknowledges them. A few
chunks are under way at a time (`Window`); they are kept until they are acknowledged, and sent again
when nothing is heard for a while. When nothing is heard for long, the core is told that it failed,
and sends another: no stream is ever resumed by another one.

All streams together have a highest pace, for disks and networks that others use, too.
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
from kvstore.codec.host_messages import StateAck, StateChunk
from kvstore.codec.state_transfer import encode_records
from kvstore.replica.context import Shared
from kvstore.replica.replica import Replica
from kvstore.replica.snapshot.throttle import Window
from kvstore.storage.engine.engine import EngineView, ViewPages
from kvstore.storage.engine.keys import replica_end, replica_prefix
from kvstore.storage.state.position import load_position

STREAMS_MAX: Final = 2
"""Under way from one node."""
RESEND_TICKS: Final = 10
SILENCE_TICKS_MAX: Final = 100
"""After so long without an acknowledgement, the sender gives up. The receiver has as long to
install the state after the last chunk."""
_PAGE_KEYS_MAX: Final = 512
"""In a chunk. Each takes time at both ends, in which a node does nothing else."""


class StateReader:
    """The stream of one state. A chunk is a page of whole records, or a piece of a large one."""

    def __init__(self, view: EngineView, prefix: bytes, chunk_bytes: int) -> None:
        self._pages = ViewPages(view, prefix, _PAGE_KEYS_MAX)
        self._chunk_bytes = chunk_bytes
        self._page = b""
        self._cut = 0
        """So much of the page is read."""
        self._digest = xxhash.xxh3_64()

    def next(self) -> tuple[bytes, int | None]:
        """The next chunk of the stream, and on the last one the hash of all."""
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
        """Lets go of the view."""
        self._pages.close()


@dataclass(slots=True)
class _Stream:
    request: SnapshotRequest
    number: int
    reader: StateReader
    window: Window = field(default_factory=Window)
    under_way: deque[tuple[StateChunk, float]] = field(default_factory=deque)
    """Chunks that are not acknowledged, and when they were sent."""
    sequence: int = 0
    """The number of the next chunk to be read."""
    is_read: bool = False
    silent_ticks: int = 0

    @property
    def first_unacknowledged(self) -> int:
        return self.sequence - len(self.under_way)


class SnapshotSender:
    """See the module."""

    def __init__(self, shared: Shared, random: Random) -> None:
        self._engine = shared.stores.engine
        self._chunk_bytes = shared.stores.snapshot_chunk_bytes
        self._bytes_per_tick = shared.stores.snapshot_bytes_per_tick
        # Below 0 after a chunk that was larger than what was left.
        self._credit_bytes = self._bytes_per_tick
        self._monotonic_s = shared.monotonic_s
        self._replicas = shared.replicas
        self._send = shared.outbox.say
        self._random = random
        self._streams: dict[tuple[GroupId, MemberId], _Stream] = {}
        self.sent_bytes = 0
        """The size of all states so far."""

    @property
    def streams(self) -> int:
        """How many states are being read."""
        return sum(not stream.is_read for stream in self._streams.values())

    def begin(self, replica: Replica, request: SnapshotRequest) -> None:
        """Sends the applied state of `replica`, if it is still the one that `request` describes."""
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
        """Goes on with what comes next."""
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
        """Sends unacknowledged chunks again, and gives up streams that are silent for long."""
        self._credit_bytes = min(0, self._credit_bytes) + self._bytes_per_tick
        # The stream that has waited for longest comes first.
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
        """`peer` has connected, and may have lost the part of a state that it had."""
        for key in [key for key in self._streams if replica_of(key[1]) == peer]:
            self._give_up(key)

    def drop(self, group: GroupId) -> None:
        """Ends the streams of `group`: its replica is closed."""
        for key in [key for key in self._streams if key[0] == group]:
            self._drop(key)

    def close(self) -> None:
        """Lets go of all views."""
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
