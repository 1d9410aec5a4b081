"""One replica of one Raft group, without I/O, clock or threads.

The algorithm follows Ongaro, "Consensus: Bridging Theory and Practice" (2014), with pre-vote and
check-quorum (9.6, 6.2) always on. The host calls the core, which never calls back. After any call
the host may check `has_ready`, take a `Ready` (a *bundle* of work) from `ready()`, and do that
work. The host reports persisted and applied entries later, while further bundles are already in
progress. Unless the core `needs_bundle`, the host may call `take_committed` instead of `ready()`.

Roles and their transitions are in role/transitions.py.

A group whose replicas all hold the same committed log becomes *quiet* (quiescent): `tick()` does
nothing until the group wakes. The leader announces this in a final heartbeat, which gets no
response. If that heartbeat is lost, the follower eventually starts a pre-vote, which wakes the
leader without disrupting the group. A follower that another follower wakes also wakes the leader;
without heartbeats, the two would soon elect a new one. The host must detect the failure of a quiet
leader's node and call `wake`. A non-voter has nothing to do when its leader is silent, so it
becomes quiet automatically. A read wakes a group only if it needs heartbeats: with leases, or when
the host's leadership check (`begin_leadership_check`) is late.
"""

from random import Random

from kvstore.cluster.errors import InvariantViolation, NotLeader
from kvstore.cluster.ids import GroupId, Index, MemberId, Term
from kvstore.cluster.raft.config import RaftConfig
from kvstore.cluster.raft.configuration import Configuration, MembershipChange
from kvstore.cluster.raft.log import RaftLog
from kvstore.cluster.raft.messages import (
    AppendRequest,
    AppendResponse,
    Entry,
    HeartbeatRequest,
    HeartbeatResponse,
    Message,
    SnapshotRequest,
    VoteRequest,
    VoteResponse,
)
from kvstore.cluster.raft.read_indexes import Allegiance
from kvstore.cluster.raft.ready import HardState, ReadState, Ready, Role
from kvstore.cluster.raft.role.leader import Leader
from kvstore.cluster.raft.role.transitions import Roles
from kvstore.cluster.raft.state import ReplicaState
from kvstore.cluster.raft.status import RaftStatus, status_of
from kvstore.cluster.raft.storage import LogStorage


class Raft:
    """One Raft replica. No method blocks.

    `hard_state`, `storage` and `applied` are the recovered state; a new replica passes HardState(),
    an empty log and 0. `configuration` is the configuration as of `applied`; later ones are read
    from the log. A joining replica passes Configuration() and learns the membership from its
    leader. Raises InvariantViolation if these arguments are inconsistent. Any method may raise it
    too, and the host must then stop.
    """

    __slots__ = ("_log", "_roles", "_state")

    def __init__(
        self,
        *,
        replica: MemberId,
        config: RaftConfig,
        configuration: Configuration,
        hard_state: HardState,
        storage: LogStorage,
        applied: Index,
        random: Random,
    ) -> None:
        log = RaftLog(
            storage, commit=hard_state.commit, applied=applied, configuration=configuration
        )
        if log.last_term > hard_state.term:
            raise InvariantViolation(
                f"the log ends in term {log.last_term}, but the term is {hard_state.term}"
            )
        self._log = log
        self._state = ReplicaState(
            replica=replica,
            config=config,
            hard_state=hard_state,
            log=log,
            random=random,
        )
        self._roles = Roles(self._state)

    # Requests from the host

    def propose(self, data: bytes) -> Index:
        """Appends `data` to the log in the current term and returns its index. It may never commit.

        Raises NotLeader, TransferInProgress or TooManyUncommitted without appending anything.
        """
        index = self._require_leader().propose(data)
        if self._state.quiet:
            self.wake()
        return index

    def propose_membership(self, change: MembershipChange) -> Index:
        """Starts a membership change and returns the index of its first entry.

        If the voters change, that entry enters joint consensus, which the leader leaves
        automatically (dissertation 4.3). The change is complete once `configuration` matches the
        request and its entry is committed. A leader that is no longer a voter then steps down.

        Raises NotLeader, TransferInProgress, ChangeTooEarly, ChangeInProgress, LearnerNotReady,
        VotersUnreachable or NothingToChange without appending anything. A quiet group does not know
        which peers are reachable, so it may reject a change of voters. It then stays awake for an
        election timeout, so that a retry can succeed.
        """
        leader = self._require_leader()
        # Wake first: the leader must not judge its peers by contacts from before the quiet period,
        # and a rejected change must leave the group awake for the retry.
        if self._state.quiet:
            self.wake()
        return leader.propose_membership(change)

    def report_snapshot_failed(self, request: SnapshotRequest) -> None:
        """Reports that the snapshot of the outgoing `request` will not arrive. The leader sends
        another snapshot once it hears from the follower. Ignored if this replica no longer leads,
        or no longer waits for that snapshot to be acknowledged."""
        leader = self._roles.leader
        if leader is not None and request.term == self._state.term:
            leader.on_snapshot_failed(request.to, request.snapshot.index)

    def read_index(self, context: int, now_us: int | None = None) -> None:
        """Requests a read index for a linearizable read, which the host identifies by `context`.

        The result arrives as a ReadState, unless leadership is lost first. `now_us` is needed for
        lease reads (lease.py), and must be taken after the read arrived. Raises NotLeader or
        TooManyReads.
        """
        self._require_leader().reads.add(context, now_us)

    def begin_leadership_check(self) -> int:
        """Starts one leadership check for all waiting reads.

        The core sends no heartbeats for the check. Instead, the host asks each peer to call
        `confirm_leader`. If the responses are lost, later heartbeats repeat the check.

        Returns the number of the check. Returns 0 if the host does not have to ask the peers,
        because the check needs no peer or because heartbeats will carry it.
        """
        leader = self._roles.leader
        return 0 if leader is None else leader.reads.begin_host_check()

    def commit_index_for(self, peer: MemberId) -> Index:
        """Returns the commit index that this leader may send to `peer`, capped at its match
        index."""
        return self._require_leader().replication.commit_index_for(peer)

    def confirm_leader(self, leader: MemberId, term: Term, commit: Index) -> bool:
        """Returns whether this replica follows `leader` in `term`.

        A result of True proves that the replica has not voted in a later term, just as a
        heartbeat response does (6.4). In that case the replica also learns the leader's commit
        index, `commit`. After a result of False, a regular heartbeat resolves the mismatch.
        """
        state = self._state
        # A confirmation vouches for the term, and a crash would undo a term that is not persisted.
        if state.term != term or state.leader != leader or state.has_unpersisted_vote:
            return False
        self._roles.follower.on_commit(leader, commit)
        return True

    def allegiance(self, group: GroupId) -> Allegiance | None:
        """Returns whom this replica of `group` follows, or None if it knows no leader of a term
        that it has persisted."""
        return self._state.allegiance or self._find_allegiance(group)

    def _find_allegiance(self, group: GroupId) -> Allegiance | None:
        state, leader = self._state, self._roles.leader
        if state.leader is None or state.has_unpersisted_vote:
            return None
        if leader is not None and not leader.has_committed:
            # Until a leader has committed in its own term, its commit index may miss entries of
            # earlier terms. Leaving out the configuration keeps reads from using that index.
            return Allegiance(group, state.replica, state.term, state.leader, None)
        configuration = None if leader is None else state.configuration
        state.allegiance = Allegiance(group, state.replica, state.term, state.leader, configuration)
        return state.allegiance

    def on_confirmed(self, peer: MemberId, term: Term, check_number: int) -> None:
        """Records that `peer` still follows this leader of `term`, in response to the leadership
        check numbered `check_number`."""
        leader = self._roles.leader
        if leader is not None and term == self._state.term:
            leader.on_confirmed(peer, check_number)

    def take_read_states(self) -> tuple[ReadState, ...]:
        """Returns the reads confirmed since the last call of this method or of `ready()`."""
        leader = self._roles.leader
        return () if leader is None else leader.reads.take()

    def transfer_leadership(self, to: MemberId) -> None:
        """Starts transferring leadership to `to`. Gives up after the minimum election timeout.

        Raises NotLeader, TransferInProgress (if a transfer to another member is running) or
        ValueError (if `to` is not a voter).
        """
        self._require_leader().transfer_leadership(to)
        if self._state.quiet:
            self.wake()

    def step_down(self) -> None:
        """Steps down if this replica leads, and asks the most up-to-date active voter to campaign
        (dissertation 3.10). Failing that, the other voters time out and hold an election."""
        self._roles.step_down()

    def _require_leader(self) -> Leader:
        leader = self._roles.leader
        if leader is None:
            state = self._state
            raise NotLeader(
                f"replica {state.replica} is {state.role.name} in term {state.term}; "
                f"its leader is {state.leader or 'not known'}"
            )
        return leader

    # Time

    def tick(self, now_us: int | None = None) -> None:
        """Advances the election and heartbeat timers by one tick, unless the group is quiescent.

        The current time `now_us` is required if leases are on (lease.py).
        """
        state = self._state
        leader = self._roles.leader
        if state.quiet:
            # Only heartbeats repeat a lost leadership check, so a late check wakes the group.
            if leader is None or not leader.reads.tick_quietly():
                return
            self.wake()
        if state.protection is not None:
            if now_us is None:
                raise ValueError("leases need the time of each tick")
            state.protection.tick(now_us)
        if leader is None:
            # The timer stands still while a vote waits for the disk. Otherwise this replica would
            # start another election, and depose the winner of the one that it has voted in.
            if not state.is_casting_vote and state.timer.tick():
                if state.may_campaign:
                    if not state.lease_forbids_vote_for(state.replica):
                        self._roles.campaign()
                elif not state.has_vote:
                    # A non-voter never campaigns. A voter that is installing a snapshot keeps
                    # ticking, so that it can campaign afterwards.
                    state.quiet = True
        elif not leader.tick():  # check-quorum has failed
            self._roles.become_follower(state.term, None)

    def request_heartbeats(self) -> None:
        """Makes the leader of an active group send heartbeats now, because its ticks are late."""
        leader = self._roles.leader
        if leader is not None and not self._state.quiet:
            leader.request_heartbeats()

    def wake(self, silent_ticks: int = 0) -> None:
        """Wakes a replica that has stopped ticking because its group was idle.

        `silent_ticks` is the time since this node last heard from the leader's node. A follower
        advances its election timer to at least that value. For a leader, any value but 0 means
        that a follower's node is silent.
        """
        state = self._state
        timer = state.timer
        leader = self._roles.leader
        if leader is None:
            state.quiet = False
            timer.elapsed = max(timer.elapsed, silent_ticks)
            return
        if state.quiet:
            state.quiet = False
            leader.wake()
        if silent_ticks:
            leader.shorten_grace()

    def excuse_silence(self, peer: MemberId, ticks: int) -> None:
        """Takes `ticks` off the silence of `peer`, whose messages are known to be on their way.

        That delays an election or a step-down, and extends no lease.
        """
        state, leader = self._state, self._roles.leader
        if leader is not None:
            leader.excuse_silence(peer, ticks)
        elif state.leader == peer:
            state.timer.elapsed = max(0, state.timer.elapsed - ticks)

    # Messages

    def step(self, message: Message) -> None:
        """Processes one message. Drops messages that are not addressed to this replica."""
        state = self._state
        if message.to != state.replica or message.sender == state.replica:
            return
        term = message.term
        # A late response to a heartbeat must not wake a group that has just become quiet.
        if state.quiet and not (term == state.term and isinstance(message, HeartbeatResponse)):
            self.wake()
            if state.leader is not None and state.leader not in (state.replica, message.sender):
                # This follower now expects heartbeats, and would help to replace a leader that
                # stayed quiet. A refused pre-vote wakes the leader, and changes nothing else.
                state.send(VoteResponse(state.replica, state.leader, state.term, False, True))
        # Votes have their own rules for terms, because a pre-vote names a term that has not begun.
        if isinstance(message, VoteRequest):
            self._roles.on_vote_request(message)
        elif isinstance(message, VoteResponse):
            self._roles.on_vote_response(message)
        elif term < state.term:
            self._respond_to_stale_leader(message)
        elif isinstance(message, (AppendResponse, HeartbeatResponse)):
            self._roles.on_response(message)
        else:
            roles = self._roles
            roles.follow(message.sender, term)
            if isinstance(message, AppendRequest):
                roles.follower.on_append(message)
            elif isinstance(message, HeartbeatRequest):
                roles.follower.on_heartbeat(message)
            elif isinstance(message, SnapshotRequest):
                roles.follower.on_snapshot(message)
            elif state.may_campaign:  # the message is a TimeoutNow
                roles.campaign(handover=True)

    def _respond_to_stale_leader(self, message: Message) -> None:
        """Tells a leader of an older term about the current term.

        If this replica raised its term in an election that no other replica joined, that leader
        may still have a majority. This replica cannot return to the older term, so it could
        never rejoin the group unless the leader learns of the newer term.
        """
        if isinstance(message, (AppendRequest, HeartbeatRequest, SnapshotRequest)):
            state = self._state
            state.send(HeartbeatResponse(state.replica, message.sender, state.term))

    # Work for the host

    @property
    def has_ready(self) -> bool:
        """Whether `ready()` has work for the host."""
        return self.has_committed or self.needs_bundle

    @property
    def has_committed(self) -> bool:
        """Whether `take_committed` has entries to return, or a commit index to acknowledge."""
        log = self._log
        if self._state.reported_commit != log.commit:
            return True
        return log.applying < log.commit and log.has_committed

    @property
    def needs_bundle(self) -> bool:
        """Whether there is other work than committed entries, which `take_committed` gives too."""
        state, log, leader = self._state, self._log, self._roles.leader
        if state.messages or state.messages_after_persist or state.changed or log.unstable:
            return True
        return log.snapshot is not None or (leader is not None and leader.has_work)

    def take_committed(self, with_committed: bool = True) -> tuple[Entry, ...]:
        """Returns what `ready` would return as `committed`, without the cost of a bundle."""
        state, leader = self._state, self._roles.leader
        state.reported_commit = self._log.commit
        if not with_committed:
            return ()
        committed = self._log.take_committed(state.config.committed_bytes_max)
        if committed and leader is not None:
            leader.release(committed)  # makes room for proposals under `uncommitted_bytes_max`
        return committed

    def ready(self, now_us: int | None = None, with_committed: bool = True) -> Ready:
        """Returns all pending work as the next `Ready`. `now_us` is the current time, for leases.
        If `with_committed` is False, committed entries are left for a later `Ready`."""
        state, log, leader = self._state, self._log, self._roles.leader
        if leader is not None:
            if state.quiet and leader.reads.has_work:
                self.wake()  # heartbeats confirm these reads
            # Messages are built only now, so that all new proposals and reads share them.
            leader.send_pending(now_us)
        state.ready_number += 1
        snapshot = log.take_snapshot(state.ready_number) if log.snapshot is not None else None
        entries = log.take_unstable(state.ready_number)
        hard_state, must_sync = state.take_hard_state()
        committed = self.take_committed(with_committed)
        read_states = () if leader is None else leader.reads.take()
        must_sync = must_sync or bool(entries) or snapshot is not None
        bundle = Ready(  # keywords would make this call much slower
            state.ready_number,
            snapshot,
            entries,
            hard_state,
            must_sync,
            tuple(state.messages),
            tuple(state.messages_after_persist),
            committed,
            read_states,
            state.role,
            state.term,
            state.leader,
        )
        state.messages.clear()
        state.messages_after_persist.clear()
        state.changed = False
        return bundle

    def on_persisted(self, number: int) -> None:
        """Records that each `Ready` up to `number` is persisted and its snapshot installed."""
        state = self._state
        if not state.persisted_number < number <= state.ready_number:
            raise InvariantViolation(
                f"bundle {number} persisted after {state.persisted_number}, "
                f"of {state.ready_number} handed out"
            )
        state.persisted_number = number
        self._log.on_persisted(number)
        leader = self._roles.leader
        if leader is None:
            if state.role is Role.CANDIDATE:
                self._roles.on_vote_persisted()
        elif self._log.persisted > self._log.commit:
            # No step-down can be due afterwards: a leader's removal does not wait for its own disk,
            # so only a peer's response can commit it.
            leader.advance_commit()

    def on_applied(self, index: Index) -> None:
        """Records that all entries up to `index` were applied. Ignored if a snapshot that covers
        them has been installed since."""
        self._log.on_applied(index)

    # The replica's state, which may be read at any time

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
