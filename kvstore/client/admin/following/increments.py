"""Reads the differences between successive states of a cluster, for mirrors and backups.

A *mark* is a snapshot of the whole cluster. The *increment* of a mark has each key that changed
since the previous mark, once, with its record at the mark or its absence. Applied to a copy of the
previous mark, or of any state between the two, in any order and any number of times, the increment
gives the state at the mark. The exception is a key whose TTL has ended: a snapshot hides such a key
before the log removes it, so its absence comes with a later increment.

```python
increments = Increments(client)
await increments.start(saved_position)
while True:
    if await increments.has_changes():
        async with increments.mark() as mark:
            async for entries in mark.changes():
                ...
            save(mark.position)
            increments.advance(mark)
```

After Unavailable, ResourceExhausted or SnapshotExpired, take another mark: the keys stay noted.
After HistoryGone, call `restart`, and compare or copy all keys. SourceWentBack is final.

A watch only notes which keys change; their records come from the next snapshot. Replaying the
changes themselves shows states that never existed, even if it keeps transactions whole, because an
effect in one partition can arrive before its cause in another.
"""

from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import aclosing, asynccontextmanager
from dataclasses import replace
from itertools import islice
from typing import NamedTuple

from kvstore.client.admin.following.changed_keys import ChangedKeys
from kvstore.client.admin.following.positions import (
    WITNESSES_MAX,
    Position,
    SourceWentBack,
    Witness,
)
from kvstore.client.admin.following.source_logs import have_restarted, require_same_logs
from kvstore.client.async_reader import AsyncReader
from kvstore.client.dispatch.cluster_view import ClusterView
from kvstore.client.dispatch.core import ClientCore
from kvstore.client.rights import fetch_rights
from kvstore.client.scan.range_ops import all_or_first_error
from kvstore.client.snapshot.coordinator import take_snapshot
from kvstore.client.snapshot.snapshot import AsyncSnapshot
from kvstore.client.snapshot.views import CALLS_MAX, KEYS_AT_ONCE, SnapshotViews
from kvstore.client.values import value_of
from kvstore.cluster.ids import PartitionId
from kvstore.cluster.partition.map import ClusterMap
from kvstore.cluster.watermarks import Watermark
from kvstore.codec.record import Record, decode_record
from kvstore.errors import HistoryGone, HistoryRolledBack, Unavailable


class Entry(NamedTuple):
    """A key at a mark."""

    key: bytes
    partition: int
    record: Record | None
    """None if the key is absent. As in a backup, `expiry_ms` is the TTL that remains."""


class Mark:
    """A snapshot of a cluster, with the keys that have changed since the previous mark."""

    def __init__(
        self,
        core: ClientCore,
        views: SnapshotViews,
        prefix: bytes,
        since: Position,
        changed: ChangedKeys,
    ) -> None:
        self.revisions = {partition: views.revisions[partition] for partition in since.revisions}
        self.clocks_ms: Mapping[int, int] = views.clocks_ms
        """The clock of each partition, by which TTLs are measured."""
        self._core = core
        self._views = views
        self._prefix = prefix
        self._since = since
        self._changed = changed
        self._witnesses = {each.key: each for each in since.witnesses}

    @property
    def position(self) -> Position:
        """The position of a copy that has applied this mark. Read it after the changes."""
        witnesses = tuple(self._witnesses.values())
        return replace(self._since, revisions=self.revisions, witnesses=witnesses)

    async def changes(self, more_keys: Iterable[bytes] = ()) -> AsyncGenerator[list[Entry]]:
        """Yields the increment, and the entries of `more_keys`, in batches of bounded size."""
        wanted = {each: dict.fromkeys(keys) for each, keys in self._changed.by_partition.items()}
        for key in more_keys:
            wanted.setdefault(self._views.dispatcher.partition_of(key), {})[key] = None
        left = {partition: list(keys) for partition, keys in wanted.items() if keys}
        while left:
            reads = [self._read_some(*each) for each in islice(left.items(), CALLS_MAX)]
            entries = [entry for found in await all_or_first_error(reads) for entry in found]
            left = {partition: keys for partition, keys in left.items() if keys}
            self._choose_witnesses(entries)
            yield entries

    async def scan(self, start: bytes = b"") -> AsyncGenerator[Entry]:
        """Yields all keys with the prefix from `start` on, in order."""
        snapshot = AsyncSnapshot(self._core, b"", value_of, None, self._views)
        partition_of = self._views.dispatcher.partition_of
        async with aclosing(snapshot.scan_records(prefix=self._prefix, start=start)) as rows:
            async for key, record in rows:
                yield self._entry(key, partition_of(key), record)

    async def readable(self, keys: list[bytes]) -> list[bytes]:
        """Returns those of `keys` that the user may read, or all if the cluster does not say."""
        return [*filter((await fetch_rights(self._core)).may_read, keys)]

    async def read(self, key: bytes) -> Entry:
        """Returns the entry of any `key`, even outside the prefix."""
        (entry,) = await self._read_some(self._views.dispatcher.partition_of(key), [key])
        return entry

    async def _read_some(self, partition: int, keys: list[bytes]) -> list[Entry]:
        """Reads as many of `keys` as fit into one response, and removes them from the list."""
        asked = keys[: -KEYS_AT_ONCE - 1 : -1]
        _dispatcher, deadline_s = await self._core.begin(None)
        records = await self._views.first_records(PartitionId(partition), asked, deadline_s)
        del keys[len(keys) - len(records) :]
        return [
            self._entry(key, partition, None if record is None else decode_record(record))
            for key, record in zip(asked, records, strict=False)
        ]

    def _entry(self, key: bytes, partition: int, record: Record | None) -> Entry:
        if record is not None and record.expiry_ms:
            record = replace(record, expiry_ms=max(1, record.expiry_ms - self.clocks_ms[partition]))
        return Entry(key, partition, record)

    def _choose_witnesses(self, entries: Sequence[Entry]) -> None:
        """Replaces the oldest witnesses by new keys, which are the least likely to change again."""
        created: dict[bytes, Witness] = {}
        changed: dict[bytes, Witness] = {}
        for key, _partition, record in entries:
            self._witnesses.pop(key, None)
            if record is not None and Witness.is_suitable(key, record):
                chosen = created if record.version == 1 else changed
                if len(chosen) < WITNESSES_MAX // 2:
                    chosen[key] = Witness(key, record.mod_revision)
        self._witnesses = dict(islice((created | changed | self._witnesses).items(), WITNESSES_MAX))


class Increments:
    """Follows the keys with one prefix from mark to mark. Call `start`, and finally `close`."""

    def __init__(
        self,
        client: AsyncReader[bytes],
        prefix: bytes = b"",
        *,
        ignores: Callable[[bytes], bool] = lambda _key: False,
        needs_proof: bool = False,
    ) -> None:
        """The changes of the keys for which `ignores` returns True are part of no increment. With
        `needs_proof`, a rollback that the nodes cannot rule out raises HistoryGone."""
        self._needs_proof = needs_proof
        self.position: Position
        """The position from which the next increment starts."""
        self.restarts = 0
        """Counts the restarts of the cluster, each of which may have lost writes that followed the
        position of that time. A snapshot from before one may have such writes."""
        self._client = client
        self._core = client._core
        self._prefix = prefix
        self._ignores = ignores
        self._changed = ChangedKeys(client, prefix, lambda change: not ignores(change.key))

    async def start(self, since: Position | None = None) -> None:
        """Begins to note the changes after the position `since`, or from now on."""
        if since is None:
            cluster = await self._cluster_map()
            self.position = Position(cluster.cluster_id, cluster.recovery_index, {})
            await self.restart()
        else:
            # Nobody notes the changes of an ignored key, so each would look like a rollback.
            witnesses = tuple(each for each in since.witnesses if not self._ignores(each.key))
            self.position = replace(since, witnesses=witnesses)
            await self._require_reached(self.position)
            await self._changed.start(since.revisions)

    async def restart(self, since: Position | None = None) -> None:
        """Skips the changes from `since`, by default the current position, until now.

        Raises SourceWentBack if the cluster may have lost writes from before that position.
        """
        self.position = since or self.position
        try:
            revisions = await self._changed.start(None)
            self.position.require_same_cluster(await self._cluster_map())
            self.position.require_reached(revisions)
            for witness in self.position.witnesses:
                record = await self._client.get_record(witness.key)
                witness.require_intact(record, may_have_changed=True)
        except BaseException:
            self.close()  # the noted keys no longer follow from the position
            raise
        self.position = replace(self.position, revisions=revisions, witnesses=())

    def close(self) -> None:
        """Stops watching the cluster."""
        self._changed.close()

    async def require_own_cluster(self) -> None:
        """Raises ClusterReplaced if earlier calls have met only another cluster. Those calls raise
        Unavailable, as in an outage."""
        (await self._cluster_view()).require_own_cluster()

    async def wait_for_change(self) -> None:
        """Waits until the next mark is known to have changes, or to raise an error."""
        await self._changed.wait_for_change()

    async def require_same_history(self, since: Position) -> None:
        """Raises SourceWentBack if the cluster has lost writes from before `since`. Needs no
        `start`, and none of the cluster's past changes."""
        await self._require_reached(since)
        await self._current_watermarks(await self._cluster_view(), since)

    async def has_changes(self, *, checks_logs: bool = False) -> bool:
        """Returns whether a key has changed since `position`. Pauses no writes.

        If none has, `position` advances to the present, so that the history reaches back to it.
        Only with `checks_logs` does that rule out a rollback whose revisions were used again.
        """
        if not self._changed:
            revisions = await self._changed.current_revisions()
            if checks_logs:
                await self._require_same_logs(await self._cluster_view())
            await self._catch_up(revisions)
            if not self._changed:
                self.position = replace(self.position, revisions=revisions)
        return bool(self._changed)

    @asynccontextmanager
    async def mark(self, on_snapshot: Callable[[], None] = lambda: None) -> AsyncIterator[Mark]:
        """Takes a mark, which can be read until the end of the block.

        Calls `on_snapshot` as soon as the state of the mark is fixed.
        """
        views = await take_snapshot(self._core, None)
        try:
            on_snapshot()
            await self._require_same_logs(views.dispatcher.cluster)
            mark = Mark(self._core, views, self._prefix, self.position, self._changed)
            await self._catch_up(mark.revisions)
            found = await all_or_first_error(mark.read(e.key) for e in self.position.witnesses)
            for witness, entry in zip(self.position.witnesses, found, strict=True):
                witness.require_intact(entry.record, may_have_changed=witness.key in self._changed)
            yield mark
        finally:
            await views.close()

    def advance(self, mark: Mark) -> None:
        """Makes the next increment start at `mark`. Call it once the mark's increment is stored."""
        self.position = mark.position
        self._changed.forget(mark.revisions)

    async def _require_same_logs(self, cluster: ClusterView) -> None:
        watermarks = await self._current_watermarks(
            cluster, self.position, needs_proof=self._needs_proof
        )
        if have_restarted(cluster.map, self.position.watermarks, watermarks):
            # The watch was ahead of the watermarks, and would skip revisions that are used again.
            self.restarts += 1
            await self._changed.start(self.position.revisions)
        self.position = replace(self.position, watermarks=watermarks)

    async def _current_watermarks(
        self, cluster: ClusterView, since: Position, *, needs_proof: bool = False
    ) -> dict[int, Watermark]:
        try:
            return await require_same_logs(cluster, since.watermarks, needs_proof=needs_proof)
        except SourceWentBack, Unavailable, HistoryGone:  # all logs begin anew at a recovery
            since.require_same_cluster(await self._cluster_map())
            raise

    async def _catch_up(self, revisions: Mapping[int, int]) -> None:
        self.position.require_reached(revisions)
        try:
            await self._changed.catch_up(revisions)
        except HistoryGone as problem:
            await self._require_reached(self.position)
            if isinstance(problem, HistoryRolledBack):  # new writes may have hidden that by now
                raise SourceWentBack(f"the source was rolled back: {problem.reason}") from None
            raise HistoryGone(problem.reason) from None

    async def _require_reached(self, since: Position) -> None:
        since.require_same_cluster(await self._cluster_map())
        since.require_reached(await self._changed.current_revisions())

    async def _cluster_view(self) -> ClusterView:
        dispatcher, _deadline_s = await self._core.begin(None)
        return dispatcher.cluster

    async def _cluster_map(self) -> ClusterMap:
        dispatcher, _deadline_s = await self._core.begin_with_fresh_map(None)
        return dispatcher.cluster.map
