"""Keeps what interrupted snapshots have written, for as long as another snapshot may reuse it.

A *partial snapshot* is the content of the generation after a replica's current one. It has no
record of its own: the next stream verifies each key (writer.py). A replica has at most one.
"""

from __future__ import annotations

import contextlib
from dataclasses import dataclass
from typing import Final

from kvstore.cluster.ids import GroupId, Index
from kvstore.errors import CorruptionError, ResourceExhausted
from kvstore.replica.context import Shared
from kvstore.replica.replica import Replica
from kvstore.storage.engine.keys import replica_end, replica_prefix
from kvstore.storage.state.position import load_generation

KEPT_TICKS: Final = 72_000
"""A partial snapshot is deleted if no stream resumes it for this long: an hour by default."""


@dataclass(slots=True)
class _Partial:
    generation: int
    last_index: Index
    """The end of the replica's log when the stream stopped. If it moves, the replica is catching
    up from the leader's log."""
    ticks_left: int


class PartialSnapshots:
    """Tracks the partial snapshots that no stream is writing to, and deletes them when due."""

    def __init__(self, shared: Shared) -> None:
        self._shared = shared
        self._engine = shared.stores.engine
        self._kept: dict[GroupId, _Partial] = {}

    def __len__(self) -> int:
        return len(self._kept)

    def find(self, replica: Replica) -> None:
        """Looks for a partial snapshot that an earlier process has left to `replica`."""
        group = replica.group
        generation = load_generation(self._engine, group).number + 1
        start, end = replica_prefix(group, generation), replica_end(group, generation)
        try:
            if self._engine.scan(start, end, limit=1, bytes_max=0, keys_only=True).keys:
                self.keep(group, generation)
        except CorruptionError:
            self.discard(group, generation)

    def keep(self, group: GroupId, generation: int) -> None:
        """Keeps `generation`, whose stream has stopped."""
        last_index = self._shared.replicas[group].log.last_index()
        self._kept[group] = _Partial(generation, last_index, KEPT_TICKS)

    def discard(self, group: GroupId, generation: int) -> None:
        """Deletes `generation` now, or on a later tick if the engine refuses."""
        self._kept[group] = _Partial(generation, Index(0), 0)
        with contextlib.suppress(ResourceExhausted):
            self._delete(group, generation)

    def claim(self, group: GroupId, generation: int, *, can_resume: bool) -> bool:
        """Hands `generation` over to a new stream, and returns whether it has records to reuse.

        Otherwise it is emptied first, which may raise ResourceExhausted.
        """
        partial = self._kept.get(group)
        if can_resume and partial is not None and partial.ticks_left > 0:
            self.forget(group)
            return True
        self._delete(group, generation)
        return False

    def forget(self, group: GroupId) -> None:
        """Stops tracking the partial snapshot of `group`."""
        self._kept.pop(group, None)

    def tick(self) -> None:
        """Deletes the partial snapshots that are too old, not needed, or on a nearly full disk."""
        for group, partial in list(self._kept.items()):
            partial.ticks_left -= 1
            follows_log = self._shared.replicas[group].log.last_index() != partial.last_index
            if partial.ticks_left <= 0 or follows_log or self._shared.space.is_short:
                self.discard(group, partial.generation)

    def _delete(self, group: GroupId, generation: int) -> None:
        batch = self._engine.new_batch()
        batch.delete_range(replica_prefix(group, generation), replica_end(group, generation))
        self._engine.write(batch)
        self.forget(group)
