"""Recognizes the *echo* of a write: the change that a watch reports for the user's own commit.

The gateway announces such a write itself, and must not announce its echo as well, because a client
with NOLOOP would drop what it has just cached.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager
from typing import Final

from kvstore import Change, ChangeKind
from kvstore.gateways.redis.core.observers import WriteMarks

_RESPONSE_WAIT_S: Final = 0.1
"""How long a change waits for the response to a commit of its key, whose echo it may be."""
_ECHOES_MAX: Final = 4096


class Echoes:
    """The commits that are in flight, and those whose echoes are still due."""

    def __init__(self) -> None:
        self._commits: dict[asyncio.Future[None], Collection[bytes]] = {}
        """The stored keys of each commit in flight, by a future that its response resolves."""
        self._due: OrderedDict[tuple[bytes, int | str | None], None] = OrderedDict()
        """Each stored key with the revision or the transaction of its write, oldest first."""

    @contextmanager
    def committing(self, keys: Collection[bytes]) -> Iterator[None]:
        """Records that a commit of the stored `keys` is in flight during the block."""
        response = asyncio.get_running_loop().create_future()
        self._commits[response] = keys
        try:
            yield
        finally:
            del self._commits[response]
            response.set_result(None)

    def expect(self, keys: Iterable[bytes], marks: WriteMarks) -> None:
        """Records that a watch will report the committed write of the stored `keys`."""
        for key in keys:
            mark = marks if isinstance(marks, str) else marks.get(key, 0)
            self._due[key, mark] = None
            if len(self._due) > _ECHOES_MAX:
                self._due.popitem(last=False)

    def forget(self) -> None:
        """Expects no more echoes of the commits so far."""
        self._due.clear()

    async def keys_changed_by_others(self, changes: list[Change[bytes]]) -> list[bytes]:
        """Returns the distinct keys of those `changes` that are no echoes."""
        keys = {change.key for change in changes}
        responses = [each for each, its in self._commits.items() if not keys.isdisjoint(its)]
        if responses:
            await asyncio.wait(responses, timeout=_RESPONSE_WAIT_S)
        return list({change.key: None for change in changes if not self._take_echo(change)})

    def _take_echo(self, change: Change[bytes]) -> bool:
        if change.kind is ChangeKind.EXPIRY:
            return False
        for mark in (change.revision, change.transaction):
            if (change.key, mark) in self._due:
                del self._due[change.key, mark]
                return True
        return False
