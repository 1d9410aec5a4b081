"""Read-only access to a replica's state, safe to use at any time."""

from __future__ import annotations

from kvstore.cluster.ids import Index, MemberId, Term
from kvstore.cluster.raft.configuration import Configuration
from kvstore.cluster.raft.log import RaftLog
from kvstore.cluster.raft.ready import Role
from kvstore.cluster.raft.role.transitions import Roles
from kvstore.cluster.raft.state import ReplicaState
from kvstore.cluster.raft.status import RaftStatus, status_of


class RaftAccessors:
    """The read-only part of `Raft`."""

    __slots__ = ("_log", "_roles", "_state")

    _log: RaftLog
    _roles: Roles
    _state: ReplicaState

    @property
    def role(self) -> Role:
        """This replica's current role."""
        return self._state.role

    @property
    def term(self) -> Term:
        """The current term."""
        return self._state.term

    @property
    def vote(self) -> MemberId | None:
        """The member that this replica voted for in the current term, if any."""
        return self._state.vote

    @property
    def leader(self) -> MemberId | None:
        """The leader of the current term, if known."""
        return self._state.leader

    @property
    def configuration(self) -> Configuration:
        """The latest configuration in the log, committed or not (4.1)."""
        return self._state.configuration

    @property
    def configuration_index(self) -> Index:
        """The index of the entry with `configuration`, or a later index after a restart."""
        return self._log.configurations.current_index

    @property
    def is_changing_members(self) -> bool:
        """Whether `configuration` may still change: it is joint, or it is not known to be committed
        and could be rolled back (4.1)."""
        history = self._log.configurations
        return history.current.is_joint or history.current_index > self._log.commit

    @property
    def commit(self) -> Index:
        """The highest index known to be committed."""
        return self._log.commit

    @property
    def applied(self) -> Index:
        """The highest index that the host has reported as applied."""
        return self._log.applied

    @property
    def last_index(self) -> Index:
        """The last index of the log, persisted or not."""
        return self._log.last_index

    @property
    def persisted(self) -> Index:
        """The last index up to which the current log matches stable storage."""
        return self._log.persisted

    @property
    def peers(self) -> tuple[MemberId, ...]:
        """The other members of `configuration`."""
        return self._state.peers

    @property
    def is_quiet(self) -> bool:
        """Whether the replica is quiescent (its group is idle), so that `tick()` does nothing."""
        leader = self._roles.leader
        return self._state.quiet and (leader is None or not leader.reads.waiting)

    def basic_status(self) -> tuple[Role, Term, MemberId | None, Index, Index]:
        """Returns role, term, vote, commit index and applied index. Cheaper than `status`."""
        state, log = self._state, self._log
        return state.role, state.term, state.vote, log.commit, log.applied

    def status(self) -> RaftStatus:
        """Returns the full status, for operators."""
        return status_of(self._state, self._roles.leader)
