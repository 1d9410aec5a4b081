"""Recognizes an outdated copy of a node's data: a clone, an old machine or a rolled-back volume.

Such a copy has the right incarnation, but has forgotten votes and acknowledged entries. A commit
log numbers its batches, and each node announces the last one that it has synced. The highest number
that a peer has seen is the node's *watermark* there. A log that lacks this batch is outdated.

A copy that keeps writing uses the same numbers again. So a node also remembers which *run* wrote
which batches, where a run lasts from a start of the node to its stop. A watermark names the batch
and its run.

A watermark that is forgotten or too low only detects less, and so does a forgotten run.
"""

from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

RUNS_MAX: Final = 8
"""The number of runs that a node remembers."""
_RANDOM_BITS: Final = 16


@dataclass(frozen=True, slots=True)
class Run:
    """The time from one start of a node to its stop."""

    id: int
    """Grows with the wall clock at the start, and from each run to the next."""
    first_batch: int


@dataclass(frozen=True, slots=True)
class Watermark:
    """A batch that a node has reported as synced, and the id of the run that wrote it."""

    run: int
    batch: int


@dataclass(frozen=True, slots=True)
class LogStart:
    """The end of the entries of one group that were created before a run began.

    If the run began on a rolled-back volume, the two branches of the log share these entries.
    """

    run: int
    term: int
    """The log's last term when the run began. Any entry of a later term may be new."""
    index: int = 0
    """The last entry of that term, or 0 until an entry of a later term is applied."""
    revision: int = 0
    """The partition's revision at that entry. For the meta group, the changes of users by then."""


@dataclass(frozen=True, slots=True)
class LogProgress:
    """What a node announces about its commit log."""

    runs: tuple[Run, ...]
    """The latest runs, oldest first. The last is the current one."""
    synced_batch: int
    served_run: int = 0
    """The id of the last run in which the node has known a leader of the meta group."""

    def writer_of(self, batch: int) -> int:
        """Returns the id of the run that wrote `batch`, or 0 if that run is not listed."""
        for run in reversed(self.runs):
            if run.first_batch <= batch:
                return run.id
        return 0

    def watermark(self) -> Watermark | None:
        """Returns the watermark that this progress proves, or None if its run is not listed."""
        run = self.writer_of(self.synced_batch)
        return Watermark(run, self.synced_batch) if run else None


class Verdict(Enum):
    """The result of comparing a node's commit log with its watermark."""

    CURRENT = auto()
    OUTDATED = auto()
    GONE_ON = auto()
    """The log is outdated, but the meta group has since had a leader with it. Stopping its node
    would halt a cluster that has gone on."""


def compare(progress: LogProgress, watermark: Watermark, *, lacks_recovery: bool) -> Verdict:
    """Returns whether the log that has made `progress` still contains `watermark`.

    `lacks_recovery` says that the log is from before a recovery, and the watermark from after it.

    Enforces invariant M4 of docs/internals/protocols.md.
    """
    is_shorter = progress.synced_batch < watermark.batch
    is_rewritten = progress.writer_of(watermark.batch) not in (0, watermark.run)
    if not (lacks_recovery or is_shorter or is_rewritten):
        return Verdict.CURRENT
    return Verdict.GONE_ON if progress.served_run > watermark.run else Verdict.OUTDATED


def begin_run(
    runs: tuple[Run, ...], synced_batch: int, wall_ms: int, random_bits: int
) -> tuple[Run, ...]:
    """Returns `runs` followed by a new run, whose log begins after `synced_batch`.

    Runs that have written nothing are dropped, so that a crash loop does not displace the others.
    """
    last_ms = runs[-1].id >> _RANDOM_BITS if runs else 0
    run_id = max(wall_ms, last_ms + 1) << _RANDOM_BITS | random_bits % (1 << _RANDOM_BITS)
    writers = [run for run in runs if run.first_batch <= synced_batch]
    return (*writers[1 - RUNS_MAX :], Run(run_id, synced_batch + 1))
