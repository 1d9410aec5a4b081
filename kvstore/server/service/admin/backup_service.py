"""Streams a backup of one partition: its data at one moment, in chunks.

The node confirms its leadership (ReadIndex), as for any read. It then opens a point-in-time view of
the engine and sends its contents at the reader's pace. Losing leadership meanwhile does no harm:
the view does not change, and contains every write acknowledged before the call.

If the request names a snapshot of the cluster, the chunks come from that snapshot's view instead.

A chunk is read only after the previous one was handed to gRPC, so a backup needs a few chunks of
memory, however large the partition and however slow the reader.

If the node exits, the backup restarts, because parts of two moments would be inconsistent. A node
closes a backup whose reader takes less than 16 KiB in 30 s, because an open view pins deleted data.
A backup holds records, not engine files or log, so a restore is a series of puts into a cluster of
any shape.
"""

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from functools import partial
from typing import Final

import xxhash

from kvstore.cluster.ids import GroupId, PartitionId, group_of
from kvstore.codec.backup import CHUNK_BYTES, encode_rows
from kvstore.codec.byteslist import checksum
from kvstore.codec.record import with_time_left
from kvstore.codec.scan import Page, Scan
from kvstore.errors import (
    InvalidArgument,
    KVStoreError,
    ResourceExhausted,
    SnapshotExpired,
    Unavailable,
)
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.net.status import Code
from kvstore.server.service.auth.caller_context import CALLER_CONTEXT, current_user
from kvstore.server.service.leadership import confirm_leadership
from kvstore.server.service.node_context import NodeContext
from kvstore.server.service.rpc.handlers import (
    ADMIN,
    CallRefused,
    Context,
    Methods,
    service_methods,
)
from kvstore.server.storage.state.partition_view import (
    EXPIRED_SKIPPED_MAX,
    ExpiredRunTooLong,
    PartitionView,
)

BACKUPS_PER_USER_MAX: Final = 2
"""The most backups that a node sends to one user at once. Anonymous callers count as one user."""
BACKUPS_PER_NODE_MAX: Final = 8
"""The most backups that a node sends at once. An open view keeps deleted data on disk."""
CONFIRM_TIMEOUT_S: Final = 2.0
"""The timeout for confirming leadership before a backup starts."""
SILENCE_S_MAX: Final = 30.0
_PROGRESS_BYTES_MIN: Final = 16 << 10
"""The node aborts a backup whose caller accepts less than this in a period of SILENCE_S_MAX."""
_WHOLE_PARTITION_SCAN: Final = Scan(b"", None, limit=1, bytes_max=1, count=True)
"""A minimal scan of all keys. As a read, it waits until every prepared transaction of the partition
is resolved, and then completes in one step."""
_CHUNK_KEYS_MAX: Final = 4096


class BackupService:
    """Serves Admin.Backup, and limits how many backups run at once."""

    def __init__(self, this_node: NodeContext, *, silence_s_max: float = SILENCE_S_MAX) -> None:
        self._this_node = this_node
        self._silence_s_max = silence_s_max
        self._readers: list[str | None] = []
        """The user of each backup in progress."""
        self._views: dict[PartitionView, None] = {}
        self._closed = False

    @property
    def views(self) -> int:
        """The number of engine snapshots (views) that are open for backups."""
        return len(self._views)

    def handler(self) -> Methods:
        """Returns the RPC handlers."""
        return service_methods(ADMIN, self)

    def close(self) -> None:
        """Closes the backups' engine snapshots. Running backups end as if the node had crashed."""
        self._closed = True
        while self._views:
            self._views.popitem()[0].close()

    async def backup(self, request: pb.BackupRequest, context: Context) -> None:
        """Streams a point-in-time backup of the requested partition to the caller, in chunks."""
        this_node = self._this_node
        if not this_node.partitions:
            raise Unavailable("the cluster is still starting")
        if request.cluster_id not in ("", this_node.cluster_id):
            message = (
                f"this node belongs to cluster {this_node.cluster_id}, not {request.cluster_id}"
            )
            raise CallRefused(Code.FAILED_PRECONDITION, message)
        if request.partition_id >= this_node.partitions:
            raise InvalidArgument(
                f"partition is {request.partition_id}; there are {this_node.partitions}"
            )
        group = group_of(PartitionId(request.partition_id))
        snapshot_id = request.snapshot_id
        chunks = self._snapshot_chunks(group, snapshot_id) if snapshot_id else self._chunks(group)
        try:
            async with aclosing(chunks):
                async for chunk in chunks:
                    await self._send(chunk, context)
        except TimeoutError:
            message = f"the client read no chunk for {self._silence_s_max:g} s"
            raise CallRefused(Code.ABORTED, message) from None
        except SnapshotExpired as problem:
            raise CallRefused(Code.NOT_FOUND, str(problem)) from None

    async def _send(self, chunk: pb.BackupChunk, context: Context) -> None:
        """Sends `chunk`. Raises TimeoutError if the caller stops accepting its bytes."""
        sending, before = asyncio.ensure_future(context.write(chunk)), len(chunk.rows)
        try:
            while not (await asyncio.wait((sending,), timeout=self._silence_s_max))[0]:
                unsent = context.unsent_bytes()
                if before - unsent < _PROGRESS_BYTES_MIN:
                    raise TimeoutError
                before = unsent
            sending.result()
        finally:
            sending.cancel()

    async def _chunks(self, group: GroupId) -> AsyncGenerator[pb.BackupChunk]:
        """Confirms leadership, and then yields the current data of a partition as backup chunks.

        Raises Unavailable or ResourceExhausted.
        """
        user = self._admit()
        opened: list[PartitionView] = []
        try:
            await confirm_leadership(
                self._this_node,
                group,
                CONFIRM_TIMEOUT_S,
                _WHOLE_PARTITION_SCAN,
                lambda: opened.append(self._open_view(group)),
            )
            async for chunk in self._read_chunks(lambda: opened[0]):
                yield chunk
        finally:
            self._readers.remove(user)
            for view in opened:
                self._views.pop(view, None)
                view.close()

    async def _snapshot_chunks(
        self, group: GroupId, snapshot_id: int
    ) -> AsyncGenerator[pb.BackupChunk]:
        """Yields the chunks of a partition as of a cluster-wide snapshot.

        Raises Unavailable, ResourceExhausted or SnapshotExpired.
        """
        user = self._admit()
        source = partial(
            self._this_node.host.parts.cluster_snapshots.view, current_user(), snapshot_id, group
        )
        try:
            async for chunk in self._read_chunks(source):
                yield chunk
        finally:
            self._readers.remove(user)

    def _admit(self) -> str | None:
        """Counts a new backup against the limits per user and per node. Raises ResourceExhausted.

        Returns the name of the user who asked for the backup, or None if there is none.
        """
        context = CALLER_CONTEXT.get()
        user = None if context is None else context.caller.user
        if self._readers.count(user) >= BACKUPS_PER_USER_MAX:
            raise ResourceExhausted(
                f"this node is already sending {BACKUPS_PER_USER_MAX} backups to"
                f" {_reader_name(user)}, which is the limit per user; wait for one to finish"
            )
        if len(self._readers) >= BACKUPS_PER_NODE_MAX:
            readers = "several users"
            if context is not None and context.rights is not None and context.rights.is_admin:
                readers = ", ".join(sorted(set(map(_reader_name, self._readers))))
            raise ResourceExhausted(
                f"this node is already sending {BACKUPS_PER_NODE_MAX} backups to {readers}, which"
                " is the limit for all users together; try again later"
            )
        self._readers.append(user)
        return user

    def _open_view(self, group: GroupId) -> PartitionView:
        """Opens a point-in-time view of a partition's data, and registers it for `close`."""
        replica = self._this_node.host.replicas.get(group)
        if self._closed or replica is None or replica.state is None:
            raise Unavailable("the node is stopping, or has left the partition")
        view = replica.state.view()
        self._views[view] = None
        return view

    async def _read_chunks(
        self, source: Callable[[], PartitionView]
    ) -> AsyncGenerator[pb.BackupChunk]:
        """Yields a partition's data in chunks, from the point-in-time view that `source` returns.

        `source` is called again for each chunk, and raises if the view has been closed.
        """
        view = source()
        position = pb.BackupPosition(
            applied_index=view.applied_index, term=view.term, revision=view.revision
        )
        chunk = pb.BackupChunk(position=position)
        digest = xxhash.xxh3_64()
        records = 0
        start, more = b"", True
        while more:
            page = await self._read_in_turn(source, start)
            if page.more and not page.records:  # only expired keys so far
                start = page.keys[-1] + b"\0"
                continue
            with_ttls = [with_time_left(each, view.clock_ms) for each in page.records]
            rows = encode_rows(page.keys, with_ttls)
            digest.update(rows)
            records += len(page.keys)
            chunk.rows, chunk.checksum = rows, checksum(rows)
            more = page.more
            if more:
                start = page.keys[-1] + b"\0"
            else:
                chunk.totals.records, chunk.totals.rows_hash = records, digest.intdigest()
            yield chunk
            chunk = pb.BackupChunk(sequence=chunk.sequence + 1)

    async def _read_in_turn(self, source: Callable[[], PartitionView], start: bytes) -> Page:
        """Reads a page in a turn of the event loop that has time for it."""
        page: asyncio.Future[Page] = asyncio.get_running_loop().create_future()

        def read() -> None:
            if page.done():
                return  # the caller has gone
            try:
                page.set_result(self._read_page(source(), start))
            except KVStoreError as problem:
                page.set_exception(problem)

        self._this_node.host.parts.range_reads.run(read)
        return await page

    def _read_page(self, view: PartitionView, start: bytes) -> Page:
        if not self._closed and not self._this_node.host.is_stopped:
            # Corruption found here stops the node, as it does everywhere else.
            with self._this_node.host.guard:
                scan = Scan(start, None, _CHUNK_KEYS_MAX, CHUNK_BYTES)
                try:
                    return view.scan(scan, EXPIRED_SKIPPED_MAX)
                except ExpiredRunTooLong as expired:
                    return Page([expired.last], (), more=True)
        raise Unavailable("the node is stopping")


def _reader_name(user: str | None) -> str:
    return "anonymous callers" if user is None else f"user {user}"
