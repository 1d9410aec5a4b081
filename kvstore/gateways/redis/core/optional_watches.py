"""Starts the watches that a command would like, but that a cluster without history lacks."""

from __future__ import annotations

import asyncio
from typing import Any, Final

from kvstore import AsyncClient, AsyncWatch, Unavailable, WatchesDisabled
from kvstore.gateways.redis.core.optional_writes import OptionalWrites

_RECHECK_S: Final = 30.0
_PROBE_S: Final = 0.2


class OptionalWatches:
    """Remembers that the cluster keeps no history, since finding that out can take a timeout."""

    def __init__(self, client: AsyncClient, writes: OptionalWrites) -> None:
        self._client = client
        self._writes = writes
        self._recheck_at_s = 0.0
        """0 unless the cluster has said that it keeps no history."""
        self._timeout_s: float | None = _PROBE_S
        """Short while the cluster may lack a history, so that no command times out for that."""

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
