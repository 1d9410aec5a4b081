"""Ends the stays of this node in groups: what it has of them is deleted, whatever comes in between.

```
 replica closed ──▶ "left" in the log ──▶ keys deleted, engine flushed ──▶ another stay may begin
```

After a crash before the record, the stay goes on and ends anew. After a later one, the next start
deletes the keys (`node/replica_manager.py`). Another stay begins only when no crash can bring back
a key of this one.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from kvstore.cluster.ids import GroupId
from kvstore.replica.host import Host
from kvstore.replica.log.log_records import Stay, stay_records
from kvstore.replica.log.log_store import LogStore
from kvstore.replica.replica import Replica
from kvstore.storage.engine.engine import Engine
from kvstore.storage.engine.keys import generation_key, replica_prefix
from kvstore.storage.state.position import Generation, encode_generation, load_generation


class ReplicaGC:
    """See the module."""

    def __init__(self, host: Host, engine: Engine, on_gone: Callable[[GroupId], None]) -> None:
        """`on_gone` hears of each group of which nothing is left here."""
        self._host = host
        self._engine = engine
        self._steps = host.installer.steps
        self._on_gone = on_gone
        self._under_way: dict[GroupId, LogStore | None] = {}
        """With the log, until the record says that it is not needed."""

    @property
    def first_segment(self) -> int | None:
        """The first segment with an entry of a group whose end is not yet in the log."""
        firsts = [log.first_segment for log in self._under_way.values() if log is not None]
        return min((first for first in firsts if first is not None), default=None)

    def is_under_way(self, group: GroupId) -> bool:
        """Whether something may be left of an earlier stay in `group`."""
        return group in self._under_way

    def begin(self, replica: Replica) -> None:
        """The stay of `replica` is over."""
        group = replica.group
        self._under_way[group] = replica.log
        self._host.remove_replica(replica)
        pipeline = self._host.pipeline
        left = stay_records(group, Stay(replica.me, has_left=True))
        pipeline.add_records(left, partial(self.go_on, group))
        pipeline.flush()

    def go_on(self, group: GroupId) -> None:
        """The log says that this node has left `group`: what the engine has of it goes."""
        self._under_way[group] = None
        self._steps.take(partial(self._delete, group))

    def _delete(self, group: GroupId) -> None:
        delete_state(self._engine, group)
        self._steps.flush(partial(self._end, group))

    def _end(self, group: GroupId) -> None:
        del self._under_way[group]
        self._on_gone(group)


def has_state(engine: Engine, group: GroupId) -> bool:
    """Whether `engine` has any key of `group`."""
    start, end = replica_prefix(group, 0), replica_prefix(GroupId(group + 1), 0)
    return bool(engine.scan(start, end, limit=1, bytes_max=0, keys_only=True).keys)


def delete_state(engine: Engine, group: GroupId) -> None:
    """Deletes all that `engine` has of `group`. The next state gets a generation of its own, so no
    key is ever used twice."""
    batch = engine.new_batch()
    batch.delete_range(replica_prefix(group, 0), replica_prefix(GroupId(group + 1), 0))
    following = Generation(load_generation(engine, group).number + 1)
    batch.put(generation_key(group), encode_generation(following))
    engine.write(batch)
