"""Notices the keys that change only in a standby.

A standby's TTLs run on while the source's stand still, as they do in a failover.
The mirror copies such keys again. But a *stray write*, by another client, may be the only copy of
an acknowledged write, so the mirror looks for stray writes before each write of its own.

Events name no writer, so they only nominate keys. The proof is in the mirror's state: a key has a
stray write if it has changed after the revisions `checked`, into something that the mirror's
unfinished work does not explain. A scan finds the same puts without any history, but no deletes.
"""

from collections import Counter
from collections.abc import AsyncGenerator, Iterable, Mapping
from contextlib import aclosing
from itertools import islice
from typing import Any, Final

from xxhash import xxh3_64

from kvstore import Change, ChangeKind, Delete, HistoryGone, Record
from kvstore.client.admin.following.changed_keys import ChangedKeys
from kvstore.codec.routing import partition_for
from kvstore.datatools.bulk.rows import Update, is_state_key
from kvstore.datatools.bulk.scratch import scratch_database
from kvstore.datatools.bulk.special_keys import is_gateway_key
from kvstore.datatools.mirror.sides import Warn, add_label, current_revisions, label_errors
from kvstore.datatools.mirror.stored_increment import StoredIncrement
from kvstore.datatools.mirror.target import MirrorTarget, Write
from kvstore.gateways.redis.tree.layout import is_sweeper_key

DIGEST_BYTES: Final = 8
_EXPECTED_MAX: Final = 100_000
"""How many of the mirror's writes may await their events. Further ones are read back."""
KEYS_AT_ONCE: Final = 256
_SCHEMA: Final = "CREATE TABLE own (digest BLOB PRIMARY KEY) WITHOUT ROWID"

Found = tuple[bytes, Record | None]
"""A key of the target with its record, or None if the key was deleted."""


def digests(updates: Iterable[Update]) -> bytes:
    """Returns what the state must hold as `unfinished` before the mirror sends `updates`."""
    return b"".join(_digest(each.key, each.value, each.ttl_ms) for each in updates)


def _digest(key: bytes, value: bytes | None, ttl_ms: int) -> bytes:
    digest = xxh3_64(b"%d %d %d %b" % (value is None, ttl_ms > 0, len(key), key))
    digest.update(value or b"")
    return digest.digest()


class StrayChanges:
    """The changes of a claimed target that its mirror has not made. Call `start`, and `close`."""

    def __init__(self, target: MirrorTarget, stored: StoredIncrement, warn: Warn) -> None:
        self.has_gap = False
        """Whether the target's history has lacked some changes, until `skip` is called."""
        self._target, self._stored, self._warn = target, stored, warn
        self._changed = ChangedKeys(target.client, target.prefix, self._note)
        self._since: Mapping[int, int] | None = None
        """The revisions after which changes are noted. None if the target keeps no history."""
        self._expected = Counter[tuple[object, ChangeKind]]()
        self._nominated: dict[bytes, Change[Any]] = {}
        """The latest put or delete of each key that the mirror has not expected."""
        target.on_write = self._expect

    async def start(self, since: Mapping[int, int] | None) -> None:
        """Notes the changes after the target's revisions `since`, or from now on."""
        self._nominated, self.has_gap = {}, False
        self.expect_nothing()
        await self._watch(since)

    async def _watch(self, since: Mapping[int, int] | None) -> None:
        try:
            with label_errors("target"):
                self._since = await self._changed.start(since)
        except HistoryGone as problem:
            self._since = None
            self._warn(
                "keys that expire or are deleted only in the standby go unnoticed, and without"
                f" --read-only each increment scans the standby: {problem}"
            )

    def close(self) -> None:
        """Stops watching the target."""
        self._changed.close()

    def do_without_history(self) -> None:
        """Stops watching the target, so that `find` scans it."""
        self.close()
        self._since, self.has_gap = None, True

    def expect_nothing(self) -> None:
        """Forgets the mirror's writes that have had no event. A failed write may never have one."""
        self._expected.clear()

    async def collect(self) -> tuple[list[bytes], dict[int, int] | None]:
        """Returns the changed keys, and the revisions for `forget` once the keys are copied.

        Raises HistoryGone if the target keeps a history, but no longer has all these changes.
        """
        revisions = await self._catch_up()
        if self.has_gap and revisions is not None:
            gone = HistoryGone("it no longer has the changes since the mirror's position")
            raise add_label("target", gone)
        return [key for keys in self._changed.by_partition.values() for key in keys], revisions

    def forget(self, through: Mapping[int, int] | None) -> None:
        """Leaves the changes up to the revisions `through` out of `collect`."""
        if through is not None:
            self._changed.forget(through)

    async def skip(self) -> dict[int, int] | None:
        """Leaves all changes so far to a full copy, and returns the revisions that cover them."""
        self.forget(revisions := await self._catch_up())
        self.has_gap = False
        return revisions

    async def revisions(self) -> dict[int, int]:
        """Returns the target's revisions, up to which a later `find` misses no write."""
        if (revisions := await self._catch_up()) is not None:
            return revisions
        with label_errors("target"):
            return await current_revisions(self._target.client, self._target.prefix)

    async def find(self) -> AsyncGenerator[Found]:
        """Yields the keys with a stray write. Call `revisions` first."""
        state = self._target.state
        if state.checked is None:
            return
        with scratch_database(_SCHEMA) as own:
            is_loaded = False
            async with aclosing(self._changed_after(state.checked)) as changed:
                async for key, record in changed:
                    # The sweeper's keys are absent while an increment is applied (bulk/writer.py).
                    if is_gateway_key(key, record) or (record is None and is_sweeper_key(key)):
                        continue
                    if not is_loaded:
                        async for some in self._unfinished_work():
                            starts = range(0, len(some), DIGEST_BYTES)
                            rows = ((some[at : at + DIGEST_BYTES],) for at in starts)
                            own.executemany("REPLACE INTO own VALUES (?)", rows)
                        is_loaded = True
                    digest = _digest(
                        key, *((record.value, record.expiry_ms) if record else (None, 0))
                    )
                    if not own.execute("SELECT 1 FROM own WHERE digest = ?", (digest,)).fetchone():
                        yield key, record

    async def _unfinished_work(self) -> AsyncGenerator[bytes]:
        state = self._target.state
        yield state.unfinished
        if state.has_whole_increment:
            async for batch in self._stored.batches():
                yield digests(batch)

    async def _changed_after(self, checked: Mapping[int, int]) -> AsyncGenerator[Found]:
        """Yields the keys that were put or deleted after the revisions `checked`."""
        target, since = self._target, self._since
        self._nominated = {
            key: each
            for key, each in self._nominated.items()
            if each.revision > checked[each.partition]
        }
        changes = list(self._nominated.values())
        with label_errors("target"):
            for start in range(0, len(changes), KEYS_AT_ONCE):
                some = changes[start : start + KEYS_AT_ONCE]
                records = await target.client.get_many_records(each.key for each in some)
                for each in some:
                    if each.key in records or each.kind is ChangeKind.DELETE:  # or else it expired
                        yield each.key, records.get(each.key)
            has_events = since is not None and all(since[p] <= at for p, at in checked.items())
            if has_events or target.state.is_protected:
                return
            partitions = len((await target.client.cluster_map()).partitions)
            async with aclosing(target.client.scan_records(prefix=target.prefix)) as rows:
                async for key, record in rows:
                    is_later = record.mod_revision > checked[partition_for(key, partitions)]
                    if is_later and not (is_state_key(key) or key in self._nominated):
                        yield key, record

    async def _catch_up(self) -> dict[int, int] | None:
        """Notes all acknowledged writes, and returns their revisions. None without a history."""
        while self._since is not None:
            try:
                with label_errors("target"):
                    revisions = await self._changed.current_revisions()
                    await self._changed.catch_up(revisions)
            except HistoryGone:
                # A scan will find the puts again.
                deletes = (e for e in self._nominated.items() if e[1].kind is ChangeKind.DELETE)
                self._nominated, self.has_gap = dict(islice(deletes, _EXPECTED_MAX)), True
                await self._watch(None)
            else:
                self.expect_nothing()  # the delete of an absent key has no event
                return revisions
        return None

    def _expect(self, write: Write) -> None:
        if self._since is not None and len(self._expected) < _EXPECTED_MAX:
            kind = ChangeKind.DELETE if isinstance(write, Delete) else ChangeKind.PUT
            self._expected[write.key, kind] += 1

    def _note(self, change: Change[Any]) -> bool:
        """Each write of the mirror explains one event, so any other write leaves one too many."""
        event = change.key, change.kind
        if left := self._expected.pop(event, 0):
            if left > 1:
                self._expected[event] = left - 1
            return False
        if is_state_key(change.key):
            return False
        if change.kind is ChangeKind.EXPIRY:
            self._nominated.pop(change.key, None)
        else:
            self._nominated[change.key] = change
        return True
