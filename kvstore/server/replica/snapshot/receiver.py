"""Receives a snapshot into a new copy (generation) of a group's state, beside the current copy.

The new copy is not read until it is installed (installer.py). Each chunk takes one engine
write. If a stream breaks off, the keys received so far are kept for the next stream to reuse
(partials.py). The engine is flushed from time to time during a transfer, so that most of these
keys also survive a crash.
"""

from dataclasses import dataclass
from typing import Final

import structlog

from kvstore.cluster.errors import InvariantViolation
from kvstore.cluster.ids import META_GROUP, GroupId
from kvstore.cluster.raft.messages import SnapshotRequest
from kvstore.cluster.raft.snapshot import SnapshotMeta
from kvstore.codec.byteslist import CodecError, checksum
from kvstore.codec.peer.host_messages import SnapshotAck, SnapshotChunk
from kvstore.errors import CorruptionError, ResourceExhausted
from kvstore.server.replica.context import HostContext
from kvstore.server.replica.part import HostPart
from kvstore.server.replica.replica import Replica
from kvstore.server.replica.snapshot.partials import PartialSnapshots
from kvstore.server.replica.snapshot.writer import SnapshotChunkWriter
from kvstore.server.replica.space import Space
from kvstore.server.storage.state.position import load_generation, load_position_of

STREAMS_MAX: Final = 2
"""The limit on snapshots that a node receives at the same time."""
SILENCE_TICKS_MAX: Final = 200
"""A stream is dropped after this many ticks without a chunk."""
FLUSH_TICKS: Final = 10
"""The minimum interval between the engine flushes that incoming snapshots trigger."""
_UNFLUSHED_SHARE: Final = 16
"""A flush is due when one in this many bytes of a snapshot would not survive a crash. Each flush
leaves a file for the engine to merge, so flushes get rarer as the snapshot grows."""

_log = structlog.get_logger("kvstore.node")


@dataclass(slots=True)
class _IncomingStream:
    number: int
    request: SnapshotRequest
    writer: SnapshotChunkWriter
    resumes: bool
    """Whether the generation has the records of a partial snapshot."""
    expected: int = 0
    is_complete: bool = False
    silent_ticks: int = 0
    unflushed_bytes: int = 0

    @property
    def needs_flush(self) -> bool:
        return self.unflushed_bytes * _UNFLUSHED_SHARE > self.writer.state_bytes


class SnapshotReceiver(HostPart):
    """Writes incoming snapshot chunks to the engine, and offers complete snapshots to the core."""

    def __init__(self, shared: HostContext) -> None:
        self._shared = shared
        self._engine = shared.stores.engine
        self.streams: Final[dict[GroupId, _IncomingStream]] = {}
        """The snapshots that are arriving, or are complete and not yet installed."""
        self.partials: Final = PartialSnapshots(shared)
        self.resumed = 0
        """The number of streams that have found a partial snapshot to resume."""
        self._ticks = 0
        self._is_flushing = False

    def on_chunk(self, group: GroupId, chunk: SnapshotChunk) -> None:
        """Writes `chunk` if it is next in sequence, and replies with the next expected number."""
        stream = self.streams.get(group)
        if stream is None or stream.number != chunk.stream:
            if chunk.sequence:
                self._acknowledge(group, chunk, 0)
                return
            try:
                stream = self._begin(group, chunk, stream)
            except ResourceExhausted:
                stream = None  # the snapshot would not fit either
            if stream is None:
                self._acknowledge(group, chunk, 0, refused=True)
                return
        stream.silent_ticks = 0
        if chunk.sequence == stream.expected and checksum(chunk.data) == chunk.checksum:
            try:
                self._write_chunk(group, stream, chunk)
                if stream.is_complete:
                    self._pass_to_core(self._shared.replicas[group], stream.request)
            except (CodecError, CorruptionError, ResourceExhausted) as problem:
                if isinstance(problem, ResourceExhausted) and not self._shared.space.is_short:
                    return  # the engine does not keep up: the chunk will be sent again
                _log.warning("snapshot discarded", group=group, reason=str(problem))
                self._discard(group)
                self._acknowledge(group, chunk, 0, refused=True)
                return
        self._acknowledge(group, chunk, stream.expected, stream.writer.inventory)

    def take(self, group: GroupId, snapshot: SnapshotMeta) -> int:
        """Hands the complete `snapshot` over to the caller.

        Returns the number (generation) of the copy of the group's state that holds it. Raises
        InvariantViolation if that snapshot has not been received.
        """
        stream = self.streams.get(group)
        if stream is None or not stream.is_complete or stream.request.snapshot != snapshot:
            raise InvariantViolation(f"group {group} has no state of the snapshot {snapshot}")
        del self.streams[group]
        return stream.writer.generation

    def discard_unneeded(self, group: GroupId) -> None:
        """Discards a complete snapshot of `group` that the core did not need."""
        stream = self.streams.get(group)
        if stream is not None and stream.is_complete:
            self._discard(group)

    def drop(self, group: GroupId) -> None:
        """Forgets `group`, whose replica has closed. control/replica_gc.py handles its keys."""
        self.streams.pop(group, None)
        self.partials.forget(group)

    def tick(self) -> None:
        """Ends streams that time out or fill the disk, and flushes what the others have written."""
        self._ticks += 1
        for group, stream in list(self.streams.items()):
            stream.silent_ticks += 1
            is_short = self._shared.space.is_short and not self._may_use_reserve(group)
            if is_short and not stream.is_complete:
                self._discard(group)
            elif stream.silent_ticks >= SILENCE_TICKS_MAX:
                self._suspend(group)
        if self.streams and self._ticks % FLUSH_TICKS == 0:
            self._flush_if_due()
        self.partials.tick()

    def _begin(
        self, group: GroupId, chunk: SnapshotChunk, other: _IncomingStream | None
    ) -> _IncomingStream | None:
        """Starts a stream with its first chunk; returns None if the snapshot is refused."""
        replica = self._shared.replicas.get(group)
        has_space = self._shared.space.space is Space.ENOUGH or self._may_use_reserve(group)
        if replica is None or replica.is_installing or not has_space:
            return None
        core = replica.core
        if chunk.term < core.term or chunk.snapshot.index <= core.commit:
            # The core can respond without the data, and the leader needs that response.
            self._pass_to_core(replica, chunk.request)
            return None
        if other is not None:
            newer = (chunk.term, chunk.snapshot.index) >= (
                other.request.term,
                other.request.snapshot.index,
            )
            if other.is_complete or not newer:
                return None
            self._suspend(group)
        if len(self.streams) >= STREAMS_MAX:
            return None
        generation = load_generation(self._engine, group).number + 1
        resumes = self.partials.claim(group)
        page_bytes = self._shared.stores.snapshot_chunk_bytes
        writer = SnapshotChunkWriter(self._engine, group, generation, chunk.stream, page_bytes)
        stream = self.streams[group] = _IncomingStream(chunk.stream, chunk.request, writer, resumes)
        return stream

    def _may_use_reserve(self, group: GroupId) -> bool:
        return group == META_GROUP and self._shared.space.accepts_meta_snapshots

    def _pass_to_core(self, replica: Replica, request: SnapshotRequest) -> None:
        """Passes `request` to the core, once its snapshot is complete or known to be unneeded."""
        replica.core.step(request)
        self._shared.scheduler.mark_dirty(replica)

    def _write_chunk(self, group: GroupId, stream: _IncomingStream, chunk: SnapshotChunk) -> None:
        """Writes the stream's next chunk. If the engine refuses the write, nothing changes."""
        writer = stream.writer
        if stream.resumes and not chunk.sequence:
            writer.build_first_inventory()
            if writer.inventory:
                self.resumed += 1
                _log.info("resuming a snapshot", group=group, index=chunk.snapshot.index)
        else:
            writer.write(chunk.data)
        if chunk.state_hash is not None:
            writer.check(chunk.state_hash)
            position = load_position_of(self._engine, group, writer.generation)
            if position.applied_index != stream.request.snapshot.index:
                raise CorruptionError("a received snapshot is not the announced one")
            stream.is_complete = True
        stream.expected += 1
        stream.unflushed_bytes += len(chunk.data)

    def _suspend(self, group: GroupId) -> None:
        del self.streams[group]
        self.partials.keep(group)

    def _discard(self, group: GroupId) -> None:
        del self.streams[group]
        self.partials.discard(group)

    def _flush_if_due(self) -> None:
        if self._is_flushing or self._shared.space.space is not Space.ENOUGH:
            return
        if any(stream.needs_flush for stream in self.streams.values()):
            for stream in self.streams.values():
                stream.unflushed_bytes = 0
            self._is_flushing = True
            self._shared.stores.flush_worker.submit(self._engine.flush, self._on_flushed)

    def _on_flushed(self, outcome: BaseException | None) -> None:
        self._is_flushing = False
        if isinstance(outcome, BaseException) and not isinstance(outcome, ResourceExhausted):
            self._shared.guard.fail(outcome)

    def _acknowledge(
        self,
        group: GroupId,
        chunk: SnapshotChunk,
        expected: int,
        inventory: bytes = b"",
        *,
        refused: bool = False,
    ) -> None:
        ack = SnapshotAck(chunk.to, chunk.sender, chunk.stream, expected, refused, inventory)
        self._shared.outbox.post(group, ack)
