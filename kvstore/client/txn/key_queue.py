"""Transactions of one client that want the same keys try one after the other.

The first try of a transaction asks nobody. If others were faster, it stands in line for its keys,
and so do later transactions that begin with one of these. Else many callers would hold each other
up, and some would never be the fastest.

It is a courtesy, and nothing depends on it. Transactions of other programs do not stand in line. If
a line does not move for TIMEOUT_S, nobody waits in it any longer: the first may wait for a
transaction that runs inside of it, and that for its turn.
"""

from __future__ import annotations

import asyncio
from asyncio import Future
from collections import deque
from collections.abc import Iterable
from typing import Final

TIMEOUT_S: Final = 1.0

Lines = dict[bytes, deque["Turn"]]
"""By key, those that want it. It is the turn of the first."""


class Turn:
    """The place of one transaction in the lines for its keys."""

    __slots__ = ("_keys", "_lines", "_moved")

    def __init__(self, lines: Lines) -> None:
        self._lines = lines
        self._keys: dict[bytes, None] = {}
        """Those in whose lines it stands: in an order, so that a simulation can be repeated."""
        self._moved: Future[None] | None = None
        """Done when it has become the first in a line; None: it does not wait."""

    def __bool__(self) -> bool:
        """Whether it has the turn."""
        return bool(self._keys)

    def is_wanted(self, keys: Iterable[bytes]) -> bool:
        """Whether others stand in line for one of `keys`."""
        return any(key in self._lines for key in keys)

    async def take(self, keys: Iterable[bytes], deadline_s: float) -> None:
        """Waits until it is its turn for all of `keys`, while these lines move."""
        wanted = dict.fromkeys(keys)
        if wanted.keys() <= self._keys.keys():
            return
        self.end()
        self._keys = wanted
        for key in wanted:  # all at once, so that no two wait for each other
            self._lines.setdefault(key, deque()).append(self)
        has_turn = False
        loop = asyncio.get_running_loop()
        try:
            while (ahead := self._ahead()) is not None:
                self._moved = loop.create_future()
                timeout_s = min(TIMEOUT_S, deadline_s - loop.time())
                await asyncio.wait((self._moved,), timeout=timeout_s)
                if not self._moved.done() and self._ahead() is ahead:
                    return
            has_turn = True
        finally:
            self._moved = None
            if not has_turn:
                self.end()

    def _ahead(self) -> Turn | None:
        """The first one of a line in which this one is not the first; None: it has the turn."""
        for key in self._keys:
            first = self._lines[key][0]
            if first is not self:
                return first
        return None

    def end_after(self, is_free: Future[None] | None) -> None:
        """Ends it as soon as the transaction holds no keys any more; None: it never held any."""
        if is_free is None or is_free.done():
            self.end()
        else:
            is_free.add_done_callback(lambda _: self.end())

    def end(self) -> None:
        """Lets the next ones try."""
        keys, self._keys = self._keys, {}
        for key in keys:
            line = self._lines[key]
            line.remove(self)
            if not line:
                del self._lines[key]
            elif (moved := line[0]._moved) is not None and not moved.done():
                moved.set_result(None)
