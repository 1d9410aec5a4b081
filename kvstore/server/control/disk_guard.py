"""Monitors the disk for lack of space, deleted files and hangs.

A node that is short of space refuses puts, and a node with a hung disk cannot persist them. In both
cases other nodes should lead its groups (fitness_guard.py). While its disk hangs, the node wins no
election, because it requests no votes before its own vote is persisted. Free space is measured in
the log thread, so that a hung disk does not block the event loop.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

import structlog

from kvstore.cluster.fitness.stuck_disk import DiskState, DiskTimeout, DiskWatch
from kvstore.server.commitlog.commit_log import CommitLog
from kvstore.server.commitlog.segment_store import DELETED
from kvstore.server.replica.host import Host
from kvstore.server.replica.space import Space
from kvstore.system.environment import Worker
from kvstore.system.file_errors import FileErrorKind, classify_error

_MEASURE_TICKS: Final = 20
"""Ticks between measurements of free space."""
_FLUSH_TICKS: Final = 100
"""Ticks between engine flushes while space is short. A flush lets the log release segments, and
lets the engine ask to be reopened.
"""
_ENGINE_REFUSED_TICKS: Final = 20
"""If the engine refuses entries for this long, the node takes no more, as on a full disk."""

_log = structlog.get_logger("kvstore.node")


@dataclass(frozen=True, slots=True)
class DiskMeasurement:
    """The state of the data directory and its disk."""

    free_bytes: int = 0
    log_has_space: bool = True
    lacks_inodes: bool = False
    missing_file: str = ""
    """A file of the node that another program has deleted. If set, nothing else was measured."""


class DiskGuard:
    """Tracks the disk's space and responsiveness."""

    def __init__(
        self,
        host: Host,
        *,
        log: CommitLog,
        log_worker: Worker,
        measure: Callable[[], DiskMeasurement],
        expedite_compaction: Callable[[], None],
    ) -> None:
        """Creates a guard for the disk of `host`.

        `measure` runs in the log thread. `expedite_compaction` requests an early compaction.
        """
        self._expedite_compaction = expedite_compaction
        self._host = host
        self._log = log
        self._log_worker = log_worker
        self._measure = measure
        self._watch = DiskWatch(DiskTimeout.from_election_timeout(host.config.election_ticks_max))
        self._is_measuring = False
        self._last_states = (Space.ENOUGH, DiskState.HEALTHY)

    @property
    def unfit_reason(self) -> str:
        """Why this node cannot take writes; empty unless its disk is stuck or short of space."""
        if self._watch.state is DiskState.STUCK:
            return "a write to the commit log does not return: the disk does not answer"
        return "" if self._host.space.space is Space.ENOUGH else self._host.space.reason

    @property
    def is_stuck(self) -> bool:
        """Whether the disk hangs."""
        return self._watch.state is DiskState.STUCK

    @property
    def was_stuck(self) -> bool:
        """Whether the disk answers again, but hung a moment ago."""
        return self._watch.state is DiskState.RECOVERING

    @property
    def bytes_written(self) -> int:
        """The total size of the log writes that have ended."""
        return self._log.bytes_written

    @property
    def writing_ticks(self) -> int:
        """How many ticks the current log write has taken so far."""
        return self._watch.writing_ticks

    def tick(self) -> None:
        """Checks the disk. Call this after the host's tick."""
        host = self._host
        if host.is_stopped:
            return
        self._watch.tick(host.parts.pipeline.write_in_flight)
        is_stall = host.parts.applies.is_stalled and not host.parts.pipeline.is_refused
        host.space.record_refusal(self._refused_by(), self._log.shortage, is_stall=is_stall)
        host.space.is_log_deleted = DELETED in self._log.shortage
        if host.ticks % _MEASURE_TICKS == 0 and not self._is_measuring:
            self._is_measuring = True
            self._log_worker.submit(self._measure, self._on_measured)
        self._react_to_changes()
        is_short = host.space.space is Space.SHORT or host.space.is_full
        if is_short and host.ticks % _FLUSH_TICKS == 0:
            self._expedite_compaction()

    def _refused_by(self) -> str | None:
        if self._host.parts.pipeline.is_refused:
            return "the commit log"
        return (
            "the engine"
            if self._host.parts.applies.refused_ticks >= _ENGINE_REFUSED_TICKS
            else None
        )

    def _on_measured(self, outcome: DiskMeasurement | BaseException) -> None:
        self._is_measuring = False
        if isinstance(outcome, OSError) and classify_error(outcome) is not FileErrorKind.DAMAGE:
            return
        if isinstance(outcome, BaseException):
            self._host.fail(outcome)
            return
        space = self._host.space
        space.record_missing_file(outcome.missing_file)
        if not outcome.missing_file:
            space.lacks_inodes = outcome.lacks_inodes
            space.record_measurement(outcome.free_bytes, log_has_space=outcome.log_has_space)

    def _react_to_changes(self) -> None:
        """Logs changes of the disk's space and health, and refuses waiting writes when space
        runs out."""
        (old_space, old_state), now = self._last_states, (self._host.space.space, self._watch.state)
        self._last_states = now
        space, state = now
        if space is not old_space:
            if space is Space.ENOUGH:
                _log.info("writes are accepted again")
            else:
                self._host.refuse_writes()
                if space is Space.SHORT:
                    self._expedite_compaction()
                _log.warning("writes are refused", reason=self._host.space.reason)
        if state is not old_state and DiskState.STUCK in (state, old_state):
            _log.warning("the disk does not answer" if self.is_stuck else "the disk answers again")
