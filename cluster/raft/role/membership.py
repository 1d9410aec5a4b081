"""The leader's rules for starting and completing membership changes (dissertation chapter 4).

- No change starts before the leader has committed an entry of its term. A previous leader's change
  may still survive, and need not share a majority with the new one (Ongaro on raft-dev, 10 July
  2015).
- Only one change runs at a time, so the majorities of consecutive configurations always overlap.
- A new voter must be a learner that has caught up (4.2.1), or commits would wait for it.
- A majority of the new voters must be active, or the group could stall forever.
- The current leader completes joint consensus (4.3), even if a previous leader started it. A change
  is never abandoned halfway.
- A leader outside the new configuration keeps leading, without counting itself, until that
  configuration is committed (4.2.2), because no other replica may be able to win before. Then it
  steps down.

Every change of voters uses joint consensus, even for a single voter. One procedure is easier to
trust than two, and a replacement never makes the group smaller.
"""

from collections.abc import Callable, Mapping

from kvstore.cluster.errors import ProposalRefused
from kvstore.cluster.ids import MemberId
from kvstore.cluster.raft.configuration import Configuration, MembershipChange
from kvstore.cluster.raft.progress import Progress
from kvstore.cluster.raft.quorum import is_majority
from kvstore.cluster.raft.state import ReplicaState


class ChangeTooEarly(ProposalRefused):
    """The leader has not yet committed an entry of its term."""


class ChangeInProgress(ProposalRefused):
    """Another configuration change is uncommitted, or the group is still in joint consensus."""


class NothingToChange(ProposalRefused):
    """The group already has the requested configuration."""


class LearnerNotReady(ProposalRefused):
    """A proposed voter is not yet a learner, has not caught up, or was not heard from recently."""


class VotersUnreachable(ProposalRefused):
    """Too few of the proposed voters were heard from recently, so they might never reach a
    quorum."""


class MembershipChanger:
    """Validates and completes membership changes for one leader in one term."""

    __slots__ = ("_state", "_term_start", "is_removed", "may_be_changing")

    def __init__(self, state: ReplicaState, term_start: int) -> None:
        self._state = state
        self._term_start = term_start
        self.may_be_changing = True
        """Whether a change may be in progress, so that `on_commit` must be called. Initially True,
        since a previous leader may have started one."""
        self.is_removed = False
        """Whether the leader's own removal is committed, so that it must step down."""

    def check_can_start(self) -> None:
        """Raises ChangeTooEarly or ChangeInProgress if no membership change may begin now."""
        log = self._state.log
        if log.commit < self._term_start:
            raise ChangeTooEarly(
                f"entry {self._term_start}, the first of term {self._state.term}, is not committed"
            )
        history = log.configurations
        if history.current.is_joint:
            raise ChangeInProgress(f"the change at {history.current_index} is not completed")
        if history.current_index > log.commit:
            raise ChangeInProgress(f"the change at {history.current_index} is not committed")

    def next_configuration(
        self,
        change: MembershipChange,
        progress: Mapping[MemberId, Progress],
        is_active: Callable[[MemberId], bool],
    ) -> Configuration:
        """Returns the configuration to append for `change`. No other change may be in progress.

        `is_active` says whether a member was heard from recently. Raises NothingToChange,
        LearnerNotReady or VotersUnreachable.
        """
        current = self._state.configuration
        if (change.voters, change.learners) == (current.voters, current.learners):
            raise NothingToChange("the group has these voters and learners")
        for replica in sorted(change.voters - current.voters):
            self._require_caught_up(replica, progress.get(replica))
            if not is_active(replica):
                raise LearnerNotReady(f"learner {replica} has not responded lately")
        if change.voters != current.voters and not is_majority(
            Configuration(change.voters), is_active
        ):
            raise VotersUnreachable(f"no majority of {sorted(change.voters)} has responded lately")
        return current.with_change(change)

    def _require_caught_up(self, replica: MemberId, progress: Progress | None) -> None:
        """Raises LearnerNotReady if promoting `replica` would delay commits (4.2.1)."""
        if progress is None:
            raise LearnerNotReady(f"replica {replica} has to be a learner before it is a voter")
        log = self._state.log
        if progress.match + 1 < log.first_index():
            raise LearnerNotReady(f"learner {replica} needs entries that were compacted")
        lag = log.last_index - progress.match
        lag_max = self._state.config.promotion_lag_max
        if lag > lag_max:
            raise LearnerNotReady(f"learner {replica} lacks {lag} entries; the limit is {lag_max}")

    def on_appended(self) -> None:
        """Records that this leader appended a configuration."""
        self.may_be_changing = True

    def on_commit(self, *, may_append: bool) -> Configuration | None:
        """Continues a membership change after a commit, or after an abandoned leadership transfer.

        Once the joint configuration is committed, returns the final configuration to append, if
        `may_append`. Otherwise returns None.
        """
        if not self.may_be_changing:  # called because a transfer was abandoned
            return None
        state = self._state
        log = state.log
        history = log.configurations
        if not self._term_start <= log.commit >= history.current_index:
            return None
        if history.current.is_joint:
            return history.current.leave_joint() if may_append else None
        self.may_be_changing = False
        self.is_removed = not history.current.is_voter(state.replica)
        return None
