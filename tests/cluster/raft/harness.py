"""Simulates a Raft group in memory and in virtual time. The same seed gives the same run.

The network drops, duplicates, delays and reorders messages. Disk writes complete late, and a crash
loses a random suffix of the pending ones. `Checker` checks every step.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from heapq import heappop, heappush
from random import Random

from kvstore.cluster.errors import NotLeader, ProposalRefused
from kvstore.cluster.ids import Index, ReplicaId, Term
from kvstore.cluster.raft.config import RaftConfig
from kvstore.cluster.raft.configuration import Configuration, MembershipChange
from kvstore.cluster.raft.core import Raft
from kvstore.cluster.raft.messages import Entry, EntryKind, Message, SnapshotRequest
from kvstore.cluster.raft.ready import HardState, Ready, Role
from kvstore.cluster.raft.snapshot import SnapshotMeta
from tests.cluster.raft.checker import Checker
from tests.cluster.raft.election_monitor import DISK_TICKS_MAX, ElectionMonitor
from tests.cluster.raft.member import Member
from tests.cluster.raft.memory_log import MemoryLogStorage

TICK = 10
"""Units of virtual time per tick; a unit is a millisecond."""


@dataclass(slots=True)
class Faults:
    """Fault probabilities per message, and maximum delays in units of virtual time."""

    loss: float = 0.0
    duplication: float = 0.0
    delay_max: int = 1
    persist_max: int = 1
    apply_max: int = 1
    snapshot_loss: float = 0.0
    snapshot_delay_max: int = 1

    @property
    def are_mild(self) -> bool:
        """Whether messages arrive in time, and disks respond within a second."""
        is_quick = self.delay_max <= TICK and self.persist_max <= DISK_TICKS_MAX * TICK
        return is_quick and not self.loss


class Cluster:
    """`size` replicas of one group, with their simulated network and disks."""

    def __init__(
        self,
        size: int = 3,
        *,
        seed: int = 0,
        config: RaftConfig | None = None,
        faults: Faults | None = None,
    ) -> None:
        self.random = Random(seed)
        self.config = config or RaftConfig()
        self.faults = faults or Faults()
        self.now = 0
        self.cuts: set[tuple[ReplicaId, ReplicaId]] = set()
        """The links (from, to) that drop all messages."""
        self.drop: Callable[[Message], bool] = lambda message: False
        self.sent: int = 0
        self._events: list[tuple[int, int, Member | None, Callable[[], object]]] = []
        self._sequence = 0
        self._contexts = 0
        ids = [ReplicaId(i) for i in range(1, size + 1)]
        group = Configuration(frozenset(ids))
        self.checker = Checker(group, self.config.promotion_lag_max)
        self.election_monitor = ElectionMonitor(3 * self.config.election_ticks_max)
        lease = self.config.lease
        self._drift_ppm = 0 if lease is None else lease.drift_ppm
        self.members = {replica: self._new_member(replica, group) for replica in ids}
        self.destroyed: dict[ReplicaId, Member] = {}
        """The destroyed members, whose earlier acknowledgements still count."""
        self._next_replica = size + 1
        for replica in ids:
            self.start(replica)

    # Starts and crashes

    def _new_member(self, replica: ReplicaId, base: Configuration) -> Member:
        drift = self.random.choice((-1, 1)) * self._drift_ppm
        return Member(replica, base, drift_ppm=drift)

    def start(self, replica: ReplicaId) -> None:
        member = self.members[replica]
        disk = member.disk
        # A hard state that only advanced the commit index may not have been synced.
        state = self.random.choice((disk.hard_state, disk.synced_hard_state))
        member.reset_from_disk(state)
        member.raft = Raft(
            replica=replica,
            config=self.config,
            configuration=self.checker.configuration_at(disk.applied) or member.base,
            hard_state=state,
            storage=member.storage,
            applied=Index(disk.applied),
            random=Random(self.random.random()),
        )
        member.in_force = member.raft.configuration

    def join(self) -> ReplicaId:
        """Starts a new replica with an unused id and an empty configuration."""
        replica = ReplicaId(self._next_replica)
        self._next_replica += 1
        self.members[replica] = self._new_member(replica, Configuration())
        self.start(replica)
        return replica

    def destroy(self, replica: ReplicaId) -> None:
        """Removes the replica and all its data permanently."""
        member = self.destroyed[replica] = self.members.pop(replica)
        member.raft = None
        member.incarnation += 1

    def crash(self, replica: ReplicaId) -> None:
        """Crashes the replica. Only a random prefix of its pending writes reaches the disk."""
        member = self.members[replica]
        assert member.raft is not None
        self.flush(replica, self.random.randint(member.disk.applied, member.raft.applied))
        for _ in range(self.random.randint(0, len(member.pending))):
            member.disk.write(member.pending.popleft())
        member.raft = None
        member.incarnation += 1

    def flush(self, replica: ReplicaId, applied: int) -> None:
        """Persists the state machine up to index `applied`."""
        disk = self.members[replica].disk
        disk.applied = max(disk.applied, applied)

    def compact(self, replica: int, through: int | None = None) -> None:
        """Compacts the log up to `through`, by default up to the applied index."""
        member = self.members[ReplicaId(replica)]
        raft = member.raft
        assert raft is not None
        if not raft.status().is_installing:
            self.flush(member.replica, raft.applied)
            member.compact(member.disk.applied if through is None else through)

    def replace_log(self, replica: int, terms: Sequence[int], *, term: int) -> None:
        """Restarts `replica` with entries of these terms on its disk."""
        member = self.members[ReplicaId(replica)]
        member.disk.log = MemoryLogStorage()
        member.disk.log.append(
            [
                Entry(Index(index), Term(of), EntryKind.NORMAL, b"")
                for index, of in enumerate(terms, 1)
            ]
        )
        member.disk.hard_state = member.disk.synced_hard_state = HardState(Term(term))
        self.start(member.replica)

    # Events

    def _at(self, due: int, action: Callable[[], object], owner: Member | None = None) -> None:
        """Schedules `action` for `due`, or for later if `owner` is paused then."""
        self._sequence += 1
        heappush(self._events, (due, self._sequence, owner, action))

    def pause(self, replica: ReplicaId, ticks: int) -> None:
        """Pauses the replica for `ticks` while its clock keeps running. When it resumes, a client's
        read reaches it before anything else."""
        member = self.members[replica]
        member.paused_until = max(member.paused_until, self.now + TICK * ticks)
        incarnation = member.incarnation

        def ask() -> None:
            if member.incarnation == incarnation and member.raft is not None:
                self.read(replica)

        self._sequence += 1
        heappush(self._events, (member.paused_until, -self._sequence, None, ask))

    def run(self, ticks: int) -> None:
        """Advances true time by `ticks`, ticking all members and running the due events."""
        for _ in range(ticks):
            for member in list(self.members.values()):
                for _ in range(member.ticks_due()):
                    if member.is_running(self.now) and member.raft is not None:
                        self.checker.on_tick(member)
                        member.raft.tick(member.clock_us(self.now))
                        self._pump(member)
            self._run_until(self.now + TICK)
            self.election_monitor.observe_cluster(self)

    def _run_until(self, end: int) -> None:
        events = self._events
        while events and events[0][0] <= end:
            self.now, sequence, owner, action = heappop(events)
            if owner is not None and owner.paused_until > self.now:
                heappush(events, (owner.paused_until, sequence, owner, action))
            else:
                action()
        self.now = end

    def _pump(self, member: Member) -> None:
        raft = member.raft
        assert raft is not None
        while raft.has_ready:
            bundle = raft.ready(member.clock_us(self.now))
            self.checker.on_bundle(self, member, bundle)
            member.take(bundle)
            for message in bundle.messages:
                self._send(member, message)
            self._persist_later(member, bundle)
            if bundle.committed:
                self._apply_later(member, bundle.committed[-1].index)

    def _persist_later(self, member: Member, bundle: Ready) -> None:
        member.pending.append(bundle)
        due = self.now + self.random.randint(0, self.faults.persist_max)
        member.persist_due = due = max(member.persist_due, due)
        incarnation = member.incarnation

        def persisted() -> None:
            if member.incarnation != incarnation or member.raft is None:
                return
            sent: list[Message] = []
            while member.pending and member.pending[0].number <= bundle.number:
                done = member.pending.popleft()
                member.disk.write(done)
                sent.extend(done.messages_after_persist)
            for message in sent:
                self._send(member, message)
            member.raft.on_persisted(bundle.number)
            self._pump(member)

        self._at(due, persisted, member)

    def _apply_later(self, member: Member, index: Index) -> None:
        due = self.now + self.random.randint(0, self.faults.apply_max)
        member.apply_due = due = max(member.apply_due, due)
        incarnation = member.incarnation

        def applied() -> None:
            if member.incarnation == incarnation and member.raft is not None:
                member.raft.on_applied(index)
                self._pump(member)

        self._at(due, applied, member)

    def _send(self, member: Member, message: Message) -> None:
        self.checker.on_send(member, message, self.members.get(message.to))
        self.sent += 1
        faults = self.faults
        if isinstance(message, SnapshotRequest):
            self._send_snapshot(member, message)
            return
        if (message.sender, message.to) in self.cuts or self.drop(message):
            return
        copies = 1 + (self.random.random() < faults.duplication)
        for _ in range(copies):
            if self.random.random() >= faults.loss:
                due = self.now + self.random.randint(1, faults.delay_max)
                self._at(due, partial(self._deliver, message), self.members.get(message.to))

    def _deliver(self, message: Message) -> bool:
        member = self.members.get(message.to)
        if member is None or member.raft is None or (message.sender, message.to) in self.cuts:
            return False
        if member.paused_until > self.now:
            self._at(member.paused_until, partial(self._deliver, message), member)
            return True
        member.raft.step(message)
        self._pump(member)
        return True

    def deliver_later(self, message: Message, units: int, *, cut_off: bool) -> None:
        """Delivers `message` after `units`, whatever happens to its sender. With `cut_off`, the
        sender is isolated right afterwards."""
        due = self.now + units
        self._at(due, partial(self._deliver, message), self.members.get(message.to))
        if cut_off:
            self._at(due, lambda: self.cut(message.sender))

    def _send_snapshot(self, sender: Member, request: SnapshotRequest) -> None:
        """Streams the snapshot as a host does: with a delay, and usually reporting a failure."""
        incarnation = sender.incarnation

        def arrive() -> None:
            arrived = request
            raft = sender.raft
            if sender.incarnation != incarnation or raft is None:
                raft = None  # the stream may have ended just before the sender did
            elif self.random.random() < 0.3 and not raft.status().is_installing:
                arrived = replace(request, snapshot=self._current_snapshot(sender, raft))
            lost = self.random.random() < self.faults.snapshot_loss or self.drop(arrived)
            failed = lost or not self._deliver(arrived)
            if failed and raft is not None and self.random.random() < 0.7:
                raft.report_snapshot_failed(request)
                self._pump(sender)

        for _ in range(1 + (self.random.random() < self.faults.duplication)):
            due = self.now + self.random.randint(1, self.faults.snapshot_delay_max)
            self._at(due, arrive, sender)

    def _current_snapshot(self, member: Member, raft: Raft) -> SnapshotMeta:
        """Returns a snapshot of the applied state, which may be newer than the requested one."""
        index = raft.applied
        configuration = self.checker.configuration_at(index) or self.checker.configurations[0][1]
        return SnapshotMeta(index, member.storage.term(index), configuration)

    # What clients and operators do

    def raft(self, replica: int) -> Raft:
        raft = self.members[ReplicaId(replica)].raft
        assert raft is not None
        return raft

    @property
    def leaders(self) -> list[Raft]:
        """All unpaused replicas that consider themselves leader, the highest term last."""
        members = [m for m in self.members.values() if m.paused_until <= self.now]
        rafts = [m.raft for m in members if m.raft is not None]
        return sorted((r for r in rafts if r.role is Role.LEADER), key=lambda r: r.term)

    @property
    def leader(self) -> Raft:
        return self.leaders[-1]

    def leader_id(self) -> ReplicaId:
        return next(m.replica for m in self.members.values() if m.raft is self.leader)

    def elect(self, replica: int = 1) -> Raft:
        """Makes `replica` the leader of a leaderless group by ticking only that replica."""
        raft = self.raft(replica)
        while raft.role is not Role.LEADER:
            raft.tick(self.members[ReplicaId(replica)].clock_us(self.now))
            self._pump(self.members[ReplicaId(replica)])
            self._run_until(self.now + TICK)
        self.run(2 * self.config.heartbeat_ticks)
        return raft

    def has_leader(self) -> bool:
        return bool(self.leaders)

    def led_by(self, *replicas: int) -> bool:
        """Whether the leader of the highest term is one of `replicas`."""
        return self.has_leader() and self.leader_id() in replicas

    def run_until(self, condition: Callable[[], bool], ticks_max: int = 500) -> None:
        for _ in range(ticks_max):
            if condition():
                return
            self.run(1)
        raise AssertionError(f"not reached in {ticks_max} ticks")

    def wake(self, replica: int, silent_ticks: int = 0) -> None:
        self.election_monitor.disturb()
        self.raft(replica).wake(silent_ticks)
        self._pump(self.members[ReplicaId(replica)])

    def propose(self, replica: int, data: bytes) -> Index | None:
        """Returns the index of the proposed entry, or None if the proposal was refused."""
        try:
            index = self.raft(replica).propose(data)
        except ProposalRefused:
            return None
        self._pump(self.members[ReplicaId(replica)])
        return index

    def read(self, replica: int) -> None:
        member = self.members[ReplicaId(replica)]
        self._contexts += 1
        try:
            self.raft(replica).read_index(self._contexts, member.clock_us(self.now))
        except NotLeader:
            return
        self.checker.on_read(self._contexts)
        if self._contexts % 2:
            self._confirm_check(member)
        self._pump(member)
        self.checker.on_read_submitted(member, self._contexts)

    def _confirm_check(self, member: Member) -> None:
        """Confirms a read check by direct requests instead of heartbeats, as a host does."""
        raft = member.raft
        assert raft is not None
        check_number = raft.begin_leadership_check()
        if not check_number:
            return
        term, incarnation = raft.term, member.incarnation

        def take(peer: ReplicaId) -> None:
            if member.incarnation == incarnation and member.raft is not None:
                member.raft.on_confirmed(peer, term, check_number)
                self._pump(member)

        def ask(peer: Member, commit: Index) -> None:
            if peer.raft is not None and peer.raft.confirm_leader(member.replica, term, commit):
                self._call_over_network(peer, member, partial(take, peer.replica))
                self._pump(peer)

        for replica in raft.peers:
            peer = self.members.get(replica)
            if peer is not None:
                self._call_over_network(
                    member, peer, partial(ask, peer, raft.commit_index_for(replica))
                )

    def _call_over_network(self, sender: Member, to: Member, action: Callable[[], object]) -> None:
        """Runs `action` at `to`, subject to the same faults as a message from `sender`."""
        faults = self.faults
        link = (sender.replica, to.replica)

        def arrive() -> None:
            if link not in self.cuts:
                action()

        if link in self.cuts:
            return
        for _ in range(1 + (self.random.random() < faults.duplication)):
            if self.random.random() >= faults.loss:
                self._at(self.now + self.random.randint(1, faults.delay_max), arrive, to)

    def read_everywhere(self, *, at: Iterable[int] = (0,)) -> None:
        """Schedules a read on every replica that considers itself leader, at each delay in `at`."""

        def ask() -> None:
            for replica, member in list(self.members.items()):
                if member.is_running(self.now) and self.raft(replica).role is Role.LEADER:
                    self.read(replica)

        for units in at:
            self._at(self.now + units, ask)

    def transfer(self, replica: int, to: int) -> None:
        self.election_monitor.disturb()
        self.raft(replica).transfer_leadership(ReplicaId(to))
        self._pump(self.members[ReplicaId(replica)])

    def change(self, replica: int, voters: Iterable[int], learners: Iterable[int] = ()) -> bool:
        """Proposes a membership change and returns whether it was accepted."""
        change = MembershipChange(
            frozenset(map(ReplicaId, voters)), frozenset(map(ReplicaId, learners))
        )
        try:
            self.raft(replica).propose_membership(change)
        except ProposalRefused:
            return False
        finally:
            self._pump(self.members[ReplicaId(replica)])
        return True

    def cut(self, *replicas: int) -> None:
        """Cuts `replicas` off from all others, not from each other."""
        inside = {ReplicaId(i) for i in replicas}
        for one in self.members:
            for other in self.members:
                if (one in inside) != (other in inside):
                    self.cuts.add((one, other))

    def heal(self) -> None:
        self.cuts.clear()

    def all_applied(self, index: int) -> bool:
        return all(m.raft is not None and m.raft.applied >= index for m in self.members.values())

    def all_quiet(self) -> bool:
        return all(m.raft is not None and m.raft.is_quiet for m in self.members.values())
