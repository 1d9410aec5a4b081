"""Takes back the changes between two marks of a continuous backup, and keeps later writes.

An undo compares three states of each key: before the mistake, after it, and now. It then commits
one ordinary transaction, on the condition that the keys are still as it saw them. Beside busy
writers, it can instead do so for one batch of keys at a time.

In doubt, an undo leaves a key as it is, and says so. A key with a TTL may be a session that is in
use, so the undo neither deletes it unasked nor takes its renewal back.

A key that was written after the window is a conflict, whatever it holds now. Even a write of the
old value may be half of a transfer, whose other half would stay.

A longer TTL is taken back only if the key's version proves that one write set both the value and
the TTL.
"""

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from enum import StrEnum, unique
from functools import partial
from typing import Final, NamedTuple

from kvstore import AsyncClient, AsyncTransaction, ConditionFailed, InvalidArgument, Record
from kvstore.backup.increment_file import StoredMark
from kvstore.codec.steps import LARGE_BYTES_MAX, LARGE_KEYS_MAX
from kvstore.codec.text import to_cell
from kvstore.datatools.archive.reading import read_mark
from kvstore.datatools.bulk.special_keys import database_of, has_pages, is_internal
from kvstore.datatools.history.differences import (
    TTL_PRECISION_MS,
    Difference,
    differences,
    has_expired,
    is_change,
)
from kvstore.datatools.history.later_writes import LaterWrites
from kvstore.datatools.history.past import Past, clock_of
from kvstore.datatools.history.selection import Selection
from kvstore.datatools.history.window import Window

_KEYS_AT_ONCE: Final = 256
_BATCH_BYTES_MAX: Final = 1 << 20
_ATTEMPTS_MAX: Final = 5


class CannotUndo(InvalidArgument):
    """No transaction can take these changes back, but `kvstore restore --replace` may."""

    def __init__(self, message: str, prefix: bytes | None = None) -> None:
        super().__init__(message)
        self.prefix = prefix
        """A prefix that such a restore must include."""


class MayRevive(ConditionFailed):
    """An undo would bring back absent `keys`, which may have been put and deleted again unseen."""

    def __init__(self, keys: Sequence[bytes]) -> None:
        super().__init__("some later writes are unknown, and may have deleted keys again")
        self.absent_keys = keys


@unique
class Effect(StrEnum):
    """What an undo does to a key."""

    RESTORE = "restored"
    DELETE = "deleted"
    DONE = "unchanged"
    """Nothing: the key would have expired by now, or an earlier run may have put it back."""
    CONFLICT = "changed_later"
    """Nothing: the key was written again after the mistake."""
    EXPIRING = "left_to_expire"
    """Nothing: the key would be deleted, but has a TTL, so it may be in use."""
    RENEWED = "left_with_longer_ttl"
    """The key keeps a TTL that may be a renewal. If its value has changed, it is also restored."""


class Step(NamedTuple):
    """A key, any record to restore, and the key's revision now: 0 if it is absent."""

    key: bytes
    old: Record | None
    revision: int


Plan = dict[Effect, list[Step]]


class Undo:
    """The undo of the changes in one window. Call `load`, `plan`, and then `commit`."""

    def __init__(
        self,
        past: Past,
        selection: Selection,
        window: Window,
        *,
        delete_expiring: bool = False,
        in_batches: bool = False,
        revive: bool = False,
    ) -> None:
        """With `delete_expiring`, keys are deleted even if they have a TTL. With `in_batches`, call
        `commit_in_batches` instead of `commit`. With `revive`, nothing raises MayRevive."""
        self.window = window
        self.has_later_writes = False
        """Whether any key was written after the window, even one that is no conflict."""
        self._past = past
        self._selection = selection
        self._delete_expiring = delete_expiring
        self._in_batches = in_batches
        self._revive = revive
        self._first_mark, self._last_mark = map(past.mark_of, window)
        self._newest_mark = newest = read_mark(past.timeline.store, past.newest) or self._last_mark
        age_ms = max(0, time.time_ns() // 1_000_000 - newest.time_ms)
        self._newest_mark_s = time.monotonic() - age_ms / 1000
        self._later = LaterWrites(selection, past.revisions or dict(enumerate(newest.revisions)))
        self._mistakes: list[Difference] = []
        """The keys to take back. To save memory, `after` has no value."""
        self._renewed: list[Step] = []
        """Keys that only got a longer TTL in the window; at most LARGE_KEYS_MAX."""

    @property
    def old_records(self) -> dict[bytes, Record | None]:
        """The keys to take back, with their records before the mistake."""
        return {each.key: each.before for each in self._mistakes}

    def load(self) -> None:
        """Reads what has changed. Raises CannotUndo, or BrokenChain if changes are unknown."""
        size = 0
        with closing(differences(self._past, self._selection, *self.window)) as found:
            for key, before, after in found:
                if _is_ignored(key, before, after, self._last_mark):
                    continue
                if is_change(before, after):
                    size += len(key) + (len(before.value) if before else 0)
                    self._add_mistake(key, before, after, size)
                elif _is_renewal(before, after) and len(self._renewed) < LARGE_KEYS_MAX:
                    self._renewed.append(Step(key, None, 0))
        self._later.read_backup(self._past, self.window.after)

    async def plan(self, client: AsyncClient, advance: Callable[[int], None]) -> Plan:
        """Compares the changes with the cluster. Raises CannotUndo if it has another history."""
        cluster = await client.cluster_map()
        if cluster.cluster_id != self._first_mark.cluster_id:
            raise CannotUndo(f"the backup is of another cluster, {self._first_mark.cluster_id}")
        if cluster.recovery_index != self._first_mark.recovery:
            raise CannotUndo("the cluster has been recovered since then")
        await self._later.read_cluster(client)
        return await self._compare(client, self._mistakes, self._new_plan(), advance)

    def require_no_revival(self, plan: Plan) -> None:
        """Raises MayRevive if `plan` restores an absent key whose later writes are unknown."""
        if self._revive or self._later.is_complete:
            return
        if absent := [step.key for step in plan[Effect.RESTORE] if not step.revision]:
            raise MayRevive(absent)

    async def commit(self, client: AsyncClient, plan: Plan, *, skip_changed: bool) -> Plan:
        """Carries out `plan` in one transaction, and returns what was done.

        Raises ConditionFailed, and changes nothing, if keys were written again after the mistake
        and `skip_changed` is not set.
        """
        for attempt in range(_ATTEMPTS_MAX):
            has_new_writes = await self._later.read_cluster(client)
            has_lapsed = not all(self._alive(key, old) for key, old, _ in plan[Effect.RESTORE])
            if has_new_writes or has_lapsed or attempt:
                plan = await self._compare(client, self._mistakes, self._new_plan())
            if plan[Effect.CONFLICT] and not skip_changed:
                break
            if not (steps := plan[Effect.RESTORE] + plan[Effect.DELETE]):
                return plan
            self.require_no_revival(plan)
            try:
                with suppress(ConditionFailed):
                    await client.run(partial(self._write, steps))
                    return plan
            except InvalidArgument as problem:
                raise CannotUndo(str(problem)) from problem
        raise ConditionFailed(
            "keys were written again during the undo, so nothing was changed. Stop their writers,"
            " and run it again"
        )

    async def commit_in_batches(self, client: AsyncClient, advance: Callable[[int], None]) -> Plan:
        """Takes back the keys that were not written again, in many small transactions.

        Returns what was done. After each batch, `advance` gets the number of keys written so far.
        """
        done = self._new_plan()
        for batch in _batches(self._mistakes):
            for effect, steps in (await self._commit_batch(client, batch)).items():
                done[effect] += steps
            advance(len(done[Effect.RESTORE]) + len(done[Effect.DELETE]))
        return done

    async def _commit_batch(self, client: AsyncClient, batch: Sequence[Difference]) -> Plan:
        # A write that fails an attempt takes its key out of the next ones.
        for _ in range(len(batch) + _ATTEMPTS_MAX):
            await self._later.read_cluster(client)
            plan = await self._compare(client, batch, {effect: [] for effect in Effect})
            self.require_no_revival(plan)
            with suppress(ConditionFailed):
                if steps := plan[Effect.RESTORE] + plan[Effect.DELETE]:
                    await client.run(partial(self._write, steps))
                return plan
        raise ConditionFailed("keys keep changing during the undo: stop their writers")

    def _new_plan(self) -> Plan:
        return {
            effect: list(self._renewed) if effect is Effect.RENEWED else [] for effect in Effect
        }

    def _add_mistake(
        self, key: bytes, before: Record | None, after: Record | None, total_bytes: int
    ) -> None:
        if has_pages(before, after):
            raise CannotUndo(
                f"key {to_cell(key)} is a large Redis collection, which can be restored only with"
                " its whole database",
                database_of(key),
            )
        if len(self._mistakes) == LARGE_KEYS_MAX or total_bytes > LARGE_BYTES_MAX:
            raise CannotUndo(
                f"the changes exceed the {LARGE_KEYS_MAX:,} keys or {LARGE_BYTES_MAX >> 20}"
                " MiB of one undo: undo longer prefixes, one at a time"
            )
        after = after and replace(after, value=b"")
        self._mistakes.append(Difference(key, before, after))
        self._later.track(key, after)

    async def _compare(
        self,
        client: AsyncClient,
        mistakes: Sequence[Difference],
        plan: Plan,
        advance: Callable[[int], None] = lambda _keys: None,
    ) -> Plan:
        """Adds a step for each of `mistakes` to `plan`, and returns it."""
        is_all_back = True
        for start in range(0, len(mistakes), _KEYS_AT_ONCE):
            batch = mistakes[start : start + _KEYS_AT_ONCE]
            records = await client.get_many_records([each.key for each in batch])
            for key, before, after in batch:
                now = records.get(key)
                effect = self._effect(key, before, after, now)
                is_back = not (is_change(before, now) and is_change(self._alive(key, before), now))
                is_all_back &= is_back or effect is Effect.EXPIRING
                if self._in_batches and is_back and effect is Effect.CONFLICT:
                    effect = Effect.DONE
                self.has_later_writes |= self._was_written_again(key, after, now)
                old = before if effect is Effect.RESTORE else None
                step = Step(key, old, now.mod_revision if now else 0)
                if renewed := _with_renewal(old, now):
                    step = step._replace(old=renewed)
                    plan[Effect.RENEWED].append(step)
                plan[effect].append(step)
            advance(start + len(batch))
        # Old values suggest an earlier run of this undo. They are no proof, so they allow no write.
        if is_all_back:
            plan[Effect.DONE] += plan[Effect.CONFLICT]
            plan[Effect.CONFLICT] = []
        return plan

    def _effect(
        self, key: bytes, before: Record | None, after: Record | None, now: Record | None
    ) -> Effect:
        old, last = self._alive(key, before), now or after or before
        if not old and last and last.expiry_ms and not self._delete_expiring:
            return Effect.EXPIRING if now and is_change(before, now) else Effect.DONE
        if self._was_written_again(key, after, now):
            return Effect.CONFLICT
        return Effect.RESTORE if old else Effect.DELETE if now else Effect.DONE

    def _was_written_again(self, key: bytes, after: Record | None, now: Record | None) -> bool:
        if now is None:
            return key in self._later.keys or self._alive(key, after) is not None
        return after is None or now.mod_revision != after.mod_revision

    async def _write(self, steps: Sequence[Step], txn: AsyncTransaction[bytes]) -> None:
        for key, old, revision in steps:
            if old is None:
                txn.delete(key, if_revision=revision)
                continue
            ttl = max(1, old.expiry_ms - self._clock_ms(key)) / 1000 if old.expiry_ms else None
            if revision:
                txn.put(key, old.value, ttl=ttl, if_revision=revision)
            else:
                txn.put(key, old.value, ttl=ttl, if_absent=True)

    def _clock_ms(self, key: bytes) -> float:
        """Returns the present time on the clock of the key's partition."""
        return clock_of(key, self._newest_mark) + 1000 * (time.monotonic() - self._newest_mark_s)

    def _alive(self, key: bytes, record: Record | None) -> Record | None:
        """Returns `record`, or None if its TTL has ended by now."""
        return None if has_expired(record, self._clock_ms(key)) else record


def _batches(mistakes: Sequence[Difference]) -> Iterator[Sequence[Difference]]:
    start = size = 0
    for end, (_key, before, _after) in enumerate(mistakes, 1):
        size += len(before.value) if before else 0
        if end in (start + _KEYS_AT_ONCE, len(mistakes)) or size >= _BATCH_BYTES_MAX:
            yield mistakes[start:end]
            start, size = end, 0


def _is_ignored(key: bytes, before: Record | None, after: Record | None, mark: StoredMark) -> bool:
    is_expiry = after is None and has_expired(before, clock_of(key, mark))
    return is_expiry or is_internal(key, before, after)


def _is_renewal(before: Record | None, after: Record | None) -> bool:
    return bool(before and after and after.expiry_ms > before.expiry_ms + TTL_PRECISION_MS)


def _with_renewal(before: Record | None, now: Record | None) -> Record | None:
    """Returns `before` with the longer TTL of `now`, if a renewal may have set that TTL.

    The write that changed the value is no renewal, so the key must have had another.
    """
    if not (before and now and before.expiry_ms and _is_renewal(before, now)):
        return None
    is_same_key = now.create_revision == before.create_revision
    writes = now.version - before.version if is_same_key else now.version
    return replace(before, expiry_ms=now.expiry_ms) if writes > 1 else None
