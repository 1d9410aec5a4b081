"""Takes back the changes between two marks of a continuous backup, and keeps later writes.

An undo compares three states of each key: before the mistake, after it, and now. It then commits
one ordinary transaction, on the condition that the keys are still as it saw them.
"""

from __future__ import annotations

import sqlite3
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from enum import StrEnum, unique
from functools import partial
from typing import Final, NamedTuple

from kvstore import AsyncClient, AsyncTransaction, ConditionFailed, InvalidArgument, Record
from kvstore.client.lock_records import is_lock_record
from kvstore.codec.record import decode_record
from kvstore.codec.steps import LARGE_BYTES_MAX, LARGE_KEYS_MAX
from kvstore.codec.text import to_cell
from kvstore.datatools.archive.names import Increment
from kvstore.datatools.archive.reading import read_mark
from kvstore.datatools.bulk.rows import is_state_key
from kvstore.datatools.bulk.scratch import scratch_database
from kvstore.datatools.history.past import Past, clock_of, unexpired
from kvstore.datatools.history.selection import Selection
from kvstore.redis.core.layout import KeyLayout, ValueType, unpack_value
from kvstore.redis.tree.layout import PAGES, is_sweeper_key

_SCHEMA: Final = (
    "CREATE TABLE states (key BLOB PRIMARY KEY, after BLOB, before BLOB, found INTEGER)"
)
_CHANNELS: Final = KeyLayout(b"").channel(b"")
_KEYS_AT_ONCE: Final = 256
_ATTEMPTS_MAX: Final = 5


class CannotUndo(InvalidArgument):
    """No transaction can take these changes back, but `kvstore restore --replace` may."""


@unique
class Effect(StrEnum):
    """What an undo does to a key."""

    RESTORE = "restored"
    DELETE = "deleted"
    DONE = "unchanged"
    """Nothing: the key already has its old value, or would have expired by now."""
    CONFLICT = "changed_later"
    """Nothing: the key was written again after the mistake."""
    EXPIRING = "left_to_expire"
    """Nothing: the key is new and has a TTL, so it may be the registration of a live process."""


class Mistake(NamedTuple):
    """A key that differs between the two marks."""

    key: bytes
    before: Record | None
    revision: int
    """The key's revision after the mistake, or 0 if it was absent."""
    expiry_ms: int
    """The key's expiry after the mistake, or 0."""


class Step(NamedTuple):
    """A mistake, and the revision that its key has now: 0 if the key is absent."""

    mistake: Mistake
    revision: int


Plan = dict[Effect, list[Step]]


def written_back(plan: Plan) -> list[Step]:
    """Returns the keys that later writes gave their old states, if `plan` changes other keys.

    Such a write is either a repair by hand, or a part of a transaction that the undo would tear.
    """
    if not (plan[Effect.RESTORE] or plan[Effect.DELETE]):
        return []
    done = plan[Effect.DONE]
    return [each for each in done if each.revision or not _may_expire(each.mistake)]


class Undo:
    """The undo of the changes whose marks lie between two times. Call `plan`, and then `commit`."""

    def __init__(self, past: Past, since_ms: int, until_ms: int | None, now_ms: int) -> None:
        """Finds the two marks. Raises ConfigurationError if the backup does not cover a time."""
        before, first = past.around(since_ms - 1)
        # The time that `history` prints for the changes in a gap is the end of that gap.
        is_exact = first and first.time_ms == since_ms and first.interruption
        self.before: Increment = past.increment_at(
            before.time_ms if before and is_exact else since_ms - 1
        )
        self.after = past.newest if until_ms is None else past.increment_at(until_ms)
        self._past = past
        self._reaches_present = until_ms is None
        self._mark = past.mark_of(self.before)
        self._clocks = read_mark(past.timeline.store, past.newest) or past.mark_of(self.after)
        self._clocks_read_s = time.monotonic() - max(0, now_ms - self._clocks.time_ms) / 1000
        self._mistakes: list[Mistake] = []

    def load(self, selection: Selection) -> None:
        """Reads what has changed. Raises CannotUndo, or BrokenChain if changes are unknown."""
        size = 0
        with scratch_database(_SCHEMA) as database:
            for key, before, after in self._states(selection, database):
                if _is_back(before, after) or _is_transient(key, before, after):
                    continue
                if _is_collection(key, before, after):
                    raise CannotUndo(
                        f"key {to_cell(key)} belongs to a Redis collection, which can be restored"
                        " only with the prefix of its whole database"
                    )
                state = (after.mod_revision, after.expiry_ms) if after else (0, 0)
                self._mistakes.append(Mistake(key, before, *state))
                size += len(key) + (len(before.value) if before else 0)
                if len(self._mistakes) > LARGE_KEYS_MAX or size > LARGE_BYTES_MAX:
                    raise CannotUndo(
                        f"the changes exceed the {LARGE_KEYS_MAX:,} keys or {LARGE_BYTES_MAX >> 20}"
                        " MiB of one transaction: undo longer prefixes, one at a time"
                    )

    async def plan(self, client: AsyncClient, advance: Callable[[int], None]) -> Plan:
        """Compares the changes with the cluster. Raises CannotUndo if it has another history."""
        cluster = await client.cluster_map()
        if cluster.cluster_id != self._mark.cluster_id:
            raise CannotUndo(f"the backup is of another cluster, {self._mark.cluster_id}")
        if cluster.recovery_index != self._mark.recovery:
            raise CannotUndo("the cluster has been recovered since then")
        plan = await self._compare(client, self._mistakes, advance)
        return _with_races_as_conflicts(plan) if self._reaches_present else plan

    async def commit(self, client: AsyncClient, plan: Plan, *, skip_changed: bool) -> Plan:
        """Carries out `plan` in one transaction, and returns what was done.

        Raises ConditionFailed, and changes nothing, if keys were written again after the mistake
        and `skip_changed` is not set.
        """
        for _attempt in range(_ATTEMPTS_MAX):
            if plan[Effect.CONFLICT] and not skip_changed:
                break
            if not (steps := plan[Effect.RESTORE] + plan[Effect.DELETE]):
                return plan
            try:
                with suppress(ConditionFailed):
                    await client.run(partial(self._write, steps))
                    return plan
            except InvalidArgument as problem:
                raise CannotUndo(str(problem)) from problem
            again = await self._compare(client, [step.mistake for step in steps])
            again = _with_races_as_conflicts(again)
            kept: Plan = plan | {Effect.RESTORE: [], Effect.DELETE: []}
            plan = {effect: kept[effect] + again[effect] for effect in Effect}
        raise ConditionFailed(
            "keys were written again during the undo, so nothing was changed: run it again, and"
            " stop their writers if this repeats"
        )

    def _states(
        self, selection: Selection, database: sqlite3.Connection
    ) -> Iterator[tuple[bytes, Record | None, Record | None]]:
        """Yields each key that was written between the marks, with its records at both."""
        unknown = 0
        for increment, rows in self._past.layers(selection, self.after.number, self.before.number):
            if increment and increment.number > self.before.number:
                add = "INSERT OR IGNORE INTO states VALUES (?, ?, NULL, 0)"
                unknown += database.executemany(add, rows).rowcount
                continue
            complete = "UPDATE states SET before = ?, found = 1 WHERE key = ? AND NOT found"
            unknown -= database.executemany(complete, [row[::-1] for row in rows]).rowcount
            if not unknown:
                break
        for key, after, before, _found in database.execute("SELECT * FROM states ORDER BY key"):
            alive = unexpired(key, before, self._mark)
            yield key, decode_record(alive) if alive else None, after and decode_record(after)

    async def _compare(
        self,
        client: AsyncClient,
        mistakes: Sequence[Mistake],
        advance: Callable[[int], None] = lambda _keys: None,
    ) -> Plan:
        plan: Plan = {effect: [] for effect in Effect}
        for start in range(0, len(mistakes), _KEYS_AT_ONCE):
            batch = mistakes[start : start + _KEYS_AT_ONCE]
            records = await client.get_many_records([each.key for each in batch])
            for mistake in batch:
                now = records.get(mistake.key)
                plan[self._effect(mistake, now)].append(
                    Step(mistake, now.mod_revision if now else 0)
                )
            advance(start + len(batch))
        return plan

    def _effect(self, mistake: Mistake, now: Record | None) -> Effect:
        key, before, revision, expiry_ms = mistake
        if _is_back(before, now):
            return Effect.DONE
        is_gone = before is None or self._has_ended(key, before.expiry_ms)
        if is_gone and now is None:
            return Effect.DONE
        if is_gone and now is not None and now.expiry_ms:
            return Effect.EXPIRING
        has_expired = now is None and self._has_ended(key, expiry_ms)
        if (now.mod_revision if now else 0) != revision and not has_expired:
            return Effect.CONFLICT
        return Effect.DELETE if is_gone else Effect.RESTORE

    async def _write(self, steps: Sequence[Step], txn: AsyncTransaction[bytes]) -> None:
        for (key, before, *_after), revision in steps:
            if before is not None and not self._has_ended(key, before.expiry_ms):
                ttl = max(0.001, self._left_s(key, before.expiry_ms)) if before.expiry_ms else None
                if revision:
                    txn.put(key, before.value, ttl=ttl, if_revision=revision)
                else:
                    txn.put(key, before.value, ttl=ttl, if_absent=True)
            elif revision:
                txn.delete(key, if_revision=revision)

    def _left_s(self, key: bytes, expiry_ms: int) -> float:
        """Returns the time from now until `expiry_ms` on the clock of the key's partition."""
        elapsed_s = time.monotonic() - self._clocks_read_s
        return (expiry_ms - clock_of(key, self._clocks)) / 1000 - elapsed_s

    def _has_ended(self, key: bytes, expiry_ms: int) -> bool:
        return expiry_ms > 0 and self._left_s(key, expiry_ms) <= 0


def _with_races_as_conflicts(plan: Plan) -> Plan:
    """Corrects a plan whose later writes all happened during the undo, and so are no repairs."""
    raced = written_back(plan)
    keys = {step.mistake.key for step in raced}
    done = [step for step in plan[Effect.DONE] if step.mistake.key not in keys]
    return plan | {Effect.DONE: done, Effect.CONFLICT: plan[Effect.CONFLICT] + raced}


def _may_expire(mistake: Mistake) -> bool:
    return bool(mistake.expiry_ms or (mistake.before and mistake.before.expiry_ms))


def _is_back(before: Record | None, record: Record | None) -> bool:
    """Returns whether `record` has the value of `before`, and no TTL unless that had one."""
    if before is None or record is None:
        return before is record
    return before.value == record.value and bool(before.expiry_ms or not record.expiry_ms)


def _is_transient(key: bytes, *records: Record | None) -> bool:
    """Returns whether `key` is a lock, a pub/sub message or the state of a mirror."""
    return is_state_key(key) or any(
        is_lock_record(key, each.value) or (each.expiry_ms and _CHANNELS in key)
        for each in records
        if each is not None
    )


def _is_collection(key: bytes, *records: Record | None) -> bool:
    kinds = {unpack_value(each.value)[0] for each in records if each is not None}
    return bool(kinds - {ValueType.STRING}) or b"/%b{" % PAGES in key or is_sweeper_key(key)
