"""Notices the keys that change only in a standby, so that the mirror copies them again.

A standby's TTLs run on while the source's stand still, as they do while a partition has no leader.
And nothing keeps other clients from writing to a standby by mistake.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Any, Final

from kvstore import Change, ChangeKind, Delete, HistoryGone
from kvstore.bulk.rows import is_state_key
from kvstore.client.admin.changed_keys import ChangedKeys
from kvstore.mirror.sides import Warn, label_errors
from kvstore.mirror.target import MirrorTarget, Write

_EXPECTED_MAX: Final = 100_000
"""How many of the mirror's writes may await their events. Further ones are copied again."""


class StrayChanges:
    """The keys that the mirror has not changed itself, and has not copied since."""

    def __init__(self, target: MirrorTarget, warn: Warn) -> None:
        self._changed = ChangedKeys(target.client, target.prefix, self._is_stray)
        self._expected = Counter[tuple[object, ChangeKind]]()
        self._overdue = self._expected.copy()
        """Writes that had no event at the last `collect`. A transaction's events can be late."""
        self._warn = warn
        self._is_watching = False
        self._examples: list[bytes] | None = None
        """A key that another client has written. None while an earlier mirror's events arrive."""
        target.on_write = self._expect

    async def start(self, since: Mapping[int, int] | None) -> dict[int, int] | None:
        """Notes the changes after the target's revisions `since`, or from now on.

        Returns these revisions, or None if the target keeps no history. The changes of an earlier
        mirror count as strays.
        """
        self._is_watching, self._examples = False, None
        self._expected.clear()
        try:
            with label_errors("target"):
                revisions = await self._changed.start(since)
        except HistoryGone as problem:
            self._warn(f"keys that expire or change only in the standby go unnoticed: {problem}")
            return None
        self._is_watching = True
        return revisions

    def close(self) -> None:
        """Stops watching the target."""
        self._changed.close()

    async def collect(self) -> tuple[list[bytes], dict[int, int] | None]:
        """Returns the stray keys, and the revisions for `forget` once the keys are copied."""
        if not self._is_watching:
            return [], None
        with label_errors("target"):
            revisions = await self._changed.current_revisions()
            await self._changed.catch_up(revisions)
        # Failed writes and deletes of absent keys never have an event.
        self._overdue, self._expected = self._expected, Counter()
        for key in self._examples or ():
            self._warn(f"undoing the writes of another client to the target, such as {key[:100]!r}")
        self._examples = []
        return [key for keys in self._changed.by_partition.values() for key in keys], revisions

    def forget(self, through: Mapping[int, int] | None) -> None:
        """Forgets the changes up to the revisions `through`."""
        if through is not None:
            self._changed.forget(through)

    def _expect(self, write: Write) -> None:
        if self._is_watching and len(self._expected) < _EXPECTED_MAX:
            kind = ChangeKind.DELETE if isinstance(write, Delete) else ChangeKind.PUT
            self._expected[write.key, kind] += 1

    def _is_stray(self, change: Change[Any]) -> bool:
        """Each write of the mirror explains one event, so any other write leaves one too many."""
        event = change.key, change.kind
        if left := self._expected.pop(event, 0):
            if left > 1:
                self._expected[event] = left - 1
            return False
        if is_state_key(change.key):
            return False
        if self._examples == [] and change.kind != ChangeKind.EXPIRY and event not in self._overdue:
            self._examples = [change.key]
        return True
