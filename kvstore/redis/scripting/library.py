"""Stores the source of scripts in the cluster, so that EVALSHA finds them on every gateway.

Scripts are read and stored outside their own transaction. A SHA-1 always identifies the same
source, so a cached script is never wrong, and storing it twice is harmless. For a user whose role
does not cover the stored scripts, the gateway's cache is the only copy.
"""

from __future__ import annotations

import time
from contextlib import suppress
from typing import Final

from kvstore import ConditionFailed, PermissionDenied, ReadOnly
from kvstore.redis.core.store import UserStore
from kvstore.redis.scripting.limits import CACHED_BYTES_MAX
from kvstore.redis.scripting.script import LuaScript, sha1_of

RECHECK_S: Final = 1.0
"""How long a gateway may take to notice a SCRIPT FLUSH on another gateway."""
EVAL_TTL_S: Final = 86_400
"""The TTL of a script stored by EVAL, so that generated scripts do not fill the cluster."""
_SHA1_DIGITS: Final = 40
_ENTRY_BYTES: Final = 400


class ScriptLibrary:
    """Stores valid Lua scripts by their SHA-1."""

    def __init__(self) -> None:
        self._cache: dict[bytes, tuple[LuaScript, float]] = {}
        """Cached scripts, oldest first, each with the time when it was last seen in the cluster."""
        self._cached_bytes = 0

    async def find(self, store: UserStore, sha1: bytes) -> LuaScript | None:
        """Returns the script, or None if it was never loaded or has been flushed."""
        sha1 = sha1.lower()
        script, checked_s = self._cache.get(sha1, (None, 0.0))
        if len(sha1) != _SHA1_DIGITS or (script and time.monotonic() < checked_s + RECHECK_S):
            return script
        try:
            source = await store.client.get(store.layout.script(sha1))
        except PermissionDenied:
            source = script.source if script else None
        if source is None or sha1_of(source) != sha1:
            self._evict(sha1)
            return None
        script = LuaScript.parse(source)
        self._add_to_cache(script)
        return script

    async def load(self, store: UserStore, script: LuaScript) -> None:
        """Stores `script` in the cluster and the cache until SCRIPT FLUSH, as SCRIPT LOAD does."""
        with suppress(PermissionDenied, ReadOnly):
            await store.client.put(store.layout.script(script.sha1), script.source)
        self._add_to_cache(script)

    async def add_evaluated(self, store: UserStore, script: LuaScript) -> None:
        """Keeps the script of an EVAL for `EVAL_TTL_S`, unless it is known already."""
        if await self.find(store, script.sha1) is None:
            key = store.layout.script(script.sha1)
            with suppress(PermissionDenied, ReadOnly, ConditionFailed):
                await store.client.put(key, script.source, ttl=EVAL_TTL_S, if_absent=True)
            self._add_to_cache(script)

    async def flush(self, store: UserStore) -> None:
        """Removes all scripts."""
        await store.client.delete_range(prefix=store.layout.script(b""))
        self._cache.clear()
        self._cached_bytes = 0

    def _add_to_cache(self, script: LuaScript) -> None:
        self._evict(script.sha1)
        self._cache[script.sha1] = script, time.monotonic()
        self._cached_bytes += _ENTRY_BYTES + len(script.source)
        while self._cached_bytes > CACHED_BYTES_MAX:
            self._evict(next(iter(self._cache)))

    def _evict(self, sha1: bytes) -> None:
        if entry := self._cache.pop(sha1, None):
            self._cached_bytes -= _ENTRY_BYTES + len(entry[0].source)
