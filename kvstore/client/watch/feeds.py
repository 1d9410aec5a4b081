"""The state shared by a client's watches: change feeds, and lookups of current revisions."""

import asyncio
from asyncio import Future
from collections.abc import Iterable
from typing import Any, Final

from kvstore.client.consistency import Receipt
from kvstore.client.dispatch.core import ClientCore
from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.dispatch.read_sections import EMPTY_SCAN, IndexScans
from kvstore.client.watch.feed import Feed
from kvstore.cluster.ids import PartitionId
from kvstore.errors import ClientClosed

INITIAL_SCANS_MAX: Final = 4
"""The limit on concurrent initial scans. Each keeps a snapshot of every partition open."""
_DEADLINE_TOLERANCE_S: Final = 0.05
"""Deadlines that differ by less than this count as equal."""


class ClientFeeds:
    """A client's shared change streams (feeds), created on demand. `feeds_of` returns them."""

    def __init__(self, dispatcher: Dispatcher, core: ClientCore) -> None:
        self._core = core
        self._dispatcher = dispatcher
        self._feeds: dict[tuple[bool, bool], Feed] = {}
        self._requests: dict[int, tuple[float, Future[Any], list[Receipt]]] = {}
        """The requests made in this turn of the event loop, by partition, with their deadlines."""
        self._is_closed = False
        self.initial_scan_slots = asyncio.Semaphore(INITIAL_SCANS_MAX)

    def feed(self, *, keys_only: bool = False, previous: bool = False) -> Feed:
        """Returns the shared change stream with these options, creating it on first use.

        `keys_only` omits values, and `previous` adds the replaced records.
        """
        if self._is_closed:
            raise ClientClosed("the client is closed; nothing can be watched")
        kind = (keys_only, previous)
        if kind not in self._feeds:
            self._feeds[kind] = Feed(
                self._dispatcher, self._core, keys_only=keys_only, previous=previous
            )
        return self._feeds[kind]

    async def current_revisions(
        self, partitions: Iterable[int], deadline_s: float
    ) -> dict[int, int]:
        """Returns the current revisions of `partitions`, which cover all acknowledged writes.

        Callers in the same turn of the event loop share the requests.
        """
        requests = {
            partition: self._request_revision(partition, deadline_s) for partition in partitions
        }
        await asyncio.wait([future for future, _ in requests.values()])
        found: dict[int, int] = {}
        for partition, (future, receipts) in requests.items():
            future.result()
            found[partition] = receipts[0].revision
        return found

    def _request_revision(
        self, partition: int, deadline_s: float
    ) -> tuple[Future[Any], list[Receipt]]:
        if not self._requests:
            self._dispatcher.loop.call_soon(self._requests.clear)
        latest_s, future, receipts = self._requests.get(partition, (0.0, None, []))
        if future is None or latest_s < deadline_s - _DEADLINE_TOLERANCE_S:
            receipts = []
            future = self._dispatcher.query(
                IndexScans, PartitionId(partition), EMPTY_SCAN, deadline_s, receipts=receipts
            )
            future.add_done_callback(_ignore_result)
            self._requests[partition] = (deadline_s, future, receipts)
        return future, receipts

    async def close(self) -> None:
        """Ends all subscriptions with ClientClosed, and waits for their tasks."""
        self._is_closed = True
        problem = ClientClosed("the client was closed")
        tasks = [task for feed in self._feeds.values() for task in feed.close(problem)]
        if tasks:
            await asyncio.wait(tasks)


def _ignore_result(future: Future[Any]) -> None:
    """Retrieves the exception, so that asyncio does not log it if all callers have gone."""
    if not future.cancelled():
        future.exception()


def feeds_of(core: ClientCore, dispatcher: Dispatcher) -> ClientFeeds:
    """Returns the shared change streams (feeds) of a client, creating them on first use."""
    return core.shared(ClientFeeds, dispatcher, core)
