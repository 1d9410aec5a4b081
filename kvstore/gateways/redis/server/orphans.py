"""Lets new commands wait for the running writes of clients that have left.

A client that times out connects again, and goes on. One Redis would have run its old command by
then, so the new commands must not overtake that one.
"""

import asyncio
from collections.abc import Iterable, Sequence
from functools import partial
from typing import Any, Final

from kvstore.gateways.redis.core.command import CommandCall, CommandFlag

_ALL: Final = None
"""Stands for all keys, as FLUSHDB writes them."""


class Orphans:
    """The running commands whose clients have left, by the names of their keys."""

    def __init__(self) -> None:
        self.by_name: dict[bytes | None, asyncio.Future[Any]] = {}
        """For each name, a future that is done once all such commands on that name have ended."""

    def add(self, calls: Sequence[CommandCall], end: asyncio.Future[None]) -> None:
        """Makes later commands on the keys that `calls` may write wait for `end`."""
        names = _names(each for each in calls if CommandFlag.READONLY not in each.command.flags)
        ends = asyncio.gather(end, *{self.by_name[each] for each in names if each in self.by_name})
        self.by_name.update(dict.fromkeys(names, ends))
        ends.add_done_callback(partial(self._forget, names))

    async def wait(self, calls: Sequence[CommandCall]) -> None:
        """Waits for the commands that `calls` could overtake."""
        if names := _names(calls):
            names = set(self.by_name) if _ALL in names else names | {_ALL}
        if ends := {self.by_name[each] for each in names if each in self.by_name}:
            await asyncio.wait(ends)

    def _forget(self, names: Iterable[bytes | None], ends: asyncio.Future[Any]) -> None:
        for name in names:
            if self.by_name.get(name) is ends:
                del self.by_name[name]


def _names(calls: Iterable[CommandCall]) -> set[bytes | None]:
    return {name for call in calls for name in ([_ALL] if call.uses_all_keys else call.keys)}
