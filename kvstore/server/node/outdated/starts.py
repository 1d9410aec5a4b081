"""Notes where the log of each group stood when the node started.

If the volume was rolled back, the log forks there. A recovery needs that point to tell whether the
newer branch has writes that this copy lacks, and to name the keys that each branch has written.

The fork is the last entry of the term that the log had at the start, because a restarted leader
needs a new term. That need not be the last entry at the start: a new leader may add or replace
entries of the old term.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final

from kvstore.cluster.ids import META_GROUP, GroupId
from kvstore.cluster.watermarks import LogStart
from kvstore.codec.results import CommandOutcome, Results, decode_results
from kvstore.security.access import Access
from kvstore.server.storage.apply.applier import BatchWork

_STARTS_MAX: Final = 4
"""The number of starts that are kept for each group. A forgotten one costs only a question."""

type Positions = Mapping[GroupId, tuple[int, int]]
"""The term and the revision of partitions."""


class LogStarts:
    """The latest starts of each group. A start is finished once a later term is applied."""

    def __init__(self, saved: Mapping[GroupId, tuple[LogStart, ...]]) -> None:
        self.by_group: Final = dict(saved)
        self.unfinished: Final = {
            group: starts[-1].term
            for group, starts in saved.items()
            if group != META_GROUP and not starts[-1].index
        }
        """The term of each partition's last start, until an entry of a later term is applied."""

    def begin(self, group: GroupId, run: int, term: int) -> None:
        """Notes that `run` begins with a partition's log that ends in `term`."""
        if self.unfinished.get(group) != term:  # otherwise the earlier start ends at the same entry
            self._add(group, LogStart(run, term))
            self.unfinished[group] = term

    def note_users(self, run: int, access: Access) -> None:
        """Notes that `run` begins with the users and roles `access`."""
        starts = self.by_group.get(META_GROUP)
        if not starts or starts[-1].revision != access.epoch:
            self._add(META_GROUP, LogStart(run, 0, revision=access.epoch))

    def positions_before(self, work: BatchWork) -> Positions:
        """Returns the positions of the partitions whose last start `work` may finish."""
        return {
            state.group: (state.term, state.revision)
            for state, entries in work
            if entries and entries[-1].term > self.unfinished.get(state.group, entries[-1].term)
        }

    def finish(self, before: Positions, work: BatchWork, applied: list[list[bytes]]) -> bool:
        """Finishes the starts whose terms have ended in `work`, whose results are `applied`.

        Returns whether there were any.
        """
        count = len(self.unfinished)
        for (state, entries), results in zip(work, applied, strict=False):
            if state.group not in before or state.term <= self.unfinished[state.group]:
                continue
            del self.unfinished[state.group]
            *earlier, start = self.by_group[state.group]
            term, revision = before[state.group]
            if term <= start.term:  # otherwise a snapshot or a lost note has skipped the entry
                old = sum(entry.term <= start.term for entry in entries)
                revision = max([revision, *_revisions(results[:old])])
                start = replace(start, index=entries[0].index - 1 + old, revision=revision)
                self.by_group[state.group] = (*earlier, start)
        return len(self.unfinished) < count

    def _add(self, group: GroupId, start: LogStart) -> None:
        starts: Sequence[LogStart] = self.by_group.get(group, ())
        self.by_group[group] = (*starts[1 - _STARTS_MAX :], start)


def _revisions(results: Iterable[bytes]) -> Iterator[int]:
    for result in results:
        if result and result[1] != CommandOutcome.READ_ONLY:
            decoded = decode_results(result)
            yield from decoded.revisions if isinstance(decoded, Results) else ()
