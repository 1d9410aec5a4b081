"""Compares the keys of one database with the cluster's, and copies those that differ.

Nothing else tracks progress: a repeated import finds the keys that an earlier one has copied.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import closing
from typing import Final, NamedTuple

from kvstore import Record
from kvstore.cli.from_redis.elements import Digest, Elements
from kvstore.cli.from_redis.journal import Journal
from kvstore.cli.from_redis.source import KINDS, KeyChanged, RedisSource, SourceKey
from kvstore.cli.from_redis.spool import Spool
from kvstore.cli.from_redis.tally import Tally
from kvstore.cli.from_redis.target import GatewayTarget, collection_length
from kvstore.cli.from_redis.tasks import for_each, run_all
from kvstore.redis.core.layout import DATABASES, ValueType, pack_value, unpack_value
from kvstore.redis.core.replies import RedisError
from kvstore.redis.core.store import TTL_MS_MAX, ttl_s

TTL_TOLERANCE_S: Final = 2.0
"""TTLs that differ by less count as equal. A copy's TTL starts only when the write is applied."""
_HYPERLOGLOG_HEADERS: Final = (b"HYLL\0\0\0\0", b"HYLL\1\0\0\0")
_BATCHES_AT_ONCE: Final = 4
_LARGE_AT_ONCE: Final = 8
_ATTEMPTS_MAX: Final = 3
"""How often to read a collection that is replaced while it is being read."""


class _Copy(NamedTuple):
    """A key of the server, and its form in the cluster."""

    source: SourceKey
    key: bytes
    stored: bytes | None
    """The value, unless the collection must be read in pages or stored in pages."""


class DatabaseCopier:
    """Copies one database. With `only_verifies`, lists the keys that differ instead."""

    def __init__(
        self,
        source: RedisSource,
        target: GatewayTarget,
        database: int,
        tally: Tally,
        *,
        only_verifies: bool,
    ) -> None:
        self._source = source
        self._target = target
        self._database = database
        self._tally = tally
        self._only_verifies = only_verifies
        self._journal = Journal(source, target, database)
        self._large_turns = asyncio.Semaphore(_LARGE_AT_ONCE)

    async def run(self) -> None:
        """Goes through all keys of the server's database."""
        await for_each(self._source.scan(self._database), self._copy_batch, _BATCHES_AT_ONCE)

    async def _copy_batch(self, names: list[bytes]) -> None:
        if self._database >= DATABASES:
            for name in names:
                self._leave_out(name, f"the gateway has only the databases 0 to {DATABASES - 1}")
            self._tally.advance(len(names))
        else:
            await self._copy_keys(names, _ATTEMPTS_MAX)

    async def _copy_keys(self, names: list[bytes], attempts: int) -> None:
        target = self._target
        async for keys in self._source.read(self._database, names, target.store.value_bytes_max):
            copies = await self._convert(keys)
            records = await target.client.get_many_records([each.key for each in copies])
            large = [each for each in copies if each.stored is None]
            await self._copy_small([each for each in copies if each.stored is not None], records)
            self._tally.advance(len(keys) - len(large))
            replaced = await run_all(self._try_large(each, records.get(each.key)) for each in large)
            for each, is_replaced in zip(large, replaced, strict=True):
                if is_replaced and attempts > 1:
                    await self._copy_keys([each.source.name], attempts - 1)
                elif is_replaced:
                    self._leave_out(each.source.name, "it keeps being replaced; import again")

    async def _convert(self, keys: list[SourceKey]) -> list[_Copy]:
        """Returns the `keys` that a gateway can hold, and lists the others."""
        store, copies = self._target.store, []
        small = [each for each in keys if each.type_name != b"string" and each.value is not None]
        values = await self._target.encode([(KINDS[each.type_name], each.value) for each in small])
        encoded = {each.name: stored for each, stored in zip(small, values, strict=True)}
        for each in keys:
            try:
                if each.type_name == b"string":
                    store.check_size(each.length)
                    stored: bytes | None = pack_value(ValueType.STRING, each.value)
                elif each.type_name in KINDS:
                    stored = encoded.get(each.name)
                else:
                    raise RedisError(f"the gateway lacks the type {each.type_name.decode()}")
                store.check_size(len(stored or b""))
                copies.append(_Copy(each, store.key(self._database, each.name), stored))
            except RedisError as problem:
                self._leave_out(each.name, str(problem))
        return copies

    def _leave_out(self, name: bytes, reason: str) -> None:
        self._tally.list_key(self._database, name, f"not copied: {reason.removeprefix('ERR ')}")

    # --- values that are one record

    async def _copy_small(self, copies: list[_Copy], records: dict[bytes, Record]) -> None:
        equal, different = [], []
        for each in copies:
            record = records.get(each.key)
            if record is not None and await self._has_same_value(each, record):
                equal.append((each, record))
            else:
                different.append(each)
        expiring = [pair for pair in equal if pair[1].expiry_ms or pair[0].source.deadline_s]
        self._tally.unchanged += len(equal) - len(expiring)
        await run_all(self._copy_ttl(c.source, c.key, record) for c, record in expiring)
        if self._only_verifies:
            for each in different:
                self._list_difference(each.source, records.get(each.key))
            return
        await self._journal.add((each.source.name, each.stored or b"") for each in different)
        by_ttl: dict[int | None, dict[bytes, bytes]] = {}
        now_s = time.monotonic()
        for source, key, stored in different:
            by_ttl.setdefault(_ttl_ms(source, now_s), {})[key] = stored or b""
        await run_all(self._put(values, ttl_s(ttl_ms)) for ttl_ms, values in by_ttl.items())
        self._tally.copied += len(different)

    async def _put(self, values: dict[bytes, bytes], ttl: float | None) -> None:
        if len(values) == 1:  # most keys with a TTL; a single put costs less
            await self._target.client.put(*values.popitem(), ttl=ttl)
        else:
            await self._target.client.put_many(values, ttl=ttl)

    async def _has_same_value(self, copy: _Copy, record: Record) -> bool:
        if record.value == copy.stored:
            return True
        kind = KINDS[copy.source.type_name]
        if kind is ValueType.STRING:
            return _is_same_hyperloglog(record.value, copy.source.value)
        # Equal collections may differ in their bytes, for example in the order of a hash's fields.
        return await self._has_digest(copy.source, record, Digest(kind, copy.source.value))

    async def _has_digest(self, source: SourceKey, record: Record, digest: Digest) -> bool:
        return unpack_value(record.value)[0] is KINDS[source.type_name] and (
            digest.value == await self._target.digest(self._database, source.name, record.value)
        )

    async def _copy_ttl(self, source: SourceKey, key: bytes, record: Record) -> None:
        """Finishes a key whose value is equal on both sides."""
        if await self._has_same_ttl(source, key, record):
            self._tally.unchanged += 1
        elif self._only_verifies:
            self._tally.list_key(self._database, source.name, "the TTL differs")
        else:
            ttl = ttl_s(_ttl_ms(source, time.monotonic()))
            if await self._target.client.touch(key, ttl):
                self._tally.copied += 1
            else:  # the old TTL has just ended
                await self._copy_keys([source.name], 1)

    async def _has_same_ttl(self, source: SourceKey, key: bytes, record: Record) -> bool:
        if source.deadline_s is None or not record.expiry_ms:
            return source.deadline_s is None and not record.expiry_ms
        longest_ms = _ttl_ms(source, time.monotonic()) or 0
        left_s = await self._target.client.ttl(key)
        shortest_ms = _ttl_ms(source, time.monotonic()) or 0
        if longest_ms == TTL_MS_MAX:  # each import would reduce this TTL to a later time
            shortest_ms //= 2
        return left_s is not None and (
            shortest_ms / 1000 - TTL_TOLERANCE_S <= left_s <= longest_ms / 1000 + TTL_TOLERANCE_S
        )

    def _list_difference(self, source: SourceKey, record: Record | None) -> None:
        if source.deadline_s is None or source.deadline_s > time.monotonic() + TTL_TOLERANCE_S:
            problem = "only in Redis" if record is None else "the value differs"
            self._tally.list_key(self._database, source.name, problem)

    # --- large collections and streams

    async def _try_large(self, copy: _Copy, record: Record | None) -> bool:
        """Copies a collection. Returns True if Redis has replaced or deleted it meanwhile."""
        try:
            async with self._large_turns:
                await self._copy_large(copy.source, copy.key, record)
        except KeyChanged:
            return True
        except RedisError as problem:
            self._leave_out(copy.source.name, str(problem))
        finally:
            self._tally.unfinished.pop(copy.source.name, None)
        self._tally.advance(1)
        return False

    async def _copy_large(self, source: SourceKey, key: bytes, record: Record | None) -> None:
        if record is not None and await self._has_same_elements(source, record):
            await self._copy_ttl(await self._with_current_ttl(source), key, record)
        elif self._only_verifies:
            self._list_difference(await self._with_current_ttl(source), record)
        else:
            with closing(Spool(KINDS[source.type_name])) as spool:
                async for elements in self._read_large(source, spool):
                    await self._target.add_to_spool(spool, elements)
                if not spool.count and spool.kind is not ValueType.STREAM:
                    raise KeyChanged
                await self._write_large(await self._with_current_ttl(source), spool)

    async def _has_same_elements(self, source: SourceKey, record: Record) -> bool:
        kind = KINDS[source.type_name]
        if collection_length(record.value, kind) != source.length:
            return False
        digest = Digest(kind)
        with closing(Spool(kind)) as spool:
            async for elements in self._read_large(source, spool):
                digest.add(elements)
        return await self._has_digest(source, record, digest)

    async def _read_large(self, source: SourceKey, spool: Spool) -> AsyncIterator[Elements]:
        """Yields each element of a collection once. That counts as half of the key's work."""
        count = 0
        async for page in self._source.pages(self._database, source):
            elements = spool.without_repeats(page)
            yield elements
            count += len(elements)
            self._tally.advance_within(source.name, min(count / (source.length or 1), 1) / 2)

    async def _with_current_ttl(self, source: SourceKey) -> SourceKey:
        """Reads the TTL again. Raises KeyChanged, since the pages of a deleted key just end."""
        return source._replace(
            deadline_s=await self._source.deadline_s(self._database, source.name)
        )

    async def _write_large(self, source: SourceKey, spool: Spool) -> None:
        def advance(entries: int) -> None:
            self._tally.advance_within(source.name, (1 + entries / (spool.count or 1)) / 2)

        target = self._target
        staged = await target.stage(self._database, source.name, spool, advance)
        await self._journal.add([(source.name, await target.client.get(staged) or b"")])
        await target.publish(self._database, source.name, staged, _ttl_ms(source, time.monotonic()))
        self._tally.copied += 1


def _is_same_hyperloglog(one: bytes, other: bytes) -> bool:
    """Compares two HyperLogLogs without their cached counts, which even PFCOUNT changes."""
    return one[:8] == other[:8] and one[:8] in _HYPERLOGLOG_HEADERS and one[16:] == other[16:]


def _ttl_ms(key: SourceKey, now_s: float) -> int | None:
    """Returns the TTL for the copy of `key`. An expired key must still replace its old copy."""
    if key.deadline_s is None:
        return None
    return min(max(round((key.deadline_s - now_s) * 1000), 1), TTL_MS_MAX)
