"""Replaces a replica's state with a received snapshot (Raft dissertation, 5.3).

```
 term and vote ──▶ generation switched ──▶ engine.flush ──▶ bounds, with the rest  ──▶ installed
 persisted         in one engine batch                      of the Ready, persisted
```

A *generation* is one copy of a group's state in the engine. The *bounds* are the log's
compaction point. Any later `Ready` of the group waits until the installation is complete.

The state and the log are stored separately, so they cannot change atomically. Each generation
therefore records the snapshot that it came from. If a restarted node finds that the generation
was switched but the new bounds were not written, it completes the installation
(replica/startup.py). If the generation was not switched, the old state is still in effect.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from kvstore.cluster.ids import GroupId, Index
from kvstore.cluster.raft.configuration_format import encode_configuration
from kvstore.cluster.raft.ready import HardState
from kvstore.cluster.raft.snapshot import SnapshotMeta
from kvstore.server.commitlog.commit_log import LogRecord
from kvstore.server.replica.context import EngineRetries, HostContext
from kvstore.server.replica.log.log_pipeline import LogPipeline
from kvstore.server.replica.log.log_records import Bounds, RecordKind, encode_hard_state
from kvstore.server.replica.part import HostPart
from kvstore.server.replica.replica import Replica
from kvstore.server.storage.engine.engine import Engine
from kvstore.server.storage.engine.keys import (
    Keyspace,
    generation_key,
    keyspace_prefix,
    replica_prefix,
)
from kvstore.server.storage.state.position import Generation, encode_generation


class SnapshotInstaller(HostPart):
    """Replaces a replica's state and log with a received snapshot, in crash-safe steps."""

    def __init__(
        self, shared: HostContext, pipeline: LogPipeline, on_switched: Callable[[Replica], None]
    ) -> None:
        self._engine = shared.stores.engine
        self._pipeline = pipeline
        self._on_switched = on_switched
        self.retries: Final = EngineRetries(shared.stores, shared.guard)
        self.installing = 0
        """The number of snapshot installations in progress. Until they end, the commit log must
        keep all segments, because it does not yet record where those groups' logs now start."""

    def tick(self) -> None:
        """Retries the installation steps that the engine refused."""
        self.retries.tick()

    def begin(
        self,
        replica: Replica,
        snapshot: SnapshotMeta,
        hard_state: HardState | None,
        generation: int,
    ) -> None:
        """Starts installing `snapshot`, whose data was received into the state copy `generation`.

        `hard_state` comes from the `Ready` that carries the snapshot. Call this before adding that
        `Ready` to the log pipeline.
        """
        group = replica.group
        self.installing += 1
        replica.is_installing = True
        replica.log.install(Bounds(snapshot.index, snapshot.term))
        records: list[LogRecord] = []
        if hard_state is not None:
            # Its commit index refers to a log that is not on disk yet.
            state = HardState(hard_state.term, hard_state.vote, Index(0))
            records.append(LogRecord(group, RecordKind.HARD_STATE, encode_hard_state(state)))
        switch = partial(self._switch, replica, snapshot, generation)
        self._pipeline.add_records(records, partial(self.retries.run_or_defer, switch))
        self._pipeline.hold(group)

    def _switch(self, replica: Replica, snapshot: SnapshotMeta, generation: int) -> None:
        group = replica.group
        batch = self._engine.new_batch()
        batch.put(
            keyspace_prefix(group, generation, Keyspace.CONFIGURATION),
            encode_configuration(snapshot.configuration),
        )
        current = Generation(generation, snapshot.index, snapshot.term)
        batch.put(generation_key(group), encode_generation(current))
        self._engine.write(batch)
        replica.on_snapshot_installed(snapshot.index)
        self._on_switched(replica)
        self.retries.flush(partial(self._persist, replica, generation))

    def _persist(self, replica: Replica, generation: int) -> None:
        group = replica.group
        drop_other_generations(self._engine, group, generation)
        self._pipeline.resume(group)
        self._pipeline.add_records([], lambda: self._end(replica))
        self._pipeline.flush()

    def _end(self, replica: Replica) -> None:
        self.installing -= 1
        replica.is_installing = False


def drop_other_generations(engine: Engine, group: GroupId, current: int) -> None:
    """Deletes all copies of a group's state except numbers `current` and `current + 1`.

    Each copy has a generation number. Generation `current + 1` is kept because it may hold
    a partly received snapshot.
    """
    batch = engine.new_batch()
    for start, end in (
        (replica_prefix(group, 0), replica_prefix(group, current)),
        (replica_prefix(group, current + 2), replica_prefix(GroupId(group + 1), 0)),
    ):
        if engine.scan(start, end, limit=1, bytes_max=0, keys_only=True).keys:
            batch.delete_range(start, end)
    if len(batch):
        engine.write(batch)
