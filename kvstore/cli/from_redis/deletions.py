"""Finds the keys that only the cluster has, and deletes those that Redis has deleted.

That Redis lacks a key proves nothing by itself: a gateway may have written the key, or Redis or
its primary may have restarted without its data. So a key is deleted only if the journal shows that
its present value came from the very process that now lacks it.
"""

from __future__ import annotations

from contextlib import aclosing, suppress
from typing import Final

from kvstore import ConditionFailed
from kvstore.cli.from_redis.copier import TTL_TOLERANCE_S
from kvstore.cli.from_redis.journal import Journal, JournalRecord, checksum
from kvstore.cli.from_redis.source import KEYS_PER_BATCH, RedisSource
from kvstore.cli.from_redis.tally import Tally
from kvstore.cli.from_redis.target import GatewayTarget
from kvstore.cli.from_redis.tasks import for_each, run_all

_RECORDS_AT_ONCE: Final = 4
_VALUES_AT_ONCE: Final = 64


class Deletions:
    """Handles the keys of one database that Redis does not have."""

    def __init__(
        self, source: RedisSource, target: GatewayTarget, database: int, tally: Tally
    ) -> None:
        self._source = source
        self._client = target.client
        self._layout = target.layout
        self._database = database
        self._tally = tally
        self._journal = Journal(source, target, database)
        self._has_kept = False

    async def follow(self) -> None:
        """Deletes the imported keys that Redis has deleted. Lists those that lack the proof."""
        await for_each(self._journal.records(), self._delete_proven, _RECORDS_AT_ONCE)
        if self._has_kept:  # only now is it known that no other record had the proof
            async for record in self._journal.records():
                await self._list_kept(record)

    async def _absent(self, record: JournalRecord) -> set[bytes]:
        """Returns the names in `record` that Redis lacks, if the record is about this server."""
        self._tally.advance()
        if not self._is_same_process(record) and record.address != str(self._source.address):
            return set()
        names = [name for name, _ in record.written]
        return set(await self._source.find_absent(self._database, names))

    def _is_same_process(self, record: JournalRecord) -> bool:
        return bool(record.run_id) and record.run_id == self._source.run_id

    async def _delete_proven(self, record: JournalRecord) -> None:
        absent = await self._absent(record)
        candidates = [each for each in record.written if each[0] in absent]
        gone: set[bytes] = set()

        async def delete(name: bytes, written: int) -> None:
            key = self._layout.key(self._database, name)
            found = await self._client.get_record(key)
            if found is None:
                gone.add(name)
            elif self._is_same_process(record) and checksum(found.value) == written:
                with suppress(ConditionFailed):
                    is_deleted = await self._client.delete(key, if_revision=found.mod_revision)
                    self._tally.deleted += is_deleted
                    gone.add(name)

        for start in range(0, len(candidates), _VALUES_AT_ONCE):
            await run_all(delete(*each) for each in candidates[start : start + _VALUES_AT_ONCE])
        self._has_kept = self._has_kept or gone != absent
        await self._forget(record, gone)

    async def _list_kept(self, record: JournalRecord) -> None:
        """Lists the keys of `record` that only the cluster has. They then no longer count as
        imported."""
        absent = await self._absent(record)
        is_same = self._is_same_process(record)
        reason = "it has changed in kvstore" if is_same else "Redis has restarted or failed over"
        problem = f"only in kvstore, and not deleted: {reason} since it was imported"
        await self._list_existing(sorted(absent), problem)
        await self._forget(record, absent)

    async def _forget(self, record: JournalRecord, names: set[bytes]) -> None:
        if names:
            rest = [each for each in record.written if each[0] not in names]
            await self._journal.put(record._replace(written=rest))

    async def list_extra_keys(self) -> None:
        """Lists all keys that only the cluster has, wherever they came from."""
        start, end = self._layout.key_range(self._database)
        names: list[bytes] = []

        async def list_batch() -> None:
            absent = await self._source.find_absent(self._database, names)
            await self._list_existing(list(absent), "only in kvstore")
            self._tally.advance()
            names.clear()

        async with aclosing(self._client.scan_keys(start=start, end=end)) as keys:
            async for key in keys:
                names.append(self._layout.name(self._database, key))
                if len(names) == KEYS_PER_BATCH:
                    await list_batch()
        if names:
            await list_batch()

    async def _list_existing(self, names: list[bytes], problem: str) -> None:
        """Lists the `names` that the cluster has, unless they are about to expire."""
        keys = [self._layout.key(self._database, name) for name in names]
        for name, left_s in zip(names, await run_all(map(self._client.ttl, keys)), strict=True):
            if left_s is None or left_s > TTL_TOLERANCE_S:
                self._tally.list_key(self._database, name, problem)
