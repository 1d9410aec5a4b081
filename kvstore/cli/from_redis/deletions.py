"""Finds the keys that only the cluster has, and deletes those that Redis has deleted.

That Redis lacks a key proves nothing by itself: a gateway may have written the key, or Redis or
its primary may have restarted without its data. So a key is deleted only if the journal shows that
its present value came from the very process that now lacks it. After a flush the copies are
kept too: the server may have been retired, and they may be the only ones.
"""

from __future__ import annotations

from contextlib import aclosing
from functools import partial
from typing import Final

from kvstore import AsyncTransaction
from kvstore.cli.from_redis.copier import TTL_TOLERANCE_S
from kvstore.cli.from_redis.journal import Entry, Journal, KeyState
from kvstore.cli.from_redis.source import KEYS_PER_BATCH, RedisSource
from kvstore.cli.from_redis.tally import Tally
from kvstore.cli.from_redis.target import GatewayTarget
from kvstore.cli.from_redis.tasks import for_each, run_all

_BATCHES_AT_ONCE: Final = 4
_VALUES_AT_ONCE: Final = 64
_FLUSHED: Final = (
    "only in kvstore, and not deleted: Redis has been flushed; --overwrite deletes the keys"
    " that only imports have written"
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

    async def follow(self, *, follows_flush: bool) -> None:
        """Deletes the imported keys that Redis has deleted. Lists those that lack the proof.

        Without `follows_flush`, deletes nothing if a flush has left the server empty.
        """
        follow_batch = partial(self._follow_batch, follows_flush=follows_flush)
        await for_each(self._journal.entries(), follow_batch, _BATCHES_AT_ONCE)

    async def _follow_batch(self, entries: list[Entry], *, follows_flush: bool) -> None:
        self._tally.advance()
        chosen = {each.name: each for each in entries if self._is_about_this_server(each)}
        absent = await self._source.find_absent(self._database, list(chosen)) if chosen else ()
        may_delete = follows_flush or not (absent and await self._source.is_flushed())
        for start in range(0, len(absent), _VALUES_AT_ONCE):
            states = await self._journal.read(absent[start : start + _VALUES_AT_ONCE])
            by_proof: dict[bool, list[KeyState]] = {True: [], False: []}
            for each in states:
                if each.entry == chosen[each.name]:  # otherwise another import has seen to it
                    by_proof[self._is_same_process(chosen[each.name])].append(each)
            if may_delete:
                await self._delete(by_proof[True])
            else:
                await self._list_existing([each.name for each in by_proof[True]], _FLUSHED)
            await self._list_unproven(by_proof[False])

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
        def write(txn: AsyncTransaction[bytes], state: KeyState) -> None:
            if state.entry:
                entry = state.entry._replace(listed_for=self._source.run_id)
                txn.put(state.entry_key, entry.encode(), keep_ttl=True)

        await self._list_kept([each.name for each in states], "Redis has restarted or failed over")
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
        keys = [self._layout.key(self._database, name) for name in names]
        for name, left_s in zip(names, await run_all(map(self._client.ttl, keys)), strict=True):
            if left_s is None or left_s > TTL_TOLERANCE_S:
                self._tally.list_key(self._database, name, problem)
