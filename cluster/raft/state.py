"""The state that all roles share: term, vote, log, election timer and outgoing messages.

This module decides when a message may be sent: immediately, unless the message claims something
that is not yet on local stable storage.

| message | claims |
| --- | --- |
| VoteRequest; VoteResponse, granted | the sender's term and vote |
| VoteRequest and granted VoteResponse of a pre-vote | nothing: `term` has not begun |
| VoteResponse, refused; AppendResponse, rejected; HeartbeatResponse | the sender's term |
| AppendRequest, HeartbeatRequest, TimeoutNow | the sender's term; not that it has the entries |
| SnapshotRequest | the sender's term; what it covers is applied, and so persisted |
| AppendResponse, accepted | the sender's term and the entries, or a snapshot, up to `index` |

So every message waits while the term or vote is not persisted, which always applies to a newly
granted vote. Otherwise only acknowledgements wait, and only until their entries are persisted.
"""

from random import Random
from typing import Final

from kvstore.cluster.ids import MemberId, Term
from kvstore.cluster.raft.config import RaftConfig
from kvstore.cluster.raft.configuration import Configuration
from kvstore.cluster.raft.lease import LeasePromise
from kvstore.cluster.raft.log import RaftLog
from kvstore.cluster.raft.messages import Message
from kvstore.cluster.raft.read_indexes import Allegiance
from kvstore.cluster.raft.ready import HardState, Role

_DOUBLINGS_MAX: Final = 3


class ElectionTimer:
    """Counts ticks since the last leader contact, granted vote or campaign (dissertation 3.4)."""

    __slots__ = ("_max", "_min", "_random", "elapsed", "expired_votes", "is_sole_voter", "timeout")

    def __init__(self, config: RaftConfig, random: Random) -> None:
        self._min = config.election_ticks_min
        self._max = config.election_ticks_max
        self._random = random
        self.is_sole_voter = False
        """Whether this replica is the group's only voter."""
        self.expired_votes = 0
        """How many of this replica's elections have timed out since it last knew a leader."""
        self.elapsed = 0
        self.timeout = 0
        self.randomize()

    def restart(self) -> None:
        """Restarts the election timer with the same timeout."""
        self.elapsed = 0

    def randomize(self) -> None:
        """Restarts the election timer with a new random timeout."""
        self.elapsed = 0
        # A sole voter has no leader to wait for.
        self.timeout = 1 if self.is_sole_voter else self._random.randint(self._min, self._max)

    def back_off(self) -> None:
        """Doubles the current timeout for each election that has timed out, up to eight times its
        length, so that a voter with a slow disk can persist its vote in time."""
        self.timeout <<= min(self.expired_votes, _DOUBLINGS_MAX)

    def tick(self) -> bool:
        """Advances by one tick. Returns whether the election timeout has expired."""
        self.elapsed += 1
        return self.elapsed >= self.timeout


class ReplicaState:
    """The state that the roles of one replica share. The roles do not reference each other.

    Enforces invariant R4 of docs/internals/protocols.md.
    """

    __slots__ = (
        "_hard_state_number",
        "allegiance",
        "changed",
        "config",
        "configuration",
        "leader",
        "log",
        "messages",
        "messages_after_persist",
        "peers",
        "persisted_number",
        "protection",
        "quiet",
        "ready_number",
        "replica",
        "reported_commit",
        "role",
        "term",
        "timer",
        "vote",
    )

    def __init__(
        self,
        *,
        replica: MemberId,
        config: RaftConfig,
        hard_state: HardState,
        log: RaftLog,
        random: Random,
    ) -> None:
        self.replica = replica
        self.config = config
        self.log = log
        self.allegiance: Allegiance | None = None
        """A cache for `Raft.allegiance`, which each change of term, vote, leader or configuration
        clears."""
        self.timer = ElectionTimer(config, random)
        self.configuration = Configuration()
        """The latest configuration in the log, committed or not."""
        self.peers: tuple[MemberId, ...] = ()
        """The other members of `configuration`."""
        self.update_configuration()
        self.protection: LeasePromise | None = None
        """This replica's lease promise to elect no other leader (6.4.1); None if leases are off."""
        if config.lease is not None:
            self.protection = LeasePromise(
                config.lease.protection_us(config.election_ticks_min),
                # A replica responds to heartbeats only in a persisted term.
                may_have_promised=hard_state.term > 0,
            )
        self.term = hard_state.term
        self.vote = hard_state.vote
        self.role = Role.FOLLOWER
        self.leader: MemberId | None = None
        self.quiet = False
        self.changed = False
        """Whether the role, term or leader changed since the last `Ready`."""
        self.messages: list[Message] = []
        self.messages_after_persist: list[Message] = []
        self.ready_number = 0
        """The number of the last `Ready` that was passed to the host."""
        self.persisted_number = 0
        """The number of the last `Ready` that was persisted."""
        self._hard_state_number = 0
        """The number of the `Ready` that carries, or will carry, the last change of
        term or vote."""
        self.reported_commit = hard_state.commit

    @property
    def has_vote(self) -> bool:
        """Whether this replica is a voter, or its removal is not yet known to be committed
        (dissertation 4.2.2). Non-voters, such as learners (4.2.1), never campaign."""
        log = self.log
        return log.configurations.may_be_voter(self.replica, log.commit)

    @property
    def may_campaign(self) -> bool:
        """Whether this replica may start an election. It may not while installing a snapshot,
        because as leader it could not serve anything that the snapshot covers."""
        return self.has_vote and not self.log.is_installing

    def lease_forbids_vote_for(self, candidate: MemberId) -> bool:
        """Returns whether this voter has granted a leader lease that forbids voting for
        `candidate`."""
        protection = self.protection
        return protection is not None and protection.forbids_vote_for(candidate)

    def update_configuration(self) -> None:
        """Adopts the latest configuration in the log (4.1)."""
        configuration = self.log.configurations.current
        self.configuration = configuration
        self.allegiance = None
        self.peers = configuration.peers_of(self.replica)
        is_sole_voter = configuration.all_voters == {self.replica}
        if is_sole_voter is not self.timer.is_sole_voter:
            self.timer.is_sole_voter = is_sole_voter
            self.timer.randomize()

    def set_vote(self, term: Term, vote: MemberId | None) -> None:
        """Sets the term and vote, which the next `Ready` persists together."""
        self.term = term
        self.vote = vote
        self.allegiance = None
        self._hard_state_number = self.ready_number + 1
        self.changed = True

    def set_leader(self, role: Role, leader: MemberId | None) -> None:
        """Sets the role and leader, which the next `Ready` reports to the host."""
        self.role = role
        self.leader = leader
        self.allegiance = None
        if leader is not None:
            self.timer.expired_votes = 0
        self.changed = True

    @property
    def has_unpersisted_vote(self) -> bool:
        """Whether the current term and vote are not yet known to be on stable storage."""
        return self._hard_state_number > self.persisted_number

    @property
    def is_casting_vote(self) -> bool:
        """Whether this replica's vote waits for its disk. Meanwhile the replica neither starts nor
        supports another election, which would depose the winner of this one."""
        return self.has_unpersisted_vote and self.vote is not None

    def send(self, message: Message) -> None:
        """Queues a message that does not acknowledge entries. The message is held until the term
        and vote are persisted."""
        if self.has_unpersisted_vote:
            self.messages_after_persist.append(message)
        else:
            self.messages.append(message)

    def take_hard_state(self) -> tuple[HardState | None, bool]:
        """Returns the hard state for the `Ready` being assembled (None if unchanged since the
        last), and whether it must be synced."""
        commit = self.log.commit
        must_sync = self._hard_state_number == self.ready_number
        if not must_sync and self.reported_commit == commit:
            return None, False
        self.reported_commit = commit
        return HardState(self.term, self.vote, commit), must_sync
