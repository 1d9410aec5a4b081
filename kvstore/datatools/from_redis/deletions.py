"""Finds the keys that only the cluster has, and deletes those that Redis has deleted.

That Redis lacks a key proves nothing by itself: a gateway may have written the key, or Redis or
its primary may have restarted without its data. So a key is deleted only if the journal shows that
its present value came from the very process that now lacks it. If Redis has lost most of a
database, as in a flush, the copies are kept too: the server may have been retired, and they may be
the only ones.
"""

import asyncio
from contextlib import aclosing
from functools import partial
from typing import Final

from kvstore import AsyncTransaction
from kvstore.datatools.from_redis.copier import TTL_TOLERANCE_S
from kvstore.datatools.from_redis.entry import Entry
from kvstore.datatools.from_redis.journal import Journal, KeyState
from kvstore.datatools.from_redis.source import KEYS_PER_BATCH, RedisSource
from kvstore.datatools.from_redis.tally import Tally
from kvstore.datatools.from_redis.target import GatewayTarget
from kvstore.datatools.from_redis.tasks import for_each, run_all

_BATCHES_AT_ONCE: Final = 4
_VALUES_AT_ONCE: Final = 64
_FEW_KEYS: Final = 20
"""So many copies are deleted even if they are most of a database, as in a queue that drains."""
_FLUSHED: Final = (
    "only in kvstore, and not deleted: Redis has been flushed, or has lost most of this database;"
    " --overwrite deletes the keys that only imports have written"
)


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
        self._has_lost_most: bool | None = None
        self._counting = asyncio.Lock()

    async def follow(self, *, follows_flush: bool) -> None:
        """Deletes the imported keys that Redis has deleted. Lists those that lack the proof.

        Without `follows_flush`, deletes nothing if that would be most of the database.
        """
        follow_batch = partial(self._follow_batch, follows_flush=follows_flush)
        await for_each(self._journal.entries(), follow_batch, _BATCHES_AT_ONCE)

    async def _follow_batch(self, entries: list[Entry], *, follows_flush: bool) -> None:
        self._tally.advance()
        chosen = {each.name: each for each in entries if self._is_about_this_server(each)}
        absent = await self._source.find_absent(self._database, list(chosen)) if chosen else ()
        may_delete = follows_flush or not (absent and await self._is_flushed())
        for start in range(0, len(absent), _VALUES_AT_ONCE):
            states = await self._journal.read(absent[start : start + _VALUES_AT_ONCE])
            by_proof: dict[bool, list[KeyState]] = {True: [], False: []}
            for each in states:
                if each.entry == chosen[each.name]:  # otherwise another import has seen to it
                    by_proof[self._is_same_process(chosen[each.name])].append(each)
            kept = [
                each
                for each in by_proof[True]
                if each.record and not follows_flush and (not may_delete or _was_kept(each.entry))
            ]
            await self._delete([each for each in by_proof[True] if each not in kept])
            await self._list_existing([each.name for each in kept], _FLUSHED)
            await self._note_listed([each for each in kept if not _was_kept(each.entry)])
            await self._list_unproven(by_proof[False])

    async def _is_flushed(self) -> bool:
        async with self._counting:
            if self._has_lost_most is None:
                self._has_lost_most = await self._would_delete_most()
        return self._has_lost_most or await self._source.is_flushed()

    async def _would_delete_most(self) -> bool:
        """Returns whether Redis lacks most of the live copies that earlier imports have made."""
        lost, left = 0, -self._tally.added[self._database]
        async for entries in self._journal.entries():
            names = [e.name for e in entries if self._is_same_process(e) and not _was_kept(e)]
            absent = await self._source.find_absent(self._database, names) if names else ()
            lost += len(await self._lasting(list(absent)))
            left += len(names) - len(absent)
            self._tally.advance()
        return lost > max(_FEW_KEYS, left)

    def _is_same_process(self, entry: Entry) -> bool:
        return bool(entry.run_id) and entry.run_id == self._source.run_id

    def _is_about_this_server(self, entry: Entry) -> bool:
        """Whether a key came from this process, or from one that it has replaced and is unlisted.

        The keys of an unrelated server, such as another primary of a Redis Cluster, are left alone.
        """
        source = self._source
        if (
            entry.address == str(source.address)
            or entry.address in self._tally.overlapping
            or (entry.replication_id and entry.replication_id in source.history)
        ):
            return self._is_same_process(entry) or entry.listed_for != source.run_id
        if not self._is_same_process(entry):
            self._tally.unrelated.add(entry.address)
        return self._is_same_process(entry)

    async def _delete(self, states: list[KeyState]) -> None:
        """Deletes the entries, and the keys that only imports have written. Lists other keys."""

        def write(txn: AsyncTransaction[bytes], state: KeyState) -> None:
            txn.delete(state.entry_key)
            if state.name in imported:
                txn.delete(state.key)

        present = [each for each in states if each.record]
        foreign = await run_all(map(self._journal.foreign_write, present))
        imported = {each.name for each, reason in zip(present, foreign, strict=True) if not reason}
        changed = [each.name for each in present if each.name not in imported]
        await self._list_kept(changed, "it has changed in kvstore")
        done = await self._journal.commit(states, write)
        self._tally.deleted += len(imported & done)
        await self._list_kept(sorted(imported - done), "it has changed in kvstore")

    async def _list_unproven(self, states: list[KeyState]) -> None:
        await self._list_kept([each.name for each in states], "Redis has restarted or failed over")
        await self._note_listed(states)

    async def _note_listed(self, states: list[KeyState]) -> None:
        def write(txn: AsyncTransaction[bytes], state: KeyState) -> None:
            if state.entry:
                entry = state.entry._replace(listed_for=self._source.run_id)
                txn.put(state.entry_key, entry.encode(), keep_ttl=True)

        await self._journal.commit(states, write)

    async def _list_kept(self, names: list[bytes], reason: str) -> None:
        problem = f"only in kvstore, and not deleted: {reason} since it was imported"
        await self._list_existing(names, problem)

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
        for name in await self._lasting(names):
            self._tally.list_key(self._database, name, problem)

    async def _lasting(self, names: list[bytes]) -> list[bytes]:
        """Returns the `names` that the cluster has, and that are not about to expire."""
        keys = [self._layout.key(self._database, name) for name in names]
        ttls = zip(names, await run_all(map(self._client.ttl, keys)), strict=True)
        return [name for name, left_s in ttls if left_s is None or left_s > TTL_TOLERANCE_S]


def _was_kept(entry: Entry | None) -> bool:
    """Returns whether an earlier import has kept the key after a flush."""
    return entry is not None and entry.listed_for == entry.run_id
