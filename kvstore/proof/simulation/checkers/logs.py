"""Checks Raft's safety properties for logs (dissertation 3.2)."""

from array import array
from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from xxhash import xxh3_64_intdigest

from kvstore.cluster.ids import GroupId, Index, ReplicaId, Term
from kvstore.cluster.raft.messages import AppendRequest, Entry
from kvstore.proof.judge.finding import Violation
from kvstore.proof.simulation.checkers.checker import (
    ObservedNode,
    ReplicaChange,
    ReplicaChecker,
)
from kvstore.server.replica.log.log_store import LogStore
from kvstore.system.environment import GroupMessage

_INVARIANT: Final = "leader completeness"


class LeaderAppendOnly(ReplicaChecker):
    """Checks leader append-only (dissertation 3.2): a leader never changes its entries."""

    def on_change(self, change: ReplicaChange) -> None:
        """Checks that a leader has kept all entries since it was last seen in this term."""
        before, now = change.before, change.now
        if (
            before is not None
            and before.is_leader
            and now.is_leader
            and before.term == now.term
            and change.unchanged_index < before.last_index
        ):
            raise Violation(
                "leader append-only",
                f"{change.location} leads term {now.term} and had {before.last_index} entries; of"
                f" these only {change.unchanged_index} are as they were",
            )


class LogMatching(ReplicaChecker):
    """Checks log matching (dissertation 3.2).

    Two logs that share an entry's index and term must be identical up to that entry. By induction,
    it suffices that an index and term always identify the same entry, and that its predecessor
    always has the same term. Entries are checked when they enter a log and when they are sent.
    """

    def __init__(self) -> None:
        self._known: dict[tuple[GroupId, Index, Term], tuple[Term, int, int]] = {}
        """By group, index and term: the previous entry's term, and this entry's kind and hash."""

    def on_change(self, change: ReplicaChange) -> None:
        """Checks the entries that were added to the log."""
        if change.entries:
            before = change.replica.log.term(Index(change.entries[0].index - 1))
            self._check(change.group, before, change.entries, change.location)

    def on_send(self, node: ObservedNode, to: ReplicaId, messages: Sequence[GroupMessage]) -> None:
        """Checks the entries in append requests."""
        for group, message in messages:
            if isinstance(message, AppendRequest) and message.entries:
                location = f"group {group}, sent by replica {node.replica_id}"
                self._check(group, message.prev_term, message.entries, location)

    def _check(self, group: GroupId, before: Term, entries: Sequence[Entry], location: str) -> None:
        for entry in entries:
            seen = (before, int(entry.kind), xxh3_64_intdigest(entry.data))
            known = self._known.setdefault((group, entry.index, entry.term), seen)
            if known != seen:
                what = "follow entries of different terms" if known[0] != before else "differ"
                raise Violation(
                    "log matching",
                    f"two entries {entry.index} of term {entry.term} {what}: one is in {location}",
                )
            before = entry.term


@dataclass(slots=True)
class _CommitHistory:
    """The history of one group's commits.

    It has the term of each committed entry, and the commit index reached in each term.
    """

    terms: array[int] = field(default_factory=lambda: array("Q"))
    """By index - 1: the term of the entry."""
    commit_terms: list[Term] = field(default_factory=list)
    """The terms in which the commit index was seen to advance, in ascending order."""
    commit_indexes: list[Index] = field(default_factory=list)
    """The commit index at the end of each term in `commit_terms`."""

    def commit_before(self, term: Term) -> Index:
        """Returns the highest commit index seen in terms below `term`."""
        position = bisect_left(self.commit_terms, term)
        return self.commit_indexes[position - 1] if position else Index(0)

    def record(self, term: Term, index: Index) -> None:
        """Records that the commit index first reached `index` in `term`."""
        position = bisect_left(self.commit_terms, term)
        if position == len(self.commit_terms) or self.commit_terms[position] != term:
            self.commit_terms.insert(position, term)
            self.commit_indexes.insert(position, index)
        for later in range(position, len(self.commit_indexes)):
            self.commit_indexes[later] = max(self.commit_indexes[later], index)


class LeaderCompleteness(ReplicaChecker):
    """Checks leader completeness (dissertation 3.2), and that replicas agree on commits.

    An entry that is committed in one term must be in the logs of the leaders of all later
    terms. The commit is attributed to the current term of the first replica that reports
    it. It is enough to look for the last committed entry, because log matching, which has
    its own checker, then guarantees all earlier entries.
    """

    def __init__(self) -> None:
        self._committed: dict[GroupId, _CommitHistory] = {}

    def on_change(self, change: ReplicaChange) -> None:
        """Checks newly committed entries, and the log of a new leader."""
        committed = self._committed.setdefault(change.group, _CommitHistory())
        before, now, log = change.before, change.now, change.replica.log
        # The core may know of commits beyond what it has handed to its log.
        commit = min(now.commit, now.last_index)
        if before is None or now.commit > before.commit:
            checked = Index(0 if before is None else min(before.commit, before.last_index))
            self._check_commit(change, committed, log, checked, commit)
        was_leader = before is not None and before.is_leader and before.term == now.term
        if now.is_leader and not was_leader:
            self._check_leader(change, committed, log)

    def _check_commit(
        self,
        change: ReplicaChange,
        committed: _CommitHistory,
        log: LogStore,
        checked: Index,
        commit: Index,
    ) -> None:
        known = len(committed.terms)
        low = max(checked + 1, log.first_index())
        if change.before is None:
            low = max(low, min(known, commit))  # older entries were checked before the restart
        for index in range(low, commit + 1):
            term = log.term(Index(index))
            if index <= known:
                if term != committed.terms[index - 1]:
                    raise Violation(
                        _INVARIANT,
                        f"{change.location} commits entry {index} of term {term}; committed was"
                        f" one of term {committed.terms[index - 1]}",
                    )
            elif index == len(committed.terms) + 1:
                committed.terms.append(term)
        if len(committed.terms) > known:
            committed.record(change.now.term, Index(len(committed.terms)))

    def _check_leader(
        self, change: ReplicaChange, committed: _CommitHistory, log: LogStore
    ) -> None:
        needed = committed.commit_before(change.now.term)
        if needed < log.first_index():
            return
        has = log.term(needed) if needed <= change.now.last_index else None
        if has != committed.terms[needed - 1]:
            raise Violation(
                _INVARIANT,
                f"{change.location} leads term {change.now.term} without the entry {needed} of term"
                f" {committed.terms[needed - 1]}, which was committed before",
            )
