"""Starts the watches that a command would like, but that a cluster without history lacks."""

from __future__ import annotations

import asyncio
from typing import Any, Final

from kvstore import AsyncClient, AsyncWatch, Unavailable
from kvstore.client import gateway_hooks

_RECHECK_S: Final = 30.0
_RECHECK_TIMEOUT_S: Final = 0.2


class OptionalWatches:
    """Remembers that the cluster keeps no history, since finding that out takes a whole timeout."""

    def __init__(self, client: AsyncClient) -> None:
        self._client = client
        self._recheck_at_s: float | None = None
        """None while the cluster is thought to keep a history."""

    async def start(self, **options: Any) -> AsyncWatch[bytes] | None:
        """Returns a running watch, which the caller must close, or None without a history.

        `options` are those of the client's `watch`.
        """
        now_s = asyncio.get_running_loop().time
        if self._recheck_at_s is not None:
            if now_s() < self._recheck_at_s:
                return None
            self._recheck_at_s, options["timeout_s"] = now_s() + _RECHECK_S, _RECHECK_TIMEOUT_S
        try:
            watch = await self._client.watch(**options).__aenter__()
        except Unavailable as problem:
            if self._recheck_at_s is None and not gateway_hooks.are_watches_disabled(problem):
                raise
            self._recheck_at_s = now_s() + _RECHECK_S
            return None
        self._recheck_at_s = None
        return watch
