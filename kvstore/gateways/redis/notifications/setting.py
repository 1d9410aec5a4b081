"""The setting `notify-keyspace-events`, which is stored in the cluster for all gateways.

Each database has its own setting. A database that has none follows the *shared* setting, which
lies among the channels. Each gateway polls the settings in the background, so no command waits for
them. Each poll first asks what the user may read and write, because a refused request would appear
in the audit log as the user's.
"""

import asyncio
import shlex
from collections.abc import Callable, Coroutine, Iterable
from contextlib import suppress
from typing import Any, Final

import structlog

from kvstore import KVStoreError, PermissionDenied, ReadOnly, Unauthenticated
from kvstore.client import gateway_hooks
from kvstore.gateways.redis.core.store import UserStore
from kvstore.gateways.redis.notifications.channels import EVENTS, SETTING

POLL_S: Final = 1.0
SPREAD_S: Final = 1.5
"""How long a change takes to reach every gateway that is in contact with the cluster."""
_RIGHTS_S: Final = 30.0
"""How long the gateway relies on a right to publish events, or on a token being revoked."""
_INHERITED: Final = b"+"
"""Ends a database's setting that has only confirmed the shared one, as programs do at their start.
Gateways without a login may then still be publishing its events among the shared channels."""

_ALL: Final = b"g$lshzxetd"
"""The classes of events that `A` stands for."""
_OTHERS: Final = b"nKEm"
_PUBLISHED: Final = b"g$lshztnm"
"""The classes of events that commands publish. Subscribers find expiries by themselves."""

_log: Final = structlog.get_logger("kvstore.redis")


def parse_flags(text: bytes) -> bytes | None:
    """Returns the flags of `text` in order and with `A` spelled out, or None if one is unknown."""
    given = set(text.replace(b"A", _ALL))
    flags = bytes(each for each in _ALL + _OTHERS if each in given)
    return flags if len(flags) == len(given) else None


class NotificationSetting:
    """One user's view of the settings. Keeps `store.notified` up to date.

    A user who may not write a database's events causes none, and can still write its keys.
    """

    def __init__(self, store: UserStore, *, is_anonymous: bool) -> None:
        self.flags: dict[int, bytes] = {}
        """The setting of each database that the user may read."""
        self.on_refreshed: Callable[[], object] = lambda: None
        self._store = store
        self.is_anonymous = is_anonymous
        store.has_login = not is_anonymous
        self._shared_key = store.layout.channel(SETTING)
        self._keys = [
            store.layout.private_channel(each, SETTING) for each in store.layout.databases
        ]
        self._stored: dict[bytes, bytes | None] = {}
        """The values of the keys that the user may read."""
        self._clock = asyncio.get_running_loop().time
        self._lock = asyncio.Lock()
        self._may_publish_until_s: dict[bytes, float] = {}
        self._silent_prefixes: tuple[bytes, ...] = ()
        """The databases in which the user causes no events, except those in `_warned`."""
        self._written: set[int] = set()
        """The databases that the user has written without events since the last refresh."""
        self._warned: set[int] = set()
        store.note_writes = self._note_writes
        self._refused: set[bytes] = set()
        """The settings that the user may not read, and the event keys that it may not write."""
        self._pause_s = POLL_S

    def text(self, database: int) -> bytes:
        """Returns the setting of `database`, or else of the first readable one, for CONFIG GET."""
        return self.flags.get(database, next(iter(self.flags.values()), b"")).replace(_ALL, b"A")

    def databases_with_expiries(self) -> list[int]:
        """Returns the readable databases whose subscribers get the event `expired`."""
        return [database for database, flags in self.flags.items() if _selects(flags, b"x")]

    def accepts_shared_events(self, database: int) -> bool:
        """Returns whether the user gets the events of `database` from the shared channels."""
        own = self._stored.get(self._keys[database])
        return database in self.flags and (own is None or own.endswith(_INHERITED))

    async def change(self, database: int, flags: bytes) -> None:
        """Stores `flags` for all databases that the user may write, and waits for other gateways.

        Raises the cluster's refusal unless `text(database)` then shows `flags`.
        """
        await self.refresh()
        client, before = self._store.client, self.flags
        if set(before.values()) != {flags}:
            await client.delete(self._store.layout.channel(EVENTS))  # needs the right to publish
        refusals = await asyncio.gather(
            *(self._store_own(each, flags, database) for each in before)
        )
        if len(before) == len(self._keys) and not any(refusals) and set(before.values()) != {flags}:
            key = self._shared_key
            await (client.put(key, flags) if flags else client.delete(key))
        await self.refresh()
        if self.flags != before:
            await asyncio.sleep(SPREAD_S)
        if parse_flags(self.text(database)) != flags:
            await client.get(self._keys[database])
            for refusal in filter(None, refusals):
                raise refusal

    async def _store_own(self, database: int, flags: bytes, wanted: int) -> KVStoreError | None:
        """Changes the setting of one database, for a user in the database `wanted`. Returns the
        refusal, if any."""
        client, key = self._store.client, self._keys[database]
        if database != wanted and not self._store.rights.may_write(key):
            return PermissionDenied(f"this user may not write key {key!r}")
        own, is_same = self._stored.get(key), self.flags.get(database) == flags
        if self.is_anonymous:
            return None if own is None or is_same else await _refusal_of(client.delete(key))
        if own is not None and is_same:
            return None
        return await _refusal_of(client.put(key, flags + _INHERITED * (is_same and bool(flags))))

    async def refresh(self) -> None:
        """Reads the settings. Raises KVStoreError if the cluster does not answer."""
        async with self._lock:  # an older read must not undo a newer one
            self._pause_s = POLL_S
            written, self._written = self._written - self._warned, set()
            stored = await self._read()
            owns = {n: stored[key] for n, key in enumerate(self._keys) if key in stored}
            shared = stored.get(self._shared_key)
            flags = {n: _decode(shared if own is None else own) for n, own in owns.items()}
            public = {n for n, own in owns.items() if own is None and self.is_anonymous}
            notified = [
                self._published(each, flags.get(each, b""), is_public=each in public)
                for each in self._store.layout.databases
            ]
            self._store.notified = list(await asyncio.gather(*notified))
            self._stored, self.flags, self._store.public_databases = stored, flags, public
            self._warn_if_silent(written)
            self.on_refreshed()

    async def _read(self) -> dict[bytes, bytes | None]:
        """Returns the values of the settings that the user may read, with None for absent ones."""
        try:
            await self._update_rights()
            keys = [key for key in (self._shared_key, *self._keys) if key not in self._refused]
            found = await self._store.client.get_many(keys)
        except Unauthenticated:
            self._pause_s = _RIGHTS_S
            return {}
        return {key: found.get(key) for key in keys}

    async def _update_rights(self) -> None:
        """Asks what the user may do. Keeps the last answer if no node responds."""
        rights, layout = await gateway_hooks.own_rights(self._store.client), self._store.layout
        if not rights.is_known:
            return
        self._store.rights = rights
        events = [layout.private_channel(each, EVENTS) for each in layout.databases]
        self._refused = {key for key in (self._shared_key, *self._keys) if not rights.may_read(key)}
        self._refused.update(key for key in events if not rights.may_write(key))

    def _note_writes(self, keys: Iterable[bytes]) -> None:
        """Notes the databases that the user has written without events, for the warning."""
        if self._silent_prefixes:
            for key in keys:
                if key.startswith(self._silent_prefixes):
                    self._written.add(self._store.layout.database_of(key))

    def _warn_if_silent(self, written: set[int]) -> None:
        """Logs once for each of the `written` databases that the user causes no events there."""
        layout = self._store.layout
        silent = {
            database
            for database, key in enumerate(self._keys)
            if key in self._refused or layout.private_channel(database, EVENTS) in self._refused
        }
        for database in sorted(silent & written):
            prefix = shlex.quote(layout.key(database, b"").decode(errors="backslashreplace"))
            advice = f"if they are wanted, add --read {prefix} --write {prefix} to the user's role"
            _log.warning("a user's commands cause no notifications", advice=advice)
            self._warned.add(database)
        self._silent_prefixes = tuple(layout.key(each, b"") for each in silent - self._warned)

    async def load(self) -> None:
        """Reads the setting, or keeps the last one if the channels' partition does not answer."""
        with suppress(KVStoreError):
            await self.refresh()

    async def poll_forever(self) -> None:
        """Refreshes the setting until it is cancelled."""
        while True:
            await asyncio.sleep(self._pause_s)
            await self.load()

    async def _published(self, database: int, flags: bytes, *, is_public: bool) -> bytes:
        """Returns the `flags` whose events the user may publish. Deletes a key that never exists,
        to find out whether the events' keys are read-only.
        """
        layout = self._store.layout
        key = layout.channel(EVENTS) if is_public else layout.private_channel(database, EVENTS)
        if key in self._refused or not _selects(flags, _PUBLISHED):
            return b""
        if self._clock() < self._may_publish_until_s.get(key, 0.0):
            return flags
        try:
            await self._store.client.delete(key)
        except PermissionDenied:
            return b""
        except ReadOnly:
            return b"" if is_public else flags.replace(b"m", b"")  # reads must go on working
        except KVStoreError:
            return flags
        self._may_publish_until_s[key] = self._clock() + _RIGHTS_S
        return flags


def _decode(stored: bytes | None) -> bytes:
    return parse_flags((stored or b"").removesuffix(_INHERITED)) or b""


def _selects(flags: bytes, classes: bytes) -> bool:
    return not set(flags).isdisjoint(b"KE") and not set(flags).isdisjoint(classes)


async def _refusal_of(write: Coroutine[Any, Any, object]) -> KVStoreError | None:
    try:
        await write
    except (PermissionDenied, ReadOnly) as refusal:
        return refusal
    return None
