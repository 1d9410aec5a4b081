"""One partition's part of a scan: the page in use and the one that is fetched ahead."""

from __future__ import annotations

from asyncio import Future
from collections.abc import Iterator
from dataclasses import dataclass, replace
from itertools import repeat
from typing import Final

from kvstore.client.consistency import Receipt
from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.dispatch.read_sections import Bound, ScanSection
from kvstore.client.dispatch.sections import Section
from kvstore.client.scan.ranges import Range
from kvstore.cluster.ids import PartitionId
from kvstore.codec.scan import Page, Scan, ViewAction, encode_scan
from kvstore.errors import ResourceExhausted, ScanExpired, Unavailable

PAUSE_S_MIN: Final = 0.05
"""Of a reader for whom a page is asked for again; else there would hardly be time for it."""
LAST_WORD_S: Final = 1.0
"""For so long a node is told to let go of a view; then it does so by itself."""

Row = tuple[bytes, bytes]
"""A key, and what is stored under it; empty when only keys were asked for."""


@dataclass(frozen=True, slots=True)
class Asking:
    """How the pages of a scan are asked for."""

    timeout_s: float
    """For each page."""
    kind: type[Section]
    bound: Bound
    """The bound of the kind."""
    receipts: list[Receipt] | None
    """Takes one of each page."""


class Part:
    """See the module. A consistent scan reads from a *view*, which the partition's leader keeps."""

    def __init__(
        self,
        dispatcher: Dispatcher,
        partition: int,
        asking: Asking,
        rest: Range,
        question: Scan,
        revision: int | None,
    ) -> None:
        """`question` is asked again and again, for what is left of `rest`. `revision` is of a view
        that is open already."""
        self._dispatcher = dispatcher
        self._partition = PartitionId(partition)
        self._asking = asking
        self._rest = rest
        self._question = question
        self.revision = revision
        """None until the first page has come."""
        self.has_view = question.view != 0
        """It was asked for, and has more than what has come."""
        self.rows: Iterator[Row] = iter(())
        """Those that are left of the page in use."""
        self._asked_s = self._since_s = 0.0
        self._next: Future[Page] | None = self._fetch()

    async def load(self) -> Row | None:
        """Goes to the next page, and gives its first row; None: there are no more."""
        while self._next is not None:
            self.rows = iter(())  # the next page takes the place of this one, not one beside it
            page = await self._waited_for(self._next)
            self._next = None
            if self._question.view:
                self._check(page)
            self.rows = zip(page.keys, page.records or repeat(b""), strict=False)
            if page.more and page.keys:
                self._rest = self._rest.beyond(page.keys[-1])
                self._next = self._fetch()
            if page.keys:
                return next(self.rows)
        return None

    async def _waited_for(self, page: Future[Page]) -> Page:
        """`page`, or another try: its time may have run out while nobody waited for it."""
        since_s = self._dispatcher.loop.time()
        try:
            return await page
        except (Unavailable, ResourceExhausted):
            if since_s - self._since_s < PAUSE_S_MIN:
                raise
            self._next = self._fetch(since_s)
            return await self._next

    def _check(self, page: Page) -> None:
        """Raises ScanExpired where a page is of another moment than those before it."""
        if self.revision is None:
            self.revision = page.revision
        elif page.revision != self.revision:
            raise ScanExpired(
                f"the partition was at revision {self.revision} when the scan began, and the next "
                f"page is of revision {page.revision}: begin the scan anew"
            )
        self.has_view = page.more

    def _fetch(self, since_s: float | None = None) -> Future[Page]:
        """For somebody who waits since then; None: who may come from now on."""
        self._asked_s = self._dispatcher.loop.time()
        self._since_s = self._asked_s if since_s is None else since_s
        action = ViewAction.NONE
        if self._question.view:
            action = ViewAction.OPEN if self.revision is None else ViewAction.READ
        start, end, asking = self._rest.start, self._rest.end, self._asking
        question = replace(self._question, start=start, end=end, view_action=action)
        return self._dispatcher.ask(
            asking.kind,
            self._partition,
            encode_scan(question),
            self._since_s + asking.timeout_s,
            asking.bound,
            asking.receipts,
        )

    def keep_view(self, idle_s: float) -> None:
        """Keeps the view alive if nothing was asked of it for so long."""
        now_s = self._dispatcher.loop.time()
        if self.has_view and now_s - self._asked_s >= idle_s:
            self._asked_s = now_s
            say(self._dispatcher, self._partition, self._question.view, ViewAction.KEEP)

    def close(self) -> None:
        """Lets go of the page that is fetched ahead."""
        if self._next is not None:
            _let_go(self._next)


def say(dispatcher: Dispatcher, partition: int, view: int, action: ViewAction) -> Future[Page]:
    """Says something of a view, without need of an answer. Where it does not arrive, the node lets
    go of the view by itself, and a scan that goes on learns of it."""
    body = encode_scan(Scan(b"", None, 0, 0, view_action=action, view=view))
    deadline_s = dispatcher.loop.time() + LAST_WORD_S
    asked: Future[Page] = dispatcher.ask(ScanSection, PartitionId(partition), body, deadline_s)
    asked.add_done_callback(_let_go)
    return asked


def _let_go(future: Future[Page]) -> None:
    """Nobody waits for `future` any more."""
    if not future.cancel() and not future.cancelled():
        future.exception()  # looked at, so that nobody reports it as overlooked
