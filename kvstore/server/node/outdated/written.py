"""Notes in which run of the node clients have last changed each partition.

A recovery needs that to tell whether a copy has taken writes since its volume was rolled back.
Terms and indexes cannot show it, because the copy uses the same numbers again. Revisions cannot
either, because expiries raise them.

A write may be applied in a later run than the one that has logged it. Its term tells the two apart,
because the nodes elect a new leader after a rollback.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import Final

from kvstore.cluster.ids import GroupId
from kvstore.cluster.raft.messages import Entry
from kvstore.codec.command import CLIENT_KINDS, STEP_KINDS, kinds_of
from kvstore.codec.results import CommandOutcome, Results, decode_results
from kvstore.server.node.outdated.files import LogRuns, SavedWatermarks
from kvstore.server.replica.startup import ReplayedLogs
from kvstore.server.storage.apply.applier import BatchWork

ApplyBatch = Callable[[BatchWork], list[list[bytes]]]


class WrittenRuns:
    """Watches the results of each partition's entries, up to the first change in this run."""

    def __init__(self, saved: SavedWatermarks, logs: ReplayedLogs, run: int = 0) -> None:
        """`run` is the current run. A frozen node has none."""
        self._run = run
        self.by_group: Final[dict[GroupId, LogRuns]] = {}
        self.changes = 0
        """Counts the changes of `by_group`."""
        previous_run = saved.runs[-1].id if saved.runs else 0
        # A release that did not note the writes may have taken some whenever it has served.
        unknown = LogRuns(written_run=saved.served_run if saved.logs is None else 0)
        known: Mapping[GroupId, LogRuns] = saved.logs or {}
        for group in logs.groups:
            runs, term = known.get(group, unknown), logs.log_of(group).last_index_and_term()[1]
            if term != runs.term:
                runs = replace(runs, term=term, term_run=previous_run)
            self.by_group[group] = runs

    def watching(self, apply_batch: ApplyBatch) -> ApplyBatch:
        """Returns `apply_batch`, wrapped to note the writes."""
        return partial(self._apply, apply_batch)

    def _apply(self, apply_batch: ApplyBatch, work: BatchWork) -> list[list[bytes]]:
        applied = apply_batch(work)
        for (state, entries), results in zip(work, applied, strict=False):
            runs = self.by_group.get(state.group) or LogRuns()
            if self._run and runs.written_run == self._run:
                continue
            for entry, result in zip(entries, results, strict=False):
                run = self._run if entry.term > runs.term else runs.term_run
                if entry.term >= runs.term and run > runs.written_run and _changes(entry, result):
                    runs = self.by_group[state.group] = replace(runs, written_run=run)
                    self.changes += 1
        return applied


def _changes(entry: Entry, result: bytes) -> bool:
    """Returns whether `entry`, which has had `result`, has changed a key on behalf of a client."""
    if not result or result[1] == CommandOutcome.READ_ONLY:
        return False
    results = decode_results(result)
    return isinstance(results, Results) and any(
        revision and kind in CLIENT_KINDS + STEP_KINDS
        for kind, revision in zip(kinds_of(entry.data), results.revisions, strict=False)
    )
