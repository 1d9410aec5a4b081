"""Keeps a write whose client has left from taking effect after later commands.

A command waits for its outcome for as long as its client does. If the client leaves first, the
write is given up, but may still be on its way into a log. That client usually connects again and
goes on, perhaps by deleting the key. As on one Redis, the old write must take effect before that,
or never.
"""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from typing import Final, NamedTuple

from kvstore import (
    AsyncClient,
    ClientClosed,
    DiskFull,
    KVStoreError,
    OutcomeUnknown,
    PermissionDenied,
    ReadOnly,
    Unauthenticated,
    Unavailable,
)
from kvstore.client import gateway_hooks

_KEYS_MAX: Final = 1024
"""With more keys in doubt in one partition, all keys of that partition count as in doubt."""
_Place = tuple[AsyncClient, int]
"""A client and a partition."""


class _Doubt(NamedTuple):
    """The given-up writes of one place."""

    deciders: dict[int, bytes]
    """A key in each partition that may decide one of the writes."""
    hashes: frozenset[int] | None
    """The hashes of their keys in this partition, or None if there are too many."""

    def concerns(self, keys: Iterable[bytes]) -> bool:
        """Returns whether the writes may use any of `keys`, which must be in their partition."""
        return self.hashes is None or not self.hashes.isdisjoint(map(hash, keys))


class WritesInDoubt:
    """The writes of all users of a gateway that were given up, and may still be applied."""

    def __init__(self) -> None:
        self.by_partition: dict[_Place, _Doubt] = {}
        self._tasks: dict[_Place, asyncio.Task[None]] = {}
        """Each ends a doubt in the background, or fails within the client's timeout."""

    def add(self, client: AsyncClient, keys: Iterable[bytes]) -> None:
        """Records that `client` has given up a transaction on `keys`. Give written keys last."""
        groups = _by_partition(client, keys)
        deciders = {partition: group[-1] for partition, group in groups.items()}
        for partition, group in groups.items():
            earlier, hashes = self.by_partition.get((client, partition), _Doubt({}, frozenset()))
            if hashes is not None:
                hashes = hashes.union(map(hash, group))
                hashes = hashes if len(hashes) <= _KEYS_MAX else None
            self.by_partition[client, partition] = _Doubt(earlier | deciders, hashes)

    async def settle(self, keys: Iterable[bytes] | None) -> None:
        """Returns once each given-up write on any of `keys` has been applied, or never will be.
        None stands for all keys. Raises Unavailable or ResourceExhausted."""
        if not self.by_partition:
            return
        any_client, _ = next(iter(self.by_partition))
        wanted = _by_partition(any_client, keys or ())
        for place, doubt in list(self.by_partition.items()):
            group = wanted.get(place[1])
            if keys is None or (group and doubt.concerns(group)):
                await self._end(place, doubt)
            elif group and place not in self._tasks:
                # Other keys must not wait, because a partition that decides may be down for long.
                self._tasks[place] = asyncio.create_task(self._try_to_end(place, doubt))

    async def _try_to_end(self, place: _Place, doubt: _Doubt) -> None:
        try:
            with suppress(KVStoreError):
                await self._end(place, doubt)
        finally:
            del self._tasks[place]

    async def _end(self, place: _Place, doubt: _Doubt) -> None:
        is_settled = await _settle(place[0], doubt.deciders.values())
        if is_settled and self.by_partition.get(place) is doubt:  # or else a new one came
            del self.by_partition[place]


def _by_partition(client: AsyncClient, keys: Iterable[bytes]) -> dict[int, list[bytes]]:
    groups: dict[int, list[bytes]] = {}
    for key in keys:
        groups.setdefault(gateway_hooks.partition_of(client, key), []).append(key)
    return groups


async def _settle(client: AsyncClient, keys: Iterable[bytes]) -> bool:
    """Ends the doubts of `client` in the partitions of `keys`. Returns False if a full disk
    prevents that, because reads must go on."""
    try:
        for key in keys:
            # A refusal of a read-only key is in the log too. After the others, nothing can be done.
            with suppress(ReadOnly, PermissionDenied, Unauthenticated, ClientClosed):
                await gateway_hooks.end_given_up_writes(client, key)
    except OutcomeUnknown as problem:
        raise Unavailable(f"an earlier write is still in doubt: {problem}") from None
    except DiskFull:
        return False
    return True
