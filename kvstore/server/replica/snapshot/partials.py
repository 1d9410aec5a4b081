"""Keeps the data of interrupted snapshot transfers for as long as a later transfer may reuse it.

A snapshot is received into a new copy (generation) of the group's state, next to the current
copy. If the transfer stops, the incomplete copy is called a *partial snapshot*. No metadata
describes it, because the next transfer verifies each key anyway (writer.py). A node has at most
one partial snapshot for each group.

Keeping the sender's snapshot open instead would not survive a change of leader, and would pin disk
space for a node that may never return. Comparing also repairs damaged partial data.
"""

import contextlib
from dataclasses import dataclass
from typing import Final

from kvstore.cluster.ids import GroupId, Index
from kvstore.errors import CorruptionError, ResourceExhausted
from kvstore.server.replica.context import HostContext
from kvstore.server.storage.engine.keys import replica_end, replica_prefix
from kvstore.server.storage.state.position import load_generation

KEPT_TICKS: Final = 72_000
"""A partial snapshot is deleted if no stream resumes it for this long: an hour by default."""


@dataclass(slots=True)
class _Partial:
    last_index: Index
    """The end of the replica's log when the stream stopped. If it moves, the replica is catching
    up from the leader's log."""
    ticks_left: int


class PartialSnapshots:
    """Tracks the partial snapshots that no stream is writing to, and deletes them when due."""

    def __init__(self, shared: HostContext) -> None:
        self._shared = shared
        self._engine = shared.stores.engine
        self._kept: dict[GroupId, _Partial] = {}

    def __len__(self) -> int:
        return len(self._kept)

    def find(self, group: GroupId) -> bool:
        """Looks in the engine for a partly received snapshot of `group`, and keeps it if found.

        Returns whether such a snapshot was kept. A corrupt one is discarded.
        """
        start, end = self._range(group)
        try:
            if self._engine.scan(start, end, limit=1, bytes_max=0, keys_only=True).keys:
                self.keep(group)
                return True
        except CorruptionError:
            self.discard(group)
        return False

    def keep(self, group: GroupId) -> None:
        """Keeps the partial snapshot of `group`, whose stream has stopped."""
        self._kept[group] = _Partial(self._last_index(group), KEPT_TICKS)

    def discard(self, group: GroupId) -> None:
        """Deletes the partial snapshot of `group` now, or on a later tick if the engine refuses."""
        self._kept[group] = _Partial(Index(0), 0)
        with contextlib.suppress(ResourceExhausted):
            self._delete(group)

    def claim(self, group: GroupId) -> bool:
        """Lets a new snapshot stream take over the place where a group's snapshot is written.

        That place is the next copy (generation) of the group's state. Returns True if it holds
        records from an interrupted transfer that the stream can reuse. Otherwise empties it,
        which may raise ResourceExhausted, and returns False.
        """
        partial = self._kept.get(group)
        if partial is not None and partial.ticks_left > 0:
            self.forget(group)
            return True
        self._delete(group)
        return False

    def forget(self, group: GroupId) -> None:
        """Stops tracking the partial snapshot of `group`."""
        self._kept.pop(group, None)

    def tick(self) -> None:
        """Deletes the partial snapshots that are too old, not needed, or on a nearly full disk."""
        for group, partial in list(self._kept.items()):
            partial.ticks_left -= 1
            follows_log = self._last_index(group) != partial.last_index
            if partial.ticks_left <= 0 or follows_log or self._shared.space.is_short:
                self.discard(group)

    def _last_index(self, group: GroupId) -> Index:
        replica = self._shared.replicas.get(group)
        return Index(0) if replica is None else replica.log.last_index()

    def _range(self, group: GroupId) -> tuple[bytes, bytes]:
        generation = load_generation(self._engine, group).number + 1
        return replica_prefix(group, generation), replica_end(group, generation)

    def _delete(self, group: GroupId) -> None:
        start, end = self._range(group)
        batch = self._engine.new_batch()
        batch.delete_range(start, end)
        self._engine.write(batch)
        self.forget(group)
