"""Tells EXEC whether a key that was absent at WATCH has existed since.

An absent key has no revision, so only the history of its partition shows that it was created and
deleted again, as a lock is.
"""

import asyncio
from collections.abc import Iterable, Sequence
from itertools import batched
from typing import Final

from kvstore import HistoryGone, Receipt, WatchesDisabled
from kvstore.client import gateway_hooks
from kvstore.gateways.redis.core.store import UserStore

_LOOKUPS_MAX: Final = 16
"""The most lookups in the history at a time."""


class AbsentKeys:
    """The absent keys of one connection's WATCH commands, with their positions in the history."""

    def __init__(self, store: UserStore) -> None:
        self._store = store
        self._lookups: list[tuple[Sequence[bytes], dict[int, int]]] = []

    async def add(self, keys: Iterable[bytes], receipts: Iterable[Receipt]) -> None:
        """Remembers that the read with these `receipts` has found `keys` absent. Does nothing if
        the cluster keeps no history."""
        client, watches = self._store.client, self._store.optional_watches
        read_at = {each.partition: each.revision for each in receipts}
        for some in batched(keys, gateway_hooks.LOOKUP_KEYS_MAX, strict=False):
            samples = {gateway_hooks.partition_of(client, key): key for key in some}
            if (starts := await watches.keep_history(samples)) is not None:
                self._lookups.append((some, {x: max(starts[x], read_at[x]) for x in samples}))

    async def have_existed(self) -> bool:
        """Returns whether any of the keys has existed, or the history no longer tells."""
        client = self._store.client
        for some in batched(self._lookups, _LOOKUPS_MAX, strict=False):
            try:
                lookups = (gateway_hooks.have_changed(client, *each) for each in some)
                if any(await asyncio.gather(*lookups)):
                    return True
            except HistoryGone, WatchesDisabled:
                return True
        return False
