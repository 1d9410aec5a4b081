"""Keeps a write whose client has left from taking effect after later commands.

A command waits for its outcome for as long as its client does. If the client leaves first, the
write is given up, but may still be on its way into a log. That client usually connects again and
goes on, perhaps by deleting the key. As on one Redis, the old write must take effect before that,
or never.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

from kvstore import (
    AsyncClient,
    ClientClosed,
    OutcomeUnknown,
    PermissionDenied,
    ReadOnly,
    ResourceExhausted,
    Unauthenticated,
    Unavailable,
)
from kvstore.client import gateway_hooks


class WritesInDoubt:
    """The writes of all users of a gateway that were given up, and may still be applied."""

    def __init__(self) -> None:
        self.by_partition: dict[tuple[AsyncClient, int], dict[int, bytes]] = {}
        """For a client and a partition, a key in each partition that may decide a write there."""

    def add(self, client: AsyncClient, keys: Iterable[bytes]) -> None:
        """Records that `client` has given up a transaction on `keys`. Give written keys last."""
        deciders = {gateway_hooks.partition_of(client, key): key for key in keys}
        for partition in deciders:
            earlier = self.by_partition.get((client, partition), {})
            self.by_partition[client, partition] = earlier | deciders

    async def settle(self, keys: Iterable[bytes] | None) -> None:
        """Returns once each given-up write in the partitions of `keys` has been applied, or never
        will be. None stands for all keys. Raises Unavailable or ResourceExhausted."""
        if not self.by_partition:
            return
        any_client, _ = next(iter(self.by_partition))
        wanted = {gateway_hooks.partition_of(any_client, key) for key in keys or ()}
        for place, deciders in list(self.by_partition.items()):
            is_wanted = keys is None or place[1] in wanted
            is_settled = is_wanted and await _settle(place[0], deciders.values())
            if is_settled and self.by_partition.get(place) is deciders:  # or else a new one came
                del self.by_partition[place]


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
    except ResourceExhausted as problem:
        if not gateway_hooks.is_disk_full(problem):
            raise
        return False
    return True
