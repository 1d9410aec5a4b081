"""Announces the progress of the commit log to the peers, and saves the watermarks.

No request waits for either. The announcement follows the log once a tick, and the file follows the
watermarks on a thread of its own, only if they have changed.
"""

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Final

from kvstore.cluster.ids import META_GROUP
from kvstore.cluster.watermarks import LogProgress
from kvstore.server.commitlog.commit_log import CommitLog
from kvstore.server.node.outdated.files import SavedWatermarks
from kvstore.server.node.outdated.written import WrittenRuns
from kvstore.server.replica.host import Host
from kvstore.server.service.peer.watermarks import PeerWatermarks
from kvstore.system.environment import Worker

SAVE_INTERVAL_MS: Final = 2000
"""The shortest time between two writes of the watermarks, apart from the first ones of a run."""


class WatermarkRecorder:
    """Keeps the node's announcement and the file of watermarks up to date."""

    def __init__(
        self,
        host: Host,
        log: CommitLog,
        watermarks: PeerWatermarks,
        written: WrittenRuns,
        write: Callable[[SavedWatermarks], None],
        worker: Worker,
        tick_ms: int,
    ) -> None:
        """`write` replaces the file, and runs on `worker`."""
        self._host = host
        self._log = log
        self._watermarks = watermarks
        self._written = written
        self._write = write
        self._worker = worker
        self._interval_ticks = max(1, SAVE_INTERVAL_MS // tick_ms)
        self._due_tick = 0
        self._changes_seen = 0
        self._is_saving = False
        self._saved: SavedWatermarks | None = None
        """What this run has last made durable."""

    def tick(self) -> None:
        """Updates the announcement, and starts a write if one is due."""
        self._announce()
        if self._changes_seen != self._written.changes:
            self._changes_seen, self._due_tick = self._written.changes, 0
        if self._is_saving or self._host.ticks < self._due_tick:
            return
        current = self._current()
        self._due_tick = self._host.ticks + self._interval_ticks
        if current != self._saved:
            self._is_saving = True
            self._worker.submit(partial(self._write, current), partial(self._on_saved, current))

    def save_at_stop(self) -> None:
        """Starts a last write, for which closing the worker waits."""
        current = self._current()
        if current != self._saved:
            self._worker.submit(partial(self._write, current), lambda _outcome: None)

    def progress(self) -> LogProgress:
        """Returns the announcement, with the batches that were synced since the last tick."""
        self._announce()
        return self._watermarks.progress

    def _announce(self) -> None:
        progress = self._watermarks.progress
        # Until the file names this run, the next one would credit its batches to the run before.
        if self._saved is not None and progress.synced_batch != self._log.synced_batch:
            progress = replace(progress, synced_batch=self._log.synced_batch)
        run = progress.runs[-1].id
        if progress.served_run != run and self._has_meta_leader():
            progress = replace(progress, served_run=run)
            self._due_tick = 0
        self._watermarks.progress = progress

    def _has_meta_leader(self) -> bool:
        """Returns whether the cluster has gone on with this node's data.

        Only the meta group speaks for the cluster. A partition may have a leader while most nodes
        are down, and may lack one while most nodes serve.
        """
        cluster_map = self._host.meta.map
        if cluster_map is None or len(cluster_map.voters) == 1:
            return False  # a sole voter elects itself, which proves nothing about its cluster
        return self._host.replicas[META_GROUP].leader is not None

    def _current(self) -> SavedWatermarks:
        progress, peers = self._watermarks.progress, {**self._watermarks.by_replica}
        logs, starts = {**self._written.by_group}, {**self._written.starts.by_group}
        writes = {**self._written.writes}
        return SavedWatermarks(progress.runs, progress.served_run, peers, logs, starts, writes)

    def _on_saved(self, saved: SavedWatermarks, outcome: BaseException | None) -> None:
        """Ignores a disk that is full or fails, which the commit log reports."""
        self._is_saving = False
        if outcome is None:
            self._saved = saved
        elif not isinstance(outcome, OSError):
            self._host.fail(outcome)
