"""Puts one prefix of a running cluster back to its state in a backup.

The prefix is read-only meanwhile. Each run owns that state under a name of its own, so a later run
shuts out an earlier one, and its delayed writes too. A run writes only what differs, and so
continues the work of an interrupted one.
"""

from __future__ import annotations

import secrets
import sqlite3
from collections.abc import AsyncGenerator, Callable, Iterator, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass, field
from enum import StrEnum, unique
from typing import Final

from kvstore import AsyncClient, Fence, InvalidArgument, PermissionDenied, ReadOnly, Receipt
from kvstore.archive.scratch import scratch_database
from kvstore.archive.standby import SavedStandby
from kvstore.archive.table import BackupTable, KeyPair
from kvstore.backup.reader import BackupReader
from kvstore.client.admin.read_only import lift_read_only, read_only_prefixes, set_read_only
from kvstore.cluster.levels import READ_ONLY_PREFIXES
from kvstore.codec.record import record_value
from kvstore.codec.text import prefix_option, to_cell
from kvstore.mirror.sides import STATE_KEY_SUFFIX, gather_all, is_state_key
from kvstore.mirror.stored_increment import in_batches
from kvstore.redis.core.buffer import MESSAGE_TTL_S
from kvstore.redis.core.layout import KeyLayout, ValueType, unpack_value
from kvstore.redis.tree.layout import PAGES, REGISTRY, is_sweeper_key

EXAMPLES_MAX: Final = 5
_OWNER: Final = b".kvstore-restore/"
_CHANNELS: Final = KeyLayout(b"").channel(b"")
_PAGE: Final = b"/" + PAGES + b"{"
_SCHEMA: Final = "CREATE TABLE writes (step INTEGER, key BLOB, value BLOB, ttl_ms INTEGER)"
_STEPS: Final = range(6)
_HIDE_SWEEPER_KEYS, _PUT_PAGES, _WRITE_DATA, _PUT_LISTS, _DELETE_PAGES, _PUT_SWEEPER_KEYS = _STEPS
"""In this order, no root of a Redis collection lacks a page, which would fail its readers, and a
gateway's sweeper never takes a half-restored collection for garbage. Lists come late, because a job
queue's worker tries to pop as soon as it sees one, and may exit if the prefix is read-only."""

_Write = tuple[bytes, bytes | None, int]
"""A key, its value or None to delete it, and its TTL in milliseconds or 0."""


@unique
class Effect(StrEnum):
    """What a restore does to a key."""

    ADD = "add"
    OVERWRITE = "overwrite"
    DELETE = "delete"
    KEEP = "keep"


@dataclass(slots=True)
class Tally:
    """The number of keys with each effect, and the first few of them."""

    counts: dict[Effect, int] = field(default_factory=lambda: dict.fromkeys(Effect, 0))
    examples: dict[Effect, list[bytes]] = field(default_factory=lambda: {e: [] for e in Effect})

    def add(self, key: bytes, effect: Effect) -> None:
        """Counts one key."""
        self.counts[effect] += 1
        if self.counts[effect] <= EXAMPLES_MAX:
            self.examples[effect].append(key)


class Replacement:
    """The restore of one prefix. Call `load`, then `plan`, and then `run`."""

    def __init__(
        self,
        table: BackupTable,
        prefix: bytes,
        warn: Callable[[str], None],
        *,
        only_add: bool = False,
    ) -> None:
        """`table` must be empty. With `only_add`, a key to overwrite or delete is an error."""
        self.has_begun = False
        """Whether `run` has left the prefix read-only or partly restored, if it has failed."""
        self.is_read_only = False
        """Whether `run` may have made the prefix read-only."""
        self._table = table
        self._prefix = prefix
        self._warn = warn
        self._only_add = only_add
        self._owner = prefix + _OWNER + secrets.token_hex(8).encode()
        self._origin = ""
        """The id of the backup's cluster."""
        self._standby = SavedStandby(prefix)

    def load(self, reader: BackupReader, advance: Callable[[int], None]) -> None:
        """Reads the whole backup. Raises InvalidArgument if the prefix splits a collection."""
        self._origin, done = reader.header.cluster_id, 0
        for chunk in reader.chunks():
            self._add(chunk)
            advance(done := done + len(chunk))
        for key, record in self._standby.increments(self._table):
            if record is None:
                self._table.remove(key)
            else:
                self._add([(key, record)])

    async def plan(self, client: AsyncClient, advance: Callable[[int], None]) -> Tally:
        """Returns what `run` would do now. Raises InvalidArgument or ReadOnly if it must not."""
        await self._require_no_other_owner(client)
        cluster, tally = await client.cluster_map(), Tally()
        if not self._only_add:
            self._standby.require_complete(cluster.cluster_id)
            if cluster.cluster_id != self._origin:
                self._warn(f"the backup is of another cluster, {self._origin}")
        if cluster.level < READ_ONLY_PREFIXES:
            self._warn(
                "the prefix stays writable until all nodes run 0.4.0, so programs that write to it"
                " now may spoil the restore"
            )
        async for pair, effect in self._compare(client, advance):
            tally.add(pair.key, effect)
        if problem := self._refusal(tally):
            raise problem
        return tally

    async def run(self, client: AsyncClient, advance: Callable[[int], None]) -> Tally:
        """Makes the prefix read-only, writes what differs, and makes it writable again."""
        await self._require_no_other_owner(client)
        fence, tally = await self._make_read_only(client), Tally()
        self.has_begun = True
        with scratch_database(_SCHEMA) as todo:
            async for pair, effect in self._compare(client, advance):
                tally.add(pair.key, effect)
                # Unless the prefix is read-only, even an unchanged key could mislead a sweeper.
                if effect is not Effect.KEEP or (fence is None and is_sweeper_key(pair.key)):
                    todo.executemany("INSERT INTO writes VALUES (?, ?, ?, ?)", _steps_of(pair))
            if (problem := self._refusal(tally)) is None:
                compared = sum(tally.counts.values())
                await _write_all(client, todo, fence, lambda done: advance(compared + done))
        if fence is not None:
            await self._make_writable(client)
        self.has_begun = False
        if problem is not None:
            raise problem
        return tally

    def _add(self, rows: Sequence[tuple[bytes, bytes]]) -> None:
        for key, record in rows:
            if is_sweeper_key(key):
                self._require_whole_collection(key, record_value(record))
            elif key.endswith(STATE_KEY_SUFFIX):
                self._standby.add_state(key, record_value(record))
        self._table.add(r for r in rows if r[0].startswith(self._prefix) or is_state_key(r[0]))

    def _refusal(self, tally: Tally) -> InvalidArgument | None:
        keys = tally.examples[Effect.OVERWRITE] or tally.examples[Effect.DELETE]
        if not (self._only_add and keys):
            return None
        return InvalidArgument(
            f"key {to_cell(keys[0])} of the cluster is not as in the backup: --replace overwrites"
            " and deletes keys with the prefix, after it has shown which"
        )

    async def _compare(
        self, client: AsyncClient, advance: Callable[[int], None]
    ) -> AsyncGenerator[tuple[KeyPair, Effect], None]:
        is_origin, done = (await client.cluster_map()).cluster_id == self._origin, 0
        async with aclosing(self._table.pairs(client, self._prefix)) as pairs:
            async for pair in pairs:
                if pair.current is not None and pair.key.endswith(STATE_KEY_SUFFIX):
                    raise _standby_error(pair.key)
                is_in_transit = _is_message(pair) or (self._only_add and _may_be_new_message(pair))
                if not (is_state_key(pair.key) or is_in_transit):
                    yield pair, _effect_on(pair, is_origin=is_origin)
                advance(done := done + 1)

    def _require_whole_collection(self, key: bytes, root_name: bytes) -> None:
        database, found, _id = key.partition(REGISTRY)
        root = database + root_name
        if found and root.startswith(self._prefix) != key.startswith(self._prefix):
            raise InvalidArgument(
                f"the prefix has only a part of the Redis collection {to_cell(root)}: restore its"
                f" whole database, with{prefix_option(database)}"
            )

    async def _require_no_other_owner(self, client: AsyncClient) -> None:
        """Refuses a prefix that a mirror, a switchover or another prefix's restore has claimed."""
        prefix = self._prefix
        for each in await read_only_prefixes(client):
            is_earlier_run = each.prefix == prefix and each.owner.startswith(prefix + _OWNER)
            overlaps = each.prefix.startswith(prefix) or prefix.startswith(each.prefix)
            if overlaps and not is_earlier_run:
                raise ReadOnly(f"prefix {to_cell(each.prefix)!r} is read-only: {each.reason}")
        for length in range(len(prefix) + 1):
            with suppress(PermissionDenied):
                if await client.get(key := prefix[:length] + STATE_KEY_SUFFIX) is not None:
                    raise _standby_error(key)

    async def _make_read_only(self, client: AsyncClient) -> Fence | None:
        """Returns the fence for the restore's writes, or None if the cluster is too old for one."""
        if (await client.cluster_map()).level < READ_ONLY_PREFIXES:
            return None
        reason = (
            "kvstore restore --replace is putting it back. If that command was interrupted, run it"
            f" again, or give up with {lift_command(self._prefix)}"
        )
        receipts: list[Receipt] = []
        await client.count(prefix=self._owner, receipts=receipts)
        try:
            self.has_begun = self.is_read_only = True
            await set_read_only(client, self._prefix, owner=self._owner, reason=reason)
        except (InvalidArgument, PermissionDenied):
            self.has_begun = False
            raise
        # A restored cluster refuses tokens below its first revision.
        return Fence(self._owner, max(1, *(each.revision for each in receipts)))

    async def _make_writable(self, client: AsyncClient) -> None:
        found = await read_only_prefixes(client)
        if [each.owner for each in found if each.prefix == self._prefix] != [self._owner]:
            raise ReadOnly("another command has lifted or taken over the prefix's read-only state")
        await lift_read_only(client, self._prefix)


def lift_command(prefix: bytes) -> str:
    """Returns the command that makes `prefix` writable after an interrupted restore."""
    return f"kvstore promote --force{prefix_option(prefix)}"


def _standby_error(state_key: bytes) -> InvalidArgument:
    return InvalidArgument(
        f"a mirror writes to these keys, as key {to_cell(state_key)} shows: restore them in its"
        " source, or run kvstore promote first"
    )


def _is_message(pair: KeyPair) -> bool:
    """Returns whether the backup has a pub/sub message, which a put would publish again.

    A gateway may have any prefix, so only the short TTL tells a message from other keys.
    """
    ttl_ms = pair.saved.expiry_ms if pair.saved else 0
    return _CHANNELS in pair.key and 0 < ttl_ms <= 1000 * MESSAGE_TTL_S


def _may_be_new_message(pair: KeyPair) -> bool:
    """Returns whether only the cluster has the key, and the key looks like a pub/sub message."""
    key, saved, current = pair
    return _CHANNELS in key and saved is None and current is not None and current.expiry_ms > 0


def _effect_on(pair: KeyPair, *, is_origin: bool) -> Effect:
    """`is_origin` says whether the backup is of this cluster, so that revisions are comparable."""
    _key, saved, current = pair
    if saved is None:
        return Effect.DELETE
    if current is None:
        return Effect.ADD
    if saved.value != current.value or bool(saved.expiry_ms) != bool(current.expiry_ms):
        return Effect.OVERWRITE
    has_same_ttl = not saved.expiry_ms or (is_origin and saved.mod_revision == current.mod_revision)
    return Effect.KEEP if has_same_ttl else Effect.OVERWRITE


def _steps_of(pair: KeyPair) -> Iterator[tuple[int, bytes, bytes | None, int]]:
    key, saved, current = pair
    value, ttl_ms = (None, 0) if saved is None else (saved.value, saved.expiry_ms)
    if is_sweeper_key(key):
        if current is not None:
            yield _HIDE_SWEEPER_KEYS, key, None, 0
        if saved is not None:
            yield _PUT_SWEEPER_KEYS, key, value, ttl_ms
    elif _PAGE in key:
        yield _DELETE_PAGES if saved is None else _PUT_PAGES, key, value, ttl_ms
    else:
        is_list = unpack_value(value or b"")[0] is ValueType.LIST
        yield _PUT_LISTS if is_list else _WRITE_DATA, key, value, ttl_ms


async def _write_all(
    client: AsyncClient,
    todo: sqlite3.Connection,
    fence: Fence | None,
    advance: Callable[[int], None],
) -> None:
    done = 0
    for step in _STEPS:
        rows = todo.execute("SELECT key, value, ttl_ms FROM writes WHERE step = ?", (step,))
        for batch in in_batches(rows, lambda write: len(write[0]) + len(write[1] or b"")):
            await gather_all(_write(client, each, fence) for each in batch)
            advance(done := done + len(batch))


async def _write(client: AsyncClient, write: _Write, fence: Fence | None) -> None:
    key, value, ttl_ms = write
    if value is None:
        await client.delete(key, fence=fence)
    else:
        await client.put(key, value, ttl=ttl_ms / 1000 or None, fence=fence)
