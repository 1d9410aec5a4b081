"""Notes in which run of the node clients have last changed each partition.

A recovery needs that to tell whether a copy has taken writes since its volume was rolled back.
Terms and indexes cannot show it, because the copy uses the same numbers again. Revisions cannot
either, because expiries raise them.

A write may be applied in a later run than the one that has logged it. Its term tells the two apart,
because the nodes elect a new leader after a rollback. A Raft snapshot counts as a write, because it
may contain one.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from kvstore.cluster.ids import META_GROUP, GroupId
from kvstore.cluster.raft.messages import Entry
from kvstore.codec.command import CLIENT_KINDS, kinds_of
from kvstore.codec.results import CommandOutcome, Results, decode_results
from kvstore.codec.steps import StepStatus, decode_step_result
from kvstore.server.node.outdated.files import LogRuns, SavedWatermarks
from kvstore.server.node.outdated.last_writes import WRITING_STEPS, note_writes
from kvstore.server.node.outdated.starts import LogStarts
from kvstore.server.replica.startup import ReplayedLogs
from kvstore.server.storage.apply.applier import BatchWork
from kvstore.server.storage.state.partition_state import PartitionState

ApplyBatch = Callable[[BatchWork], list[list[bytes]]]


class WrittenRuns:
    """Watches the results of each partition's entries, up to the first change in this run."""

    def __init__(self, saved: SavedWatermarks, logs: ReplayedLogs, run: int = 0) -> None:
        """`run` is the current run. A frozen node has none."""
        self._run = run
        self.by_group: Final[dict[GroupId, LogRuns]] = {}
        self.starts: Final = LogStarts(saved.starts)
        self.writes: Final = dict(saved.writes)
        self.changes = 0
        """Counts the changes of `by_group` and `starts`."""
        previous_run = saved.runs[-1].id if saved.runs else 0
        # A release that did not note the writes may have taken some whenever it has served.
        unknown = LogRuns(written_run=saved.served_run if saved.logs is None else 0)
        known: Mapping[GroupId, LogRuns] = saved.logs or {}
        self._last_seen: dict[GroupId, int] = {}
        """The last entry of each log that this node had at its start, or has applied since."""
        for group in logs.groups:
            runs = known.get(group, unknown)
            self._last_seen[group], term = logs.log_of(group).last_index_and_term()
            if term != runs.term:
                runs = replace(runs, term=term, term_run=previous_run)
            self.by_group[group] = runs
            if run and group != META_GROUP:
                self.starts.begin(group, run, term)

    def watching(self, apply_batch: ApplyBatch) -> ApplyBatch:
        """Returns `apply_batch`, wrapped to note the writes."""
        return partial(self._apply, apply_batch)

    def _apply(self, apply_batch: ApplyBatch, work: BatchWork) -> list[list[bytes]]:
        before = self.starts.positions_before(work) if self.starts.unfinished else None
        applied = apply_batch(work)
        if before and self.starts.finish(before, work, applied):
            self.changes += 1
        for (state, entries), results in zip(work, applied, strict=False):
            if entries:
                self.writes[state.group] = note_writes(self.writes.get(state.group), entries)
            runs = self.by_group.get(state.group) or LogRuns()
            if self._run and runs.written_run == self._run:
                continue
            if self._has_skipped(state, entries):
                self.by_group[state.group] = replace(runs, written_run=self._run)
                self.changes += 1
                continue
            for entry, result in zip(entries, results, strict=False):
                run = self._run if entry.term > runs.term else runs.term_run
                if entry.term >= runs.term and run > runs.written_run and _changes(entry, result):
                    runs = self.by_group[state.group] = replace(runs, written_run=run)
                    self.changes += 1
        return applied

    def _has_skipped(self, state: PartitionState, entries: Sequence[Entry]) -> bool:
        """Returns whether a snapshot has taken `state` past entries before it applied `entries`."""
        last = self._last_seen.get(state.group, 0)
        self._last_seen[state.group] = max(last, state.applied_index)
        return bool(self._run and entries and entries[0].index > last + 1)


def _changes(entry: Entry, result: bytes) -> bool:
    """Returns whether `entry`, which has had `result`, has changed a key on behalf of a client."""
    if not result or result[1] == CommandOutcome.READ_ONLY:
        return False
    results = decode_results(result)
    if not isinstance(results, Results):
        return False
    extras = results.extras or [None] * len(results.revisions)
    return any(map(_is_write, kinds_of(entry.data), results.revisions, extras))


def _is_write(kind: int, revision: int, extra: bytes | None) -> bool:
    """Returns whether an operation with this result is a client's write.

    A transaction counts when it is prepared or committed. Its resolves do not, because nodes
    resolve the transactions from before a rollback by themselves.
    """
    if kind in WRITING_STEPS and extra is not None:
        step = decode_step_result(extra)
        return step.status is StepStatus.DONE and step.writes > 0
    return revision > 0 and kind in CLIENT_KINDS
