"""Compares the keys of one database with the cluster's, and copies those that differ.

A key is written only if the journal shows that nobody but an import has written or deleted it, and
only while it is as it was read. A repeated import finds the keys that an earlier one has copied.
"""

import asyncio
import time
from contextlib import closing
from enum import Enum, auto
from typing import Final, NamedTuple

from kvstore import AsyncTransaction, Record
from kvstore.datatools.from_redis.elements import Digest, without_cached_count
from kvstore.datatools.from_redis.journal import Journal, KeyState
from kvstore.datatools.from_redis.source import KINDS, KeyChanged, RedisSource, SourceKey
from kvstore.datatools.from_redis.spool import Spool
from kvstore.datatools.from_redis.tally import Tally
from kvstore.datatools.from_redis.target import GatewayTarget, collection_length
from kvstore.datatools.from_redis.tasks import for_each, run_all
from kvstore.gateways.redis.core.layout import ValueType, pack_value, unpack_value
from kvstore.gateways.redis.core.replies import RedisError
from kvstore.gateways.redis.core.store import TTL_MS_MAX, ttl_s

TTL_TOLERANCE_S: Final = 2.0
"""TTLs that differ by less count as equal. A copy's TTL starts only when the write is applied."""
_BATCHES_AT_ONCE: Final = 4
_LARGE_AT_ONCE: Final = 8
_ATTEMPTS_MAX: Final = 3
"""How often to try a key that is replaced, on either side, while it is being copied."""


class Mode(Enum):
    """What a run does with the keys that differ."""

    VERIFY = auto()
    COPY = auto()
    OVERWRITE = auto()
    """Also writes the keys that others have written or deleted, and follows a flush."""


class _Write(Enum):
    """What is written of a key, besides its journal entry."""

    VALUE = auto()
    TTL = auto()
    NOTHING = auto()


class _Copy(NamedTuple):
    """A key of the server, its state in the cluster, and the form that it should have there."""

    source: SourceKey
    state: KeyState
    stored: bytes | None
    """The value, unless the collection must be read in pages or stored in pages."""


class DatabaseCopier:
    """Copies or verifies one database."""

    def __init__(
        self, source: RedisSource, target: GatewayTarget, database: int, tally: Tally, mode: Mode
    ) -> None:
        self._source = source
        self._target = target
        self._database = database
        self._tally = tally
        self._mode = mode
        self._journal = Journal(source, target, database)
        self._large_turns = asyncio.Semaphore(_LARGE_AT_ONCE)

    async def run(self) -> None:
        """Goes through all keys of the server's database."""
        await for_each(self._source.scan(self._database), self._copy_batch, _BATCHES_AT_ONCE)

    async def _copy_batch(self, names: list[bytes]) -> None:
        databases = self._target.store.layout.databases
        if self._database not in databases:
            for name in names:
                self._leave_out(name, f"the gateway has only the databases 0 to {databases[-1]}")
            self._tally.advance(len(names))
        else:
            await self._copy_keys(names, _ATTEMPTS_MAX)

    async def _copy_keys(self, names: list[bytes], attempts: int) -> None:
        target = self._target
        # Writes expect the entries from before Redis was read, so that they fail if another import
        # has copied a newer value since. Only the entries are read here: values may be large.
        entry_records = await self._journal.entry_records(names)
        async for keys in self._source.read(self._database, names, target.store.value_bytes_max):
            copies = await self._convert(keys, entry_records)
            entries = filter(None, (each.state.entry for each in copies))
            self._tally.overlapping.update(each.address for each in entries)
            large = [each for each in copies if each.stored is None]
            again = await self._copy_small([each for each in copies if each.stored is not None])
            self._tally.advance(len(keys) - len(large) - len(again))
            again += [
                name for name in await run_all(map(self._try_large, large)) if name is not None
            ]
            if attempts > 1:
                await self._copy_keys(again, attempts - 1)
            else:
                for name in again:
                    self._leave_out(name, "it keeps being replaced; import again")

    async def _convert(
        self, keys: list[SourceKey], entry_records: dict[bytes, Record]
    ) -> list[_Copy]:
        """Returns the `keys` that a gateway can hold, and lists the others."""
        store, fitting = self._target.store, []
        small = [each for each in keys if each.type_name != b"string" and each.value is not None]
        values = await self._target.encode([(KINDS[each.type_name], each.value) for each in small])
        encoded = {each.name: stored for each, stored in zip(small, values, strict=True)}
        for each in keys:
            try:
                if each.type_name == b"string":
                    await store.check_size(each.length)
                    if each.value is None:
                        raise RedisError("the limit on values has just risen; import again")
                    stored: bytes | None = pack_value(ValueType.STRING, each.value)
                elif each.type_name in KINDS:
                    stored = encoded.get(each.name)
                else:
                    raise RedisError(f"the gateway lacks the type {each.type_name.decode()}")
                await store.check_size(len(stored or b""))
                store.key(self._database, each.name)  # checks its length
                fitting.append((each, stored))
            except RedisError as problem:
                self._leave_out(each.name, str(problem))
        states = await self._journal.read([each.name for each, _ in fitting], entry_records)
        return [_Copy(key, at, value) for (key, value), at in zip(fitting, states, strict=True)]

    def _leave_out(self, name: bytes, reason: str) -> None:
        self._tally.list_key(self._database, name, f"not copied: {reason.removeprefix('ERR ')}")

    async def _choose(self, copy: _Copy, has_same_value: bool) -> _Write | None:
        """Returns what to write of a key, or None. Counts an equal key, and lists a kept one."""
        source, state, mode = copy.source, copy.state, self._mode
        if has_same_value and await self._has_same_ttl(source, state):
            self._tally.unchanged += 1
            is_adopted = mode is Mode.OVERWRITE and await self._journal.foreign_write(state)
            is_unknown = mode is Mode.COPY and not state.entry_record
            return _Write.NOTHING if is_adopted or is_unknown else None
        if mode is Mode.VERIFY:
            difference = "the TTL differs" if has_same_value else "the value differs"
            self._list_difference(source, difference if state.record else "only in Redis")
        elif mode is Mode.COPY and (reason := await self._journal.foreign_write(state)):
            is_added = await self._journal.add_listed(state, _ttl_ms(source, time.monotonic()))
            # The key and its entry were not read at one moment: another import may be in between.
            if not is_added and await self._journal.read([source.name]) != [state]:
                raise KeyChanged
            self._list_difference(source, f"not copied: {reason}; --overwrite copies it")
        else:
            self._tally.added[self._database] += not state.entry_record
            return _Write.TTL if has_same_value else _Write.VALUE
        return None

    async def _write(self, writes: list[tuple[_Copy, _Write]]) -> list[bytes]:
        """Commits `writes`, and returns the names of the keys that have changed meanwhile."""

        def write(txn: AsyncTransaction[bytes], state: KeyState) -> None:
            (source, _, stored), kind = by_name[state.name]
            ttl_ms, version = _ttl_ms(source, time.monotonic()), _next_version(state)
            if kind is _Write.VALUE or not state.record:
                txn.put(state.key, stored := stored or b"", ttl=ttl_s(ttl_ms))
            elif kind is _Write.TTL:
                stored = state.record.value
                txn.touch(state.key, ttl_s(ttl_ms))
            else:
                stored = state.record.value
                version = state.record.version if self._mode is Mode.OVERWRITE else 0
            entry, entry_ttl_ms = self._journal.new_entry(state.name, stored, version, ttl_ms)
            txn.put(state.entry_key, entry, ttl=ttl_s(entry_ttl_ms))

        by_name = {each[0].source.name: each for each in writes}
        done = await self._journal.commit([each.state for each, _ in by_name.values()], write)
        names = [name for name, (_, kind) in by_name.items() if kind is not _Write.NOTHING]
        self._tally.copied += len(done.intersection(names))
        return [name for name in names if name not in done]

    # --- values that are one record

    async def _copy_small(self, copies: list[_Copy]) -> list[bytes]:
        """Returns the names of the keys that must be tried again."""

        async def choose(copy: _Copy, has_same_value: bool) -> None:
            try:
                if kind := await self._choose(copy, has_same_value):
                    writes.append((copy, kind))
            except KeyChanged:
                again.append(copy.source.name)

        writes: list[tuple[_Copy, _Write]] = []
        again: list[bytes] = []
        slow = []
        for each in copies:
            is_same = await self._has_same_value(each)
            is_new = not (each.state.record or each.state.entry_record)
            if is_new or (is_same and each.source.deadline_s is None):  # needs no further read
                await choose(each, is_same)
            else:
                slow.append((each, is_same))
        await run_all(choose(*each) for each in slow)
        return again + await self._write(writes)

    async def _has_same_value(self, copy: _Copy) -> bool:
        record, kind = copy.state.record, KINDS[copy.source.type_name]
        if record is None or record.value == copy.stored:
            return record is not None
        if kind is ValueType.STRING:
            return without_cached_count(record.value) == without_cached_count(copy.stored or b"")
        # Equal collections may differ in their bytes, for example in the order of a hash's fields.
        return await self._has_digest(copy, Digest(kind, copy.source.value).value)

    async def _has_digest(self, copy: _Copy, digest: int) -> bool:
        stored = copy.state.record.value if copy.state.record else b""
        return unpack_value(stored)[0] is KINDS[copy.source.type_name] and (
            digest == await self._target.digest(self._database, copy.source.name, stored)
        )

    async def _has_same_ttl(self, source: SourceKey, state: KeyState) -> bool:
        expires = state.record is not None and state.record.expiry_ms > 0
        if source.deadline_s is None or not expires:
            return source.deadline_s is None and not expires
        longest_ms = _ttl_ms(source, time.monotonic()) or 0
        left_s = await self._target.client.ttl(state.key)
        shortest_ms = _ttl_ms(source, time.monotonic()) or 0
        if longest_ms == TTL_MS_MAX:  # each import would reduce this TTL to a later time
            shortest_ms //= 2
        return left_s is not None and (
            shortest_ms / 1000 - TTL_TOLERANCE_S <= left_s <= longest_ms / 1000 + TTL_TOLERANCE_S
        )

    def _list_difference(self, source: SourceKey, problem: str) -> None:
        if source.deadline_s is None or source.deadline_s > time.monotonic() + TTL_TOLERANCE_S:
            self._tally.list_key(self._database, source.name, problem)

    # --- large collections and streams

    async def _try_large(self, copy: _Copy) -> bytes | None:
        """Copies a collection. Returns its name if it has been replaced or deleted meanwhile."""
        try:
            async with self._large_turns:
                source = await self._source.read_again(self._database, copy.source)
                await self._copy_large(copy._replace(source=source))
        except KeyChanged:
            return copy.source.name
        except RedisError as problem:
            self._leave_out(copy.source.name, str(problem))
        finally:
            self._tally.unfinished.pop(copy.source.name, None)
        self._tally.advance(1)
        return None

    async def _copy_large(self, copy: _Copy) -> None:
        source, record, kind = copy.source, copy.state.record, KINDS[copy.source.type_name]
        digest = None
        if record is not None and collection_length(record.value, kind) == source.length:
            digest = await self._read_large(source)
        has_same_value = digest is not None and await self._has_digest(copy, digest)
        copy = copy._replace(source=await self._source.read_again(self._database, source))
        write = await self._choose(copy, has_same_value)
        if write is _Write.VALUE:
            with closing(Spool(kind)) as spool:
                digest = await self._read_large(source := copy.source, spool)
                copy = copy._replace(source=await self._source.read_again(self._database, source))
                if not spool.count and kind is not ValueType.STREAM:
                    raise KeyChanged
                has_changed = await self._has_changed(source, digest, copy.source)
                await self._write_large(copy, spool)
        else:
            has_changed = has_same_value and await self._has_changed(source, digest, copy.source)
            if write and await self._write([(copy, write)]):
                raise KeyChanged
        if has_changed:
            problem = "it changed in Redis while it was read, so the copy may lack elements"
            self._tally.list_key(self._database, source.name, f"{problem}; import again")

    async def _has_changed(self, before: SourceKey, digest: int | None, now: SourceKey) -> bool:
        """Reads a collection a second time, unless the first read showed one moment."""
        return before.value is None and (
            before.length != now.length or digest != await self._read_large(now)
        )

    async def _read_large(self, source: SourceKey, spool: Spool | None = None) -> int:
        """Returns a collection's digest, and fills `spool`. That is half of the key's work."""
        digest, count = Digest(KINDS[source.type_name]), 0
        with closing(Spool(KINDS[source.type_name])) as members:
            async for page in self._source.pages(self._database, source):
                elements = members.without_repeats(page)
                digest.add(elements)
                if spool is not None:
                    await self._target.add_to_spool(spool, elements)
                count += len(elements)
                self._tally.advance_within(source.name, min(count / (source.length or 1), 1) / 2)
        return digest.value

    async def _write_large(self, copy: _Copy, spool: Spool) -> None:
        def advance(entries: int) -> None:
            self._tally.advance_within(state.name, (1 + entries / (spool.count or 1)) / 2)

        target, state = self._target, copy.state
        staged = await target.stage(self._database, state.name, spool, advance)
        stored = await target.client.get(staged) or b""
        ttl_ms = _ttl_ms(copy.source, time.monotonic())
        entry = self._journal.new_entry(state.name, stored, _next_version(state), ttl_ms)
        expected = {state.key: state.record, state.entry_key: state.entry_record}
        writes = {state.key: (stored, ttl_ms), state.entry_key: entry}
        if not await target.publish(self._database, state.name, staged, expected, writes):
            raise KeyChanged
        self._tally.copied += 1


def _next_version(state: KeyState) -> int:
    return state.record.version + 1 if state.record else 1


def _ttl_ms(key: SourceKey, now_s: float) -> int | None:
    """Returns the TTL for the copy of `key`. An expired key must still replace its old copy."""
    if key.deadline_s is None:
        return None
    return min(max(round((key.deadline_s - now_s) * 1000), 1), TTL_MS_MAX)
