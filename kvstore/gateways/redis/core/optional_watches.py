"""Starts the watches that a command would like, but that a cluster without history lacks."""

import asyncio
from collections.abc import Mapping
from contextlib import aclosing
from itertools import batched
from typing import Any, Final

from kvstore import AsyncClient, AsyncWatch, Unavailable, WatchesDisabled
from kvstore.gateways.redis.core.optional_writes import OptionalWrites

_STARTS_MAX: Final = 16
_RECHECK_S: Final = 30.0
_PROBE_S: Final = 0.2
_KEPT_S: Final = 0.25
"""For this long after a watch, its partition is taken to keep a history without being asked."""


class OptionalWatches:
    """Remembers that the cluster keeps no history, since finding that out can take a timeout."""

    def __init__(self, client: AsyncClient, writes: OptionalWrites) -> None:
        self._client = client
        self._writes = writes
        self._recheck_at_s = 0.0
        """0 unless the cluster has said that it keeps no history."""
        self._timeout_s: float | None = _PROBE_S
        """Short while the cluster may lack a history, so that no command times out for that."""
        self._kept: dict[int, tuple[float, int]] = {}
        """By partition, until when a history is certain, and a revision that is in that history."""

    async def keep_history(self, samples: Mapping[int, bytes]) -> dict[int, int] | None:
        """Makes partitions keep a history, and returns a recent revision from which each does.
        Returns None without a history. `samples` has a readable key of each partition."""
        now_s = asyncio.get_running_loop().time()
        due = [each for each in samples.items() if self._kept.get(each[0], (0, 0))[0] <= now_s]
        for some in batched(due, _STARTS_MAX, strict=False):
            if not all(await asyncio.gather(*(self._ask_for_history(*each) for each in some))):
                return None
        return {each: self._kept[each][1] for each in samples}

    async def _ask_for_history(self, partition: int, key: bytes) -> bool:
        until_s = asyncio.get_running_loop().time() + _KEPT_S
        if (watch := await self.start(start=key, end=key + b"\0", keys_only=True)) is None:
            return False
        async with aclosing(watch):
            (revision,) = watch.progress.values()
        self._kept[partition] = until_s, revision
        return True

    async def start(self, **options: Any) -> AsyncWatch[bytes] | None:
        """Returns a running watch, which the caller must close, or None without a history.

        `options` are those of the client's `watch`.
        """
        now_s, timeout_s = asyncio.get_running_loop().time, self._timeout_s
        if self._recheck_at_s:
            if now_s() < self._recheck_at_s:
                return None
            self._recheck_at_s = now_s() + _RECHECK_S
        try:
            watch = await self._client.watch(timeout_s=timeout_s, **options).__aenter__()
        except Unavailable as problem:
            if self._recheck_at_s or isinstance(problem, WatchesDisabled):
                self._recheck_at_s, self._timeout_s = now_s() + _RECHECK_S, _PROBE_S
                return None
            if timeout_s is None:
                await self._writes.require_space(options.get("prefix") or options["start"])
                raise
            self._timeout_s = None  # the cluster is only slow
            return await self.start(**options)
        self._recheck_at_s, self._timeout_s = 0.0, None
        return watch
