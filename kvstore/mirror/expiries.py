"""Notices the keys that expire in a standby, so that the mirror can check them in the source.

A standby's TTLs run on while the source's stand still, as they do while a partition has no leader.
"""

from __future__ import annotations

from collections.abc import Mapping

from kvstore import AsyncClient, ChangeKind, HistoryGone
from kvstore.client.admin.changed_keys import ChangedKeys
from kvstore.mirror.sides import Warn, label_errors


class TargetExpiries:
    """The keys that have expired in the target, and have not been checked since."""

    def __init__(self, target: AsyncClient, prefix: bytes, warn: Warn) -> None:
        self._expired = ChangedKeys(target, prefix, [ChangeKind.EXPIRY])
        self._warn = warn
        self._is_watching = False

    async def start(self, since: Mapping[int, int] | None) -> dict[int, int] | None:
        """Notes the expiries after the target's revisions `since`, or from now on.

        Returns these revisions, or None if the target keeps no history.
        """
        self._is_watching = False
        try:
            with label_errors("target"):
                revisions = await self._expired.start(since)
        except HistoryGone as problem:
            self._warn(f"an outage of the source may cost the standby keys with a TTL: {problem}")
            return None
        self._is_watching = True
        return revisions

    def close(self) -> None:
        """Stops watching the target."""
        self._expired.close()

    async def collect(self) -> tuple[list[bytes], dict[int, int] | None]:
        """Returns the expired keys, and the revisions for `forget` once the keys are checked."""
        if not self._is_watching:
            return [], None
        with label_errors("target"):
            revisions = await self._expired.current_revisions()
            await self._expired.catch_up(revisions)
        return [key for keys in self._expired.by_partition.values() for key in keys], revisions

    def forget(self, through: Mapping[int, int] | None) -> None:
        """Forgets the expiries up to the revisions `through`."""
        if through is not None:
            self._expired.forget(through)
