"""Stores the source of scripts in the cluster, so that EVALSHA finds them on every gateway.

Scripts are read and stored outside their own transaction. A SHA-1 always identifies the same
source, so a cached script is never wrong, and storing it twice is harmless. For a user whose role
does not cover the stored scripts, the gateway's cache is the only copy. Each user has separate
entries, so nobody can run a script that they have neither sent nor read.
"""

from __future__ import annotations

import time
from typing import Final, NamedTuple

from kvstore import PermissionDenied
from kvstore.redis.core.store import UserStore
from kvstore.redis.scripting.limits import CACHED_BYTES_MAX
from kvstore.redis.scripting.script import LuaScript, sha1_of

RECHECK_S: Final = 1.0
"""How long a gateway may take to notice a SCRIPT FLUSH on another gateway."""
EVAL_TTL_S: Final = 86_400
"""The TTL of a script stored by EVAL, so that generated scripts do not fill the cluster."""
_SHA1_DIGITS: Final = 40
_ENTRY_BYTES: Final = 400


class _CachedScript(NamedTuple):
    script: LuaScript
    checked_s: float
    """When the script was added, or last looked up in the cluster."""
    is_stored: bool
    """Whether the cluster is known to have had the script, so that its absence means a flush."""


class ScriptLibrary:
    """Stores valid Lua scripts by their SHA-1."""

    def __init__(self) -> None:
        self._cache: dict[tuple[int, bytes], _CachedScript] = {}
        """The cached scripts by the user's number and the SHA-1, oldest first."""
        self._cached_bytes = 0

    async def find(self, store: UserStore, sha1: bytes) -> LuaScript | None:
        """Returns the script, or None if it was never loaded or has been flushed."""
        sha1 = sha1.lower()
        if len(sha1) != _SHA1_DIGITS:
            return None
        cached = self._cache.get((store.number, sha1))
        if cached is not None and time.monotonic() < cached.checked_s + RECHECK_S:
            return cached.script
        try:
            source = await store.client.get(store.layout.script(sha1))
        except PermissionDenied:
            source, cached = None, cached and cached._replace(is_stored=False)
        if source is not None and sha1_of(source) == sha1:
            return self._add_to_cache(store, LuaScript.parse(source), is_stored=True)
        if cached is not None and not cached.is_stored:
            return self._add_to_cache(store, cached.script, is_stored=False)
        self._evict((store.number, sha1))
        return None

    async def load(self, store: UserStore, script: LuaScript) -> None:
        """Stores `script` in the cluster and the cache until SCRIPT FLUSH, as SCRIPT LOAD does."""
        key = store.layout.script(script.sha1)
        self._add_to_cache(
            store, script, is_stored=await store.optional_writes.put(key, script.source)
        )

    async def add_evaluated(self, store: UserStore, script: LuaScript) -> None:
        """Keeps the script of an EVAL for `EVAL_TTL_S`, unless it is known already."""
        if await self.find(store, script.sha1) is None:
            key = store.layout.script(script.sha1)
            is_stored = await store.optional_writes.put(
                key, script.source, EVAL_TTL_S, if_absent=True
            )
            self._add_to_cache(store, script, is_stored=is_stored)

    async def flush(self, store: UserStore) -> None:
        """Removes the stored scripts and the user's own, but none that only another user has."""
        await store.client.delete_range(prefix=store.layout.script(b""))
        for name, cached in list(self._cache.items()):
            if cached.is_stored or name[0] == store.number:
                self._evict(name)

    def _add_to_cache(self, store: UserStore, script: LuaScript, *, is_stored: bool) -> LuaScript:
        name = store.number, script.sha1
        self._evict(name)
        self._cache[name] = _CachedScript(script, time.monotonic(), is_stored)
        self._cached_bytes += _ENTRY_BYTES + len(script.source)
        while self._cached_bytes > CACHED_BYTES_MAX:
            self._evict(next(iter(self._cache)))
        return script

    def _evict(self, name: tuple[int, bytes]) -> None:
        if entry := self._cache.pop(name, None):
            self._cached_bytes -= _ENTRY_BYTES + len(entry.script.source)
