"""Serves the plain `Watch` RPC, which streams changes to plain gRPC clients from any node.

If a caller stops reading, the node closes the underlying watch, and keeps only the unread
message and its cursor. When the caller reads again, the node opens a new watch at that cursor.
The node also closes the watch of a stream that reads ahead too far (watch_read_ahead.py).
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

from kvstore import AsyncClient
from kvstore.client.watch.change import Change, ChangeKind
from kvstore.client.watch.watch import AsyncWatch, run_of
from kvstore.codec.limits import MESSAGE_BYTES_MAX
from kvstore.errors import Unavailable
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.server.service.kv.call_limiter import CallLimiter
from kvstore.server.service.kv.plain_messages import record_message
from kvstore.server.service.kv.quotas import SMALL_BYTES, quota_owner
from kvstore.server.service.kv.watch_outages import WatchOutages
from kvstore.server.service.kv.watch_quotas import UnreadMessages, WatchLimiter
from kvstore.server.service.kv.watch_read_ahead import ReadAhead, ReadAheadQuota
from kvstore.server.service.rpc.handlers import Context, time_left_s

WATCHES_MAX: Final = 16_384
"""The most open watches. No user may hold more slots than remain free for others."""
STARTS_PER_TURN: Final = 32
CHANGES_MAX: Final = 1024
"""The most changes in one message."""
_FULL_BYTES: Final = 1 << 20
"""A message ends at this size, because gRPC libraries refuse more than 4 MiB by default."""
PROGRESS_S: Final = 30.0
"""An idle stream gets a message at this interval, even with an unchanged cursor, because proxies
close silent streams.
"""
SEND_TIMEOUT_S: Final = 2.0
"""If a caller takes longer to read a message, its watch is closed until it reads again."""
_STOPPING: Final = "this node is stopping: resume at another node, with the last cursor"
_KINDS: Final = {
    ChangeKind.PUT: pb.KeyChange.KIND_PUT,
    ChangeKind.DELETE: pb.KeyChange.KIND_DELETE,
    ChangeKind.EXPIRY: pb.KeyChange.KIND_EXPIRY,
}


@dataclass(slots=True)
class _Stream:
    """The state of one `Watch` call, which outlasts the watches that serve it."""

    context: Context
    caller: str
    read_ahead: ReadAhead
    cursor: str = ""
    """The cursor of the last message that was sent; empty before the first."""
    is_snapshot_complete: bool = False
    """Whether the changes taken so far include the whole snapshot."""

    def message(self, changes: list[Change[bytes]]) -> pb.WatchResponse:
        """Returns the message with `changes`, which lead up to `cursor`."""
        return pb.WatchResponse(
            changes=map(_change_message, changes),
            cursor=self.cursor,
            snapshot_complete=self.is_snapshot_complete,
        )


class WatchCalls:
    """Serves the streaming `Watch` RPC for generic gRPC clients, by running the watch in a kvstore
    client that follows the partitions' leaders."""

    def __init__(
        self,
        caller_client: Callable[[], AsyncClient],
        unread_bytes: int = MESSAGE_BYTES_MAX,
        read_ahead_bytes: int = MESSAGE_BYTES_MAX,
        election_s: float = 0.0,
    ) -> None:
        """`caller_client` returns the client that acts for the current caller. `unread_bytes`
        limits the total size of the large messages that callers have not read yet, and
        `read_ahead_bytes` that of the changes which wait behind these messages. `election_s` is
        the longest election timeout."""
        self._outages = WatchOutages(election_s)
        self._read_ahead = ReadAheadQuota(read_ahead_bytes)
        self._unread = UnreadMessages(unread_bytes)
        self._caller_client = caller_client
        self._calls = WatchLimiter(WATCHES_MAX, "watches are open")
        self._call_limiter = CallLimiter(STARTS_PER_TURN)
        self._open: dict[AsyncWatch[bytes], None] = {}
        self._is_stopping = False

    async def watch(self, request: pb.WatchRequest, context: Context) -> None:
        """Streams changes until the caller cancels."""
        with self._calls.waiting(request, context):
            await self._call_limiter.enter()
            caller = quota_owner(context)
            stream = _Stream(context, caller, ReadAhead(self._read_ahead, caller))
            try:
                while not self._is_stopping:
                    await self._serve_one_watch(request, stream)
                    await stream.read_ahead.wait_for_turn()
            finally:
                stream.read_ahead.release()
            raise Unavailable(_STOPPING)

    async def stop(self) -> None:
        """Ends all watches at shutdown, so that their callers resume at other nodes."""
        self._is_stopping = True
        self._outages.close()
        for watch in list(self._open):
            await watch.aclose()

    def _open_watch(self, request: pb.WatchRequest, context: Context) -> AsyncWatch[bytes]:
        if request.cursor:
            wanted = _key_selection(request)
            return self._resume_watch(request, request.cursor, context, **wanted)
        client = self._caller_client()
        begin: Any = client.snapshot_and_watch if request.snapshot else client.watch
        watch: AsyncWatch[bytes] = begin(
            **_key_selection(request), **_watch_options(request, context)
        )
        return watch

    def _resume_watch(
        self, request: pb.WatchRequest, cursor: str, context: Context, **keys: Any
    ) -> AsyncWatch[bytes]:
        return self._caller_client().watch(
            cursor=cursor, **keys, **_watch_options(request, context)
        )

    async def _serve_one_watch(self, request: pb.WatchRequest, stream: _Stream) -> None:
        """Serves `stream` from a new watch, and returns when the stream needs another one."""
        context = stream.context
        watch = (
            self._resume_watch(request, stream.cursor, context)
            if stream.cursor
            else self._open_watch(request, context)
        )
        self._open[watch] = None
        try:
            with stream.read_ahead.limiting(watch):
                async with self._outages.guarding(self._caller_client(), watch, context), watch:
                    unread_bytes = await self._forward(watch, stream)
        finally:
            del self._open[watch]
        if unread_bytes is not None:
            with self._unread.stalled(stream.caller, unread_bytes):
                await context.write(stream.message([]))  # blocks until read

    async def _forward(self, watch: AsyncWatch[bytes], stream: _Stream) -> int | None:
        """Sends the changes of `watch` to the caller.

        Returns None when the watch is closed. If the caller stops reading, returns the size in
        bytes of the message that it has not read.
        """
        read_ahead, inbox = stream.read_ahead, run_of(watch).inbox
        changes: list[Change[bytes]] = []
        while not watch.is_closed:
            cursor, size = watch.cursor, sum(map(_size, changes))
            stream.is_snapshot_complete = not watch.is_in_snapshot
            read_ahead.on_taken(changes, size)
            if size <= SMALL_BYTES:
                is_read = await _send_changes(changes, cursor, stream)
            else:
                async with self._unread.sending(stream.caller, size):
                    if not changes:
                        break  # the changes were dropped while they waited
                    is_read = await _send_changes(changes, cursor, stream)
            if not is_read:
                return size
            changes = _take_changes(watch)
            if not changes:
                read_ahead.on_idle()
                with suppress(TimeoutError):
                    async with asyncio.timeout(PROGRESS_S):
                        await inbox.wait(or_scan_end=not stream.is_snapshot_complete)
                changes = _take_changes(watch)
        return None


def _take_changes(watch: AsyncWatch[bytes]) -> list[Change[bytes]]:
    """Returns the changes that are ready, as far as they fit into one message."""
    changes: list[Change[bytes]] = []
    size = 0
    while len(changes) < CHANGES_MAX and size < _FULL_BYTES:
        if (change := watch._next(is_first=not changes)) is None:
            break
        changes.append(change)
        size += _size(change)
    return changes


async def _send_changes(changes: list[Change[bytes]], cursor: str, stream: _Stream) -> bool:
    """Sends `changes` and `cursor` as one message, and returns whether the caller accepted it
    within `SEND_TIMEOUT_S`."""
    stream.read_ahead.on_sending()
    stream.cursor = cursor
    try:
        async with asyncio.timeout(SEND_TIMEOUT_S):
            await stream.context.write(stream.message(changes))
    except TimeoutError:
        return False
    if changes:
        stream.read_ahead.on_sent()
    return True


def _size(change: Change[bytes]) -> int:
    previous = b"" if change.previous is None else change.previous.value
    return len(change.key) + len(change.value or b"") + len(previous)


def _key_selection(request: pb.WatchRequest) -> dict[str, bytes]:
    """Returns the client library's arguments that select the watched keys."""
    wanted = {
        "key": request.key,
        "prefix": request.prefix,
        "start": request.start,
        "end": request.end,
    }
    return {name: value for name, value in wanted.items() if value}


def _watch_options(request: pb.WatchRequest, context: Context) -> dict[str, Any]:
    return {
        "previous": request.previous,
        "keys_only": request.keys_only,
        "timeout_s": time_left_s(context),
    }


def _change_message(change: Change[bytes]) -> pb.KeyChange:
    previous = change.previous
    return pb.KeyChange(
        kind=_KINDS[change.kind],
        key=change.key,
        value=change.value or b"",
        revision=change.revision,
        partition_id=change.partition,
        previous=None if previous is None else record_message(change.key, previous),
        transaction_id=change.transaction or "",
        transaction_writes=change.transaction_writes,
        is_snapshot=change.is_snapshot,
    )
