"""Receives a snapshot into a new copy (generation) of a group's state, next to the current copy.

The new state is not read until it is installed (installer.py). Each chunk is one engine write. If a
stream breaks off, the next stream or the next restart deletes the keys that it left.
"""

from __future__ import annotations

import contextlib
from dataclasses import dataclass, field
from typing import Final

import xxhash

from kvstore.cluster.errors import InvariantViolation
from kvstore.cluster.ids import GroupId
from kvstore.cluster.raft.messages import SnapshotRequest
from kvstore.cluster.raft.snapshot import SnapshotMeta
from kvstore.codec.byteslist import CodecError, checksum
from kvstore.codec.peer.host_messages import StateAck, StateChunk
from kvstore.codec.peer.snapshot import whole_records
from kvstore.errors import CorruptionError, ResourceExhausted
from kvstore.replica.context import Shared
from kvstore.replica.part import Part
from kvstore.replica.replica import Replica
from kvstore.replica.space import Space
from kvstore.storage.engine.keys import replica_end, replica_prefix
from kvstore.storage.state.position import load_generation, load_position_of

STREAMS_MAX: Final = 2
"""The limit on snapshots that a node receives at the same time."""
SILENCE_TICKS_MAX: Final = 200
"""A stream is dropped after this many ticks without a chunk."""


@dataclass(slots=True)
class _Stream:
    number: int
    request: SnapshotRequest
    generation: int
    """The generation (copy of the group's state) that the snapshot is written to."""
    digest: xxhash.xxh3_64
    expected: int = 0
    partial: bytearray = field(default_factory=bytearray)
    """The beginning of a record whose end has not arrived."""
    is_whole: bool = False
    silent_ticks: int = 0


class SnapshotReceiver(Part):
    """Writes incoming snapshot chunks to the engine, and offers complete snapshots to the core."""

    def __init__(self, shared: Shared) -> None:
        self._shared = shared
        self._engine = shared.stores.engine
        self.streams: Final[dict[GroupId, _Stream]] = {}
        """The snapshots that are arriving, or are complete and not yet installed."""

    @property
    def bytes_held(self) -> int:
        """The bytes buffered for incomplete records."""
        return sum(len(stream.partial) for stream in self.streams.values())

    def on_chunk(self, group: GroupId, chunk: StateChunk) -> None:
        """Writes `chunk` if it is next in sequence, and replies with the next expected number."""
        stream = self.streams.get(group)
        if stream is None or stream.number != chunk.stream:
            if chunk.sequence:
                self._answer(group, chunk, 0)
                return
            try:
                stream = self._begin(group, chunk, stream)
            except ResourceExhausted:
                stream = None  # the snapshot would not fit either
            if stream is None:
                self._answer(group, chunk, 0, refused=True)
                return
        stream.silent_ticks = 0
        if chunk.sequence == stream.expected and checksum(chunk.data) == chunk.checksum:
            try:
                self._take(group, stream, chunk)
                if stream.is_whole:
                    self._tell_core(self._shared.replicas[group], stream.request)
            except (CodecError, CorruptionError, ResourceExhausted) as problem:
                has_room = self._shared.space.space is Space.ENOUGH
                if isinstance(problem, ResourceExhausted) and has_room:
                    return  # the engine does not keep up: the chunk will be sent again
                self.drop(group)
                self._answer(group, chunk, 0, refused=True)
                return
        self._answer(group, chunk, stream.expected)

    def take(self, group: GroupId, snapshot: SnapshotMeta) -> int:
        """Hands the complete `snapshot` over to the caller, and returns its generation.

        Raises InvariantViolation if that snapshot has not been received.
        """
        stream = self.streams.get(group)
        if stream is None or not stream.is_whole or stream.request.snapshot != snapshot:
            raise InvariantViolation(f"group {group} has no state of the snapshot {snapshot}")
        del self.streams[group]
        return stream.generation

    def drop_whole(self, group: GroupId) -> None:
        """Discards a complete snapshot of `group` that the core did not need."""
        stream = self.streams.get(group)
        if stream is not None and stream.is_whole:
            self.drop(group)

    def drop(self, group: GroupId) -> None:
        """Forgets the stream of `group`, and deletes the keys that it has written."""
        stream = self.streams.pop(group, None)
        if stream is not None:
            # On a full disk, the keys stay until the next stream or restart deletes them.
            with contextlib.suppress(ResourceExhausted):
                self._clear(group, stream.generation)

    def tick(self) -> None:
        """Drops the streams that have timed out."""
        for group, stream in list(self.streams.items()):
            stream.silent_ticks += 1
            if stream.silent_ticks >= SILENCE_TICKS_MAX:
                self.drop(group)

    def _begin(self, group: GroupId, chunk: StateChunk, other: _Stream | None) -> _Stream | None:
        """Starts a stream with its first chunk; returns None if the snapshot is refused."""
        replica = self._shared.replicas.get(group)
        has_room = self._shared.space.space is Space.ENOUGH
        if replica is None or replica.is_installing or not has_room:
            return None
        core = replica.core
        if chunk.term < core.term or chunk.snapshot.index <= core.commit:
            # The core can respond without the data, and the leader needs that response.
            self._tell_core(replica, chunk.request)
            return None
        if other is not None:
            newer = (chunk.term, chunk.snapshot.index) >= (
                other.request.term,
                other.request.snapshot.index,
            )
            if other.is_whole or not newer:
                return None
            self.drop(group)
        if len(self.streams) >= STREAMS_MAX:
            return None
        generation = load_generation(self._engine, group).number + 1
        self._clear(group, generation)
        stream = _Stream(chunk.stream, chunk.request, generation, xxhash.xxh3_64())
        self.streams[group] = stream
        return stream

    def _tell_core(self, replica: Replica, request: SnapshotRequest) -> None:
        """Passes `request` to the core, once its snapshot is complete or known to be unneeded."""
        replica.core.step(request)
        self._shared.scheduler.touch(replica)

    def _take(self, group: GroupId, stream: _Stream, chunk: StateChunk) -> None:
        """Writes the records that `chunk` completes. If the engine refuses, nothing changes."""
        partial, held = stream.partial, len(stream.partial)
        partial += chunk.data
        keys, values, end = whole_records(partial)
        prefix = replica_prefix(group, stream.generation)
        batch = self._engine.new_batch()
        put = batch.put
        for key, value in zip(keys, values, strict=True):
            put(prefix + key, value)
        try:
            self._engine.write(batch)
        except ResourceExhausted:
            del partial[held:]
            raise
        del partial[:end]
        stream.digest.update(chunk.data)
        if chunk.state_hash is not None:
            self._check(group, stream, chunk.state_hash)
            stream.is_whole = True
        stream.expected += 1

    def _check(self, group: GroupId, stream: _Stream, state_hash: int) -> None:
        """Raises CorruptionError unless the received snapshot matches what was sent."""
        if stream.partial or stream.digest.intdigest() != state_hash:
            raise CorruptionError("a snapshot was corrupted in transit")
        position = load_position_of(self._engine, group, stream.generation)
        if position.applied_index != stream.request.snapshot.index:
            raise CorruptionError("a received snapshot is not the announced one")

    def _clear(self, group: GroupId, generation: int) -> None:
        batch = self._engine.new_batch()
        batch.delete_range(replica_prefix(group, generation), replica_end(group, generation))
        self._engine.write(batch)

    def _answer(
        self, group: GroupId, chunk: StateChunk, expected: int, *, refused: bool = False
    ) -> None:
        ack = StateAck(chunk.to, chunk.sender, chunk.stream, expected, refused)
        self._shared.outbox.say(group, ack)
