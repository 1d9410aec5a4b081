"""Serves the gateway's `Watch` RPC, which streams changes to plain gRPC clients from any node.

If a caller stops reading, the node closes the underlying watch, and keeps only the unread
message and its cursor. When the caller reads again, the node opens a new watch at that cursor.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Final

from kvstore.client import AsyncClient
from kvstore.client.watch.change import Change, ChangeKind
from kvstore.client.watch.watch import AsyncWatch
from kvstore.codec.limits import MESSAGE_BYTES_MAX
from kvstore.errors import Unavailable
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.service.kv.gateway_messages import record_message
from kvstore.service.kv.per_turn_limiter import PerTurnLimiter
from kvstore.service.kv.quotas import SMALL_BYTES, quota_owner
from kvstore.service.kv.watch_quotas import UnreadMessages, WatchLimiter
from kvstore.service.rpc.handlers import Context, time_left_s

WATCHES_MAX: Final = 16_384
"""The most open watches. No user may hold more slots than remain free for others."""
STARTS_PER_TURN: Final = 32
CHANGES_MAX: Final = 1024
"""The most changes in one message. The watch's read-ahead bounds their size."""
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


class WatchCalls:
    """Serves the streaming `Watch` RPC for generic gRPC clients, by running the watch in a kvstore
    client that follows the partitions' leaders."""

    def __init__(
        self, caller_client: Callable[[], AsyncClient], unread_bytes: int = MESSAGE_BYTES_MAX
    ) -> None:
        """`caller_client` returns the client that acts for the current caller. `unread_bytes`
        limits the total size of the large messages that callers have not read yet."""
        self._unread = UnreadMessages(unread_bytes)
        self._caller_client = caller_client
        self._calls = WatchLimiter(WATCHES_MAX, "watches are open")
        self._per_turn_limiter = PerTurnLimiter(STARTS_PER_TURN)
        self._open: dict[AsyncWatch[bytes], None] = {}
        self._is_stopping = False

    async def watch(self, request: pb.WatchRequest, context: Context) -> None:
        """Streams changes until the caller cancels."""
        with self._calls.waiting(request, context):
            await self._per_turn_limiter.enter()
            if self._is_stopping:
                raise Unavailable(_STOPPING)
            cursor, size = await self._stream(self._open_watch(request, context), context)
            while True:
                with self._unread.stalled(quota_owner(context), size):
                    await context.write(pb.WatchResponse(cursor=cursor))  # blocks until it is read
                cursor, size = await self._stream(
                    self._resume_watch(request, cursor, context), context
                )

    async def stop(self) -> None:
        """Ends all watches at shutdown, so that their callers resume at other nodes."""
        self._is_stopping = True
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

    async def _stream(self, watch: AsyncWatch[bytes], context: Context) -> tuple[str, int]:
        """Sends the changes of `watch` to the caller, until the caller falls behind.

        Returns the cursor and the size in bytes of the message that the caller has not read.
        """
        self._open[watch] = None
        try:
            async with watch:
                changes: list[Change[bytes]] = []
                while not watch.is_closed:
                    cursor, size = watch.cursor, sum(map(_size, changes))
                    if size <= SMALL_BYTES:
                        is_read = await _send_changes(changes, cursor, context)
                    else:
                        async with self._unread.sending(quota_owner(context), size):
                            is_read = await _send_changes(changes, cursor, context)
                    if not is_read:
                        return cursor, size
                    changes.clear()  # do not keep large values while the stream is idle
                    changes = await watch.take(CHANGES_MAX, wait_s=PROGRESS_S)
        finally:
            del self._open[watch]
        raise Unavailable(_STOPPING)


async def _send_changes(changes: list[Change[bytes]], cursor: str, context: Context) -> bool:
    """Sends `changes` and `cursor` as one message, and returns whether the caller accepted it
    within `SEND_TIMEOUT_S`."""
    try:
        async with asyncio.timeout(SEND_TIMEOUT_S):
            await context.write(
                pb.WatchResponse(changes=map(_change_message, changes), cursor=cursor)
            )
    except TimeoutError:
        return False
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
