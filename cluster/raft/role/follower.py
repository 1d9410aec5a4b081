"""The follower role: accepts the leader's entries (dissertation 3.5) and snapshots (5.3).

A follower does not campaign while it installs a snapshot. If it won, it could not yet send other
replicas the state that precedes its log.
"""

from kvstore.cluster.errors import AcknowledgedEntriesLost, CommittedEntriesDiffer
from kvstore.cluster.ids import Index, MemberId, Term
from kvstore.cluster.raft.messages import (
    AppendRequest,
    AppendResponse,
    HeartbeatRequest,
    HeartbeatResponse,
    SnapshotRequest,
)
from kvstore.cluster.raft.state import ReplicaState


class Follower:
    """Handles requests from the current term's leader. The core has already checked the sender."""

    __slots__ = ("_matched", "_state")

    def __init__(self, state: ReplicaState) -> None:
        self._state = state
        self._matched: int = 0
        self.start()

    def start(self) -> None:
        """Resets the follower for a new term or leader, or after a restart."""
        log = self._state.log
        # An entry of this term came from this term's leader, so the log matches the leader's up to
        # that entry. A follower that restarts mid-term can rely on this.
        own_term = log.last_term == self._state.term and self._state.term > 0
        self._matched = log.last_index if own_term else log.commit
        """The highest index known to match the leader's log, persisted or not."""

    def on_append(self, request: AppendRequest) -> None:
        """Appends the entries if the preceding entry matches; otherwise rejects with a hint."""
        state = self._state
        log = state.log
        if not self._matches_previous(request):
            self._reject(request)
            return
        entries = request.entries
        behind = log.first_index() - 1 - request.prev_index
        if behind > 0:  # compacted entries are committed, so they match
            entries = entries[behind:]
        log.merge(entries)
        if log.configurations.current is not state.configuration:
            state.update_configuration()
        index = request.prev_index + len(request.entries)
        self._matched = max(self._matched, index)
        log.commit_to(Index(min(request.commit, index)))
        self._accept(request.sender, Index(index))

    def _matches_previous(self, request: AppendRequest) -> bool:
        """Returns whether the log matches the request's `prev_index` and `prev_term`."""
        log = self._state.log
        index = request.prev_index
        if index < log.first_index() - 1:
            self._check_committed(index, request.prev_term)
            return True
        if log.matches(index, request.prev_term):
            return True
        if index <= log.commit:
            raise CommittedEntriesDiffer(
                f"replica {request.sender} leads term {request.term} with term "
                f"{request.prev_term} at {index}, where term {log.term(index)} is committed"
            )
        return False

    def _check_committed(self, index: Index, term: Term) -> None:
        """Raises CommittedEntriesDiffer if the leader's `term` at a committed `index`, which may be
        compacted, is later than any that is committed here."""
        log = self._state.log
        if term > log.term(log.commit):
            raise CommittedEntriesDiffer(
                f"the leader has term {term} at {index}, but term {log.term(log.commit)} is"
                f" committed at {log.commit}"
            )

    def _accept(self, leader: MemberId, index: Index) -> None:
        state = self._state
        response = AppendResponse(state.replica, leader, state.term, True, index)
        if index <= state.log.persisted:
            state.send(response)
            return
        waiting = state.messages_after_persist
        if waiting:
            # Of the acknowledgements waiting for the same disk write, only the highest is needed.
            last = waiting[-1]
            if isinstance(last, AppendResponse) and last.accepted and last.term == state.term:
                waiting[-1] = max(last, response, key=lambda either: either.index)
                return
        waiting.append(response)

    def _reject(self, request: AppendRequest) -> None:
        state = self._state
        log = state.log
        hint = log.find_conflict_by_term(request.prev_index, request.prev_term, log.commit)
        state.send(
            AppendResponse(
                state.replica,
                request.sender,
                state.term,
                False,
                request.prev_index,
                Index(hint),
                log.term(hint),
            )
        )

    def on_snapshot(self, request: SnapshotRequest) -> None:
        """Handles a fully received snapshot.

        | the snapshot | action |
        | --- | --- |
        | has a later term than its message | drop it without a response |
        | ends at or below the commit index | acknowledge the commit index |
        | ends at an entry that is in the log | commit up to that entry, and keep later entries |
        | otherwise | install it, replacing the whole log |
        """
        state = self._state
        log = state.log
        snapshot = request.snapshot
        index = snapshot.index
        if snapshot.term > request.term:
            # The sender's host attached state that it applied after losing leadership. This replica
            # would hold entries of a term that it has not reached, and could become that term's
            # second leader.
            return
        if index <= log.commit:
            self._check_committed(index, snapshot.term)
            self._accept(request.sender, log.commit)
            return
        if log.matches(index, snapshot.term):
            log.commit_to(index)
        else:
            log.restore(snapshot)
            state.update_configuration()
        self._matched = max(self._matched, index)
        self._accept(request.sender, index)

    def on_heartbeat(self, request: HeartbeatRequest) -> None:
        """Advances the commit index and responds to the heartbeat. If the leader is quiescing
        the idle group, this replica stops ticking instead of responding."""
        state = self._state
        log = state.log
        self.on_commit(request.sender, request.commit)
        if request.quiesce and log.commit == log.last_index == request.commit:
            state.quiet = True
            return
        protection_us = 0 if state.protection is None else state.protection.duration_us
        state.send(
            HeartbeatResponse(
                state.replica, request.sender, state.term, request.check_number, protection_us
            )
        )

    def on_commit(self, leader: MemberId, commit: Index) -> None:
        """Advances the commit index to the leader's `commit`, as far as the logs are known to
        match.

        The leader sends only an index that this replica has acknowledged, so this raises
        AcknowledgedEntriesLost if the log ends before it.
        """
        log = self._state.log
        if commit > log.last_index:
            raise AcknowledgedEntriesLost(
                f"replica {leader} knows {commit} to be persisted here, but the log ends at "
                f"{log.last_index}: acknowledged entries were lost"
            )
        log.commit_to(Index(min(commit, self._matched)))
