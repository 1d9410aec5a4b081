"""Stores the source of scripts in the cluster, so that EVALSHA finds them on every gateway.

Scripts are read and stored outside their own transaction. A SHA-1 always identifies the same
source, so a cached script is never wrong, and storing it twice is harmless. For a user whose role
does not cover the stored scripts, the gateway's cache is the only copy. Each user has separate
entries, so nobody can run a script that they have neither sent nor read.

A script of EVAL has a TTL, which is renewed while the script is used, or *held* by an open
connection. A renewal can fail, for example on read-only keys. A held script then lives on in the
cache, provided that no flush has removed it. The *generation* proves that: the revision of a
marker script without a TTL, which SCRIPT FLUSH deletes.

Reading a script inside its transaction would add a partition to every commit.
"""

import asyncio
from collections.abc import Container
from contextlib import suppress
from typing import Final, NamedTuple

from kvstore import KVStoreError, PermissionDenied, Record
from kvstore.gateways.redis.core.optional_writes import WAIT_S
from kvstore.gateways.redis.core.store import UserStore
from kvstore.gateways.redis.scripting.limits import CACHED_BYTES_MAX
from kvstore.gateways.redis.scripting.script import LuaScript, sha1_of

RECHECK_S: Final = 1.0
"""How long a gateway may take to notice a SCRIPT FLUSH on another gateway."""
EVAL_TTL_S: Final = 86_400
"""The TTL of a script stored by EVAL, so that generated scripts do not fill the cluster."""
RENEW_S: Final = EVAL_TTL_S / 4
"""How often a gateway looks at the TTL of a script, and how much of it must have passed."""
_SHA1_DIGITS: Final = 40
_MARKER: Final = LuaScript.parse(b"-- kvstore: no SCRIPT FLUSH has run since this was stored")
"""A real script, because a mirror tolerates no other keys among a standby's scripts."""
_ENTRY_BYTES: Final = 400
_SPARED_MAX: Final = 256
"""The maximum number of scripts in use that one eviction skips."""


class _CachedScript(NamedTuple):
    script: LuaScript
    held: Container[bytes]
    """The SHA-1 of each script that its user's connections hold."""
    is_stored: bool
    """Whether the cluster is known to have had the script, so that a flush removes it."""
    generation: int | None = None
    """The generation in which the cluster had the script with a TTL, if that is known."""
    has_expired: bool = False
    renewal_s: float = 0.0
    """When a use is next to look at the TTL."""
    checked_s: float = 0.0
    """When the script was added, or last looked up in the cluster."""

    @property
    def is_only_copy(self) -> bool:
        """Whether the cluster is not known to have the script."""
        return self.has_expired or not self.is_stored


class ScriptLibrary:
    """Stores valid Lua scripts by their SHA-1."""

    def __init__(self) -> None:
        self._cache: dict[tuple[int, bytes], _CachedScript] = {}
        """The cached scripts by the user's number and the SHA-1, oldest first."""
        self._cached_bytes = 0

    async def find(self, store: UserStore, sha1: bytes) -> LuaScript | None:
        """Returns the script, or None if it was never loaded, or has expired or been flushed."""
        sha1 = sha1.lower()
        if len(sha1) != _SHA1_DIGITS:
            return None
        cached = self._cache.get((store.number, sha1))
        if cached is not None and _now_s() < cached.checked_s + RECHECK_S:
            return cached.script
        return await self._look_up(store, sha1, renews=not cached or cached.renewal_s <= _now_s())

    async def load(self, store: UserStore, script: LuaScript) -> None:
        """Stores `script` in the cluster and the cache until SCRIPT FLUSH, as SCRIPT LOAD does."""
        is_stored = await store.optional_writes.put(store.layout.script(script.sha1), script.source)
        self._add_to_cache(store, _CachedScript(script, store.held_scripts, is_stored))

    async def add_evaluated(self, store: UserStore, script: LuaScript) -> None:
        """Stores the script of an EVAL with a TTL, unless it is known already."""
        await self.find(store, script.sha1)
        cached = self._cache.get((store.number, script.sha1))
        if cached is None or cached.has_expired:
            key = store.layout.script(script.sha1)
            is_stored = await store.optional_writes.put(
                key, script.source, EVAL_TTL_S, if_absent=True
            )
            generation = await _generation(store) if is_stored else None
            self._add_to_cache(
                store, _CachedScript(script, store.held_scripts, is_stored, generation)
            )

    async def renew_held(self, store: UserStore) -> None:
        """Renews the scripts that the user's open connections hold. Call it every RENEW_S."""
        for sha1 in list(store.held_scripts):
            if sha1 in store.held_scripts:
                with suppress(KVStoreError):
                    await self._look_up(store, sha1, renews=True)

    async def flush(self, store: UserStore) -> None:
        """Removes the stored scripts and the user's own, but none that only another user has."""
        await store.client.delete_range(prefix=store.layout.script(b""))
        for name, cached in list(self._cache.items()):
            if cached.is_stored or name[0] == store.number:
                self._evict(name)

    async def _look_up(self, store: UserStore, sha1: bytes, *, renews: bool) -> LuaScript | None:
        """Reads the script from the cluster, and brings the cache up to date."""
        key, record, is_denied = store.layout.script(sha1), None, True
        if store.rights.may_read(key):
            with suppress(PermissionDenied):
                record, is_denied = await store.client.get_record(key), False
        cached = self._cache.get((store.number, sha1))
        if record is not None and sha1_of(record.value) == sha1:
            found = cached or _CachedScript(LuaScript.parse(record.value), store.held_scripts, True)
            found = found._replace(is_stored=True, has_expired=False)
            if renews:
                found = found._replace(renewal_s=_now_s() + RENEW_S)
                self._add_to_cache(store, found)  # other commands need not wait for the renewal
                generation = await _renew(store, sha1, record) or found.generation
                if (store.number, sha1) not in self._cache:
                    return found.script  # flushed meanwhile
                found = found._replace(generation=generation)
            return self._add_to_cache(store, found)
        if cached is not None and (is_denied or not cached.is_stored):
            return self._add_to_cache(store, cached._replace(is_stored=False))
        if (
            cached is not None
            and cached.generation is not None
            and sha1 in store.held_scripts
            and (marker := await store.client.get_record(store.layout.script(_MARKER.sha1)))
            and marker.mod_revision == cached.generation
        ):
            return self._add_to_cache(store, cached._replace(has_expired=True))
        self._evict((store.number, sha1))
        return None

    def _add_to_cache(self, store: UserStore, cached: _CachedScript) -> LuaScript:
        name, spared = (store.number, cached.script.sha1), 0
        self._evict(name)
        self._cache[name] = cached._replace(checked_s=_now_s())
        self._cached_bytes += _ENTRY_BYTES + len(cached.script.source)
        while self._cached_bytes > CACHED_BYTES_MAX:
            name, oldest = next(iter(self._cache.items()))
            if oldest.is_only_copy and name[1] in oldest.held and spared < _SPARED_MAX:
                self._cache[name], spared = self._cache.pop(name), spared + 1
            else:
                self._evict(name)
        return cached.script

    def _evict(self, name: tuple[int, bytes]) -> None:
        if entry := self._cache.pop(name, None):
            self._cached_bytes -= _ENTRY_BYTES + len(entry.script.source)


async def _renew(store: UserStore, sha1: bytes, record: Record) -> int | None:
    """Renews the TTL of a stored script if that is due. Returns a generation that had the script.

    The condition keeps a renewal from undoing a SCRIPT FLUSH or a SCRIPT LOAD.
    """
    if not record.expiry_ms:
        return None
    key, generation = store.layout.script(sha1), await _generation(store)
    with suppress(KVStoreError):
        if left_s := await store.client.ttl(key, timeout_s=WAIT_S):
            if left_s < EVAL_TTL_S - RENEW_S:
                await store.optional_writes.put(
                    key, record.value, EVAL_TTL_S, if_revision=record.mod_revision
                )
            return generation
    return None


async def _generation(store: UserStore) -> int | None:
    """Returns the current generation, which it begins if necessary; None if that fails."""
    key, marker = store.layout.script(_MARKER.sha1), None
    if not store.rights.may_read(key):
        return None
    with suppress(KVStoreError):
        if (marker := await store.client.get_record(key, timeout_s=WAIT_S)) is None:
            await store.optional_writes.put(key, _MARKER.source, if_absent=True)
            marker = await store.client.get_record(key, timeout_s=WAIT_S)
    return None if marker is None else marker.mod_revision


def _now_s() -> float:
    return asyncio.get_running_loop().time()
