"""Deletes a replica's data when this node leaves its group, even across crashes.

A *member epoch* is one period of this node's membership in a group. It ends in these steps:

```
 close replica ──▶ log "left" ──▶ delete keys, flush engine ──▶ a new member epoch may begin
```

If the node crashes before the "left" record is written, the member epoch still exists after the
restart, and the node repeats the steps. If it crashes later, it deletes the keys when it
restarts (node/replica_manager.py). A new member epoch begins only when no crash can bring back
a key of the old one.

A replica that never finished receiving its first snapshot has no state to delete. Its partial
snapshot is kept for a while (replica/snapshot/partials.py), because it may be reused: a move is
cancelled when its target node is down, and usually starts again when that node returns.

In this module, "epoch" always means a member epoch.
"""

from collections.abc import Callable
from functools import partial

from kvstore.cluster.ids import GroupId
from kvstore.server.replica.host import Host
from kvstore.server.replica.log.log_records import MemberEpoch, member_epoch_records
from kvstore.server.replica.log.log_store import LogStore
from kvstore.server.replica.replica import Replica
from kvstore.server.storage.engine.engine import Engine
from kvstore.server.storage.engine.keys import generation_key, replica_prefix
from kvstore.server.storage.state.position import (
    Generation,
    encode_generation,
    load_generation,
    load_position,
)


class ReplicaGC:
    """Closes the replicas of groups that this node has left, and deletes their data."""

    def __init__(self, host: Host, engine: Engine, on_deleted: Callable[[GroupId], None]) -> None:
        """Creates a collector for the replicas of `host`, whose data is in `engine`.

        `on_deleted` is called for each group once its data is completely deleted.
        """
        self._host = host
        self._engine = engine
        self._steps = host.parts.installer.retries
        self._on_deleted = on_deleted
        self._deleting: dict[GroupId, LogStore | None] = {}
        """The groups being deleted, each with its log until the "left" record is persisted."""

    @property
    def first_segment(self) -> int | None:
        """The oldest log segment that is still needed by a group that this node is leaving.

        Such a group needs its segments until the node has persisted its departure. None if no
        segment is needed.
        """
        firsts = [log.first_segment for log in self._deleting.values() if log is not None]
        return min((first for first in firsts if first is not None), default=None)

    def is_deleting(self, group: GroupId) -> bool:
        """Whether data from this node's earlier membership in `group` may still exist."""
        return group in self._deleting

    def begin(self, replica: Replica) -> None:
        """Starts deleting `replica`: closes it, and records in the log that this node has left
        its group. The data is deleted once that record is persisted."""
        group = replica.group
        self._deleting[group] = replica.log
        self._host.remove_replica(replica)
        pipeline = self._host.parts.pipeline
        left = member_epoch_records(group, MemberEpoch(replica.me, has_left=True))
        pipeline.add_records(left, partial(self.delete_data, group))
        pipeline.flush()

    def delete_data(self, group: GroupId) -> None:
        """Deletes the state of `group`, once the log records that this node has left it."""
        self._deleting[group] = None
        self._steps.run_or_defer(partial(self._delete, group))

    def _delete(self, group: GroupId) -> None:
        is_empty = not load_position(self._engine, group).applied_index
        if not (is_empty and self._host.parts.receiver.partials.find(group)):
            delete_state(self._engine, group)
        self._steps.flush(partial(self._finish, group))

    def _finish(self, group: GroupId) -> None:
        del self._deleting[group]
        self._on_deleted(group)


def has_state(engine: Engine, group: GroupId) -> bool:
    """Whether `engine` has any key of `group`."""
    start, end = replica_prefix(group, 0), replica_prefix(GroupId(group + 1), 0)
    return bool(engine.scan(start, end, limit=1, bytes_max=0, keys_only=True).keys)


def delete_state(engine: Engine, group: GroupId) -> None:
    """Deletes all of the state of `group`.

    Also increments the group's generation, a number that is part of its engine keys, so
    that no engine key is ever reused.
    """
    batch = engine.new_batch()
    batch.delete_range(replica_prefix(group, 0), replica_prefix(GroupId(group + 1), 0))
    following = Generation(load_generation(engine, group).number + 1)
    batch.put(generation_key(group), encode_generation(following))
    engine.write(batch)
