"""Several hosts in one thread, without clock or sockets. The test runs the scheduled callbacks.

The real host, log pipeline, commit log and applier; the network is a queue, the disk is in memory,
and the test decides when a log write completes. Deterministic.
"""

from collections import deque
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from random import Random

from xxhash import xxh3_64_intdigest

from kvstore.cluster.ids import (
    META_GROUP,
    GroupId,
    Index,
    MemberId,
    NodeId,
    PartitionId,
    ReplicaId,
    group_of,
    member_of,
)
from kvstore.cluster.levels import LEVEL
from kvstore.cluster.membership import PeerContacts
from kvstore.cluster.partition.map import ClusterMap, ClusterSettings, PartitionInfo
from kvstore.cluster.partition.placement import initial_map
from kvstore.cluster.partition.ranges import partition_of_hash
from kvstore.cluster.raft.config import RaftConfig
from kvstore.codec.byteslist import decode_optional_list
from kvstore.codec.command import OperationKind, encode_command
from kvstore.codec.read_level import split_bound
from kvstore.codec.record import record_value
from kvstore.codec.routing import key_hash
from kvstore.proof.simulation.checkers import Checker
from kvstore.proof.simulation.runtime.disk import MemoryFileSystem
from kvstore.proof.simulation.runtime.memory_engine import MemoryEngine
from kvstore.server.commitlog.commit_log import CommitLog
from kvstore.server.commitlog.options import CommitLogOptions
from kvstore.server.control.compactor import CompactionPolicy, Compactor
from kvstore.server.control.disk_guard import DiskGuard, DiskMeasurement
from kvstore.server.control.fitness_guard import FitnessGuard
from kvstore.server.control.leader_balancer import LeaderBalancer
from kvstore.server.node.local_member import LocalMember
from kvstore.server.node.replica_manager import ReplicaManager
from kvstore.server.replica.admission import AdmissionLimits
from kvstore.server.replica.context import HostHooks, Stores
from kvstore.server.replica.host import Host
from kvstore.server.replica.log.log_records import STICKY_KINDS
from kvstore.server.replica.requests import (
    ReadRequest,
    SectionResult,
    SectionStatus,
    SessionRead,
    StaleRead,
    WriteRequest,
)
from kvstore.server.replica.scrub.scrubber import ScrubPolicy
from kvstore.server.replica.space import SpaceMonitor
from kvstore.server.replica.startup import ReplayedLogs, ReplicaFactory
from kvstore.server.replica.watch.history import HistoryLimits
from kvstore.server.storage.apply.applier import apply_batch
from kvstore.server.storage.apply.header_cache import HeaderCache
from kvstore.server.storage.apply.meta_machine import MetaStateMachine
from kvstore.system.environment import GroupMessage, PeerMessage

RAFT = RaftConfig()
TICK_MS = 50
TICK_S = TICK_MS / 1000
LONG_TICKS = 200


class RecordedReply:
    """Records the response to one request."""

    def __init__(self) -> None:
        self.response: SectionResult | None = None

    def settle(self, slot: int, result: SectionResult) -> None:
        assert self.response is None, "the request got two responses"
        self.response = result

    @property
    def status(self) -> SectionStatus | None:
        return None if self.response is None else self.response.status


class PausableWorker:
    """A worker that runs its jobs in a later turn, or holds them until the test releases them."""

    def __init__(self, world: World, on_persisted: Callable[[], None]) -> None:
        self._world = world
        self._on_persisted = on_persisted
        self.held: deque[Callable[[], None]] = deque()
        self.is_holding = False

    def submit[T](self, job: Callable[[], T], done: Callable[[T | BaseException], None]) -> None:
        def run() -> None:
            outcome: T | BaseException
            try:
                outcome = job()
            except Exception as problem:
                outcome = problem
            done(outcome)
            self._on_persisted()

        self.held.append(run)
        if not self.is_holding:
            self._world.soon.append(self.release)

    def release(self) -> None:
        while self.held:
            self.held.popleft()()

    def close(self) -> None:
        self.held.clear()


@dataclass(frozen=True, slots=True)
class MovedLocalMember(LocalMember):
    """A `LocalMember` for groups that start with members that joined by a replica move."""

    member_epochs: Mapping[ReplicaId, int]

    def initial_voters(
        self, founders: Collection[ReplicaId], me: MemberId | None = None
    ) -> frozenset[MemberId]:
        if me is None or me not in {
            member_of(each, member_epoch) for each, member_epoch in self._member_epochs(founders)
        }:
            return LocalMember.initial_voters(self, founders, me)
        return frozenset(
            member_of(each, member_epoch) for each, member_epoch in self._member_epochs(founders)
        )

    def _member_epochs(self, founders: Collection[ReplicaId]) -> list[tuple[ReplicaId, int]]:
        return [(each, self.member_epochs.get(each, 0)) for each in founders]


@dataclass
class Link:
    """A Transport that queues messages, and drops those for nodes that are down or cut off."""

    world: World
    sender: ReplicaId

    def is_sending(self, to: ReplicaId, group: GroupId) -> bool:
        return False

    def send(self, to: ReplicaId, messages: Sequence[GroupMessage]) -> None:
        held = tuple(messages)
        for checker in self.world.checkers:
            checker.on_send(self.world.members[self.sender], to, held)
        self.world.soon.append(lambda: self.world.deliver(self.sender, to, held))


class Member:
    """One node, from a start to the next crash."""

    def __init__(
        self, world: World, me: ReplicaId, files: MemoryFileSystem, engine: MemoryEngine
    ) -> None:
        self.files = files
        self.engine = engine
        self.problem: BaseException | None = None
        self._world = world
        self.replica_id = me
        self.replayed = replayed = ReplayedLogs()
        files.make_folder("log")
        self.commit_log = log = CommitLog.open(
            files,
            "log",
            CommitLogOptions(segment_bytes=world.segment_bytes, sticky_kinds=STICKY_KINDS),
            replayed.visit,
        )
        self.worker = PausableWorker(world, self._on_persisted)
        self.flush_worker = PausableWorker(world, lambda: None)
        self.readers = PausableWorker(world, lambda: None)
        headers = HeaderCache() if world.caches_headers else HeaderCache(0)
        self.replica_factory = ReplicaFactory(
            config=RAFT,
            engine=engine,
            reader=log,
            replayed=replayed,
            random=Random(world.random.random()),
        )
        self.host = Host(
            me=me,
            config=RAFT,
            limits=AdmissionLimits(),
            transport=Link(world, me),
            stores=Stores(
                log=log,
                log_worker=self.worker,
                engine=engine,
                flush_worker=self.flush_worker,
                readers=self.readers,
                apply_batch=partial(apply_batch, engine, headers=headers, avoids_disk=True),
                headers=headers,
                meta=MetaStateMachine(engine),
                snapshot_chunk_bytes=world.snapshot_chunk_bytes,
                snapshot_bytes_per_tick=world.snapshot_bytes_per_tick,
                logs_bytes=world.logs_bytes,
            ),
            random=Random(world.random.random()),
            scrub=world.scrub,
            history=world.history,
            contacts=PeerContacts(me, world.members_ids, RAFT.election_ticks_min),
            space=SpaceMonitor(world.disk_reserve_bytes, f"the disk of n{me}"),
            hooks=HostHooks(
                self._call_soon,
                world.clock_of(me),
                world.clock_of(me),
                self._on_map,
                self._on_failure,
            ),
        )
        local_member = MovedLocalMember(me, frozenset(world.members_ids), {}, world.member_epochs)
        self.replica_manager = ReplicaManager(self.host, local_member, self.replica_factory, engine)
        self.leader_balancer = LeaderBalancer(self.host, me, world.first_map)
        self.compactor = Compactor(
            self.host,
            policy=world.compaction,
            log=log,
            log_worker=self.worker,
            flush=engine.flush,
            flush_worker=self.flush_worker,
            unclaimed=lambda: self.replica_manager.first_unclaimed_segment,
        )
        self.disk_guard = DiskGuard(
            self.host,
            log=log,
            log_worker=self.worker,
            measure=partial(_measure_disk, files, log),
            expedite_compaction=self.compactor.expedite,
        )
        self.fitness_guard = FitnessGuard(
            self.host, self.disk_guard, lambda: (0, 0), lambda _: (0, 0)
        )
        voters = local_member.initial_voters(world.members_ids)
        self.host.add_replica(self.replica_factory.create(META_GROUP, member_of(me, 0), voters))
        self._on_map()

    def serves(self) -> bool:
        """Whether it has all its replicas, and each knows its leader."""
        host = self.host
        return host.meta.map is not None and all(
            replica.core.leader is not None for replica in host.replicas.values()
        )

    def is_damaged(self, _group: GroupId) -> bool:
        """Returns False: tests with checkers never corrupt a replica on purpose."""
        return False

    def _call_soon(self, round_: Callable[[], None]) -> None:
        def run() -> None:
            round_()
            if self._world.members.get(self.replica_id) is self:
                for checker in self._world.checkers:
                    checker.on_round(self)

        self._world.soon.append(run)

    def _on_persisted(self) -> None:
        for checker in self._world.checkers:
            checker.on_persisted(self)

    def _on_map(self) -> None:
        cluster_map = self.host.meta.map
        if cluster_map is None:
            return
        self.replica_manager.open_replicas(cluster_map)

    def _on_failure(self, problem: BaseException) -> None:
        self.problem = problem


@dataclass
class World:
    """A cluster of `size` nodes and `partitions` partitions, watched by `checkers`."""

    size: int = 3
    partitions: int = 4
    seed: int = 1
    checkers: Sequence[Checker] = ()
    segment_bytes: int = 1 << 16
    compaction: CompactionPolicy = field(default_factory=CompactionPolicy)
    snapshot_chunk_bytes: int = 1 << 18
    snapshot_bytes_per_tick: int = 1 << 40
    logs_bytes: int = 1 << 40
    scrub: ScrubPolicy = field(default_factory=ScrubPolicy)
    history: HistoryLimits = field(default_factory=HistoryLimits)
    disk_reserve_bytes: int = 1 << 12
    member_epochs: Mapping[ReplicaId, int] = field(default_factory=dict)
    """The member epochs of nodes that joined all partitions by a move. The first node is the
    preferred leader."""
    caches_headers: bool = False
    balancers_paused: bool = False
    """Whether the leader balancers are paused, so that leadership stays where it is."""
    soon: deque[Callable[[], None]] = field(default_factory=deque)
    cut: set[tuple[ReplicaId, ReplicaId]] = field(default_factory=set)

    def __post_init__(self) -> None:
        self.random = Random(self.seed)
        self.members_ids = [ReplicaId(number) for number in range(1, self.size + 1)]
        self.clock_offsets_s = {me: 1000.0 * me for me in self.members_ids}
        """The offset of each machine's clock from the true time."""
        self.members: dict[ReplicaId, Member] = {}
        self.true_s = 0.0
        for me in self.members_ids:
            self.start(me, MemoryFileSystem(), MemoryEngine())

    def first_map(self) -> ClusterMap:
        first = initial_map(
            "a cluster",
            {NodeId(f"n{me}"): f"n{me}:7001" for me in self.members_ids},
            ClusterSettings(self.partitions, min(3, self.size), 4096, 1 << 20),
            xxh3_64_intdigest,
        )
        partitions = self._moved(first) if self.member_epochs else first.partitions
        return replace(first, level=LEVEL, partitions=partitions)

    def _moved(self, first: ClusterMap) -> tuple[PartitionInfo, ...]:
        def member(me: ReplicaId) -> MemberId:
            return member_of(me, self.member_epochs.get(me, 0))

        return tuple(
            replace(info, members=tuple(map(member, sorted(info.replicas))))
            for info in first.partitions
        )

    # Running

    def run(self) -> None:
        """Runs the scheduled callbacks until none is left."""
        for _ in range(100_000):
            if not self.soon:
                return
            self.soon.popleft()()
        raise AssertionError("the world does not come to rest")

    def tick(self, count: int = 1) -> None:
        for _ in range(count):
            self.tick_without_running()
            self.run()

    def now_s(self) -> float:
        """Returns the true time, which advances a little with each call."""
        self.true_s += 1e-6
        return self.true_s

    def clock_of(self, me: ReplicaId) -> Callable[[], float]:
        """Returns a node's own clock, which runs at the true rate from a different origin."""
        return lambda: self.now_s() + self.clock_offsets_s[me]

    def tick_without_running(self) -> None:
        self.true_s += TICK_S
        for member in list(self.members.values()):
            member.host.tick()
            member.replica_manager.tick()
            if not self.balancers_paused:
                member.leader_balancer.tick()
            member.compactor.tick()
            member.disk_guard.tick()
            member.fitness_guard.tick()

    def until(self, condition: Callable[[], bool], ticks: int = LONG_TICKS) -> None:
        for _ in range(ticks):
            if condition():
                return
            self.tick()
        raise AssertionError(f"not within {ticks} ticks")

    def deliver(self, sender: ReplicaId, to: ReplicaId, messages: tuple[GroupMessage, ...]) -> None:
        member = self.members.get(to)
        if member is not None and sender in self.members and (sender, to) not in self.cut:
            member.host.receive(sender, messages)

    # Faults

    def crash(self, me: ReplicaId, random: Random | None = None) -> Member:
        """Simulates a power loss. Unsynced data is lost, or only a part of it that `random`
        chooses. The engine keeps only what was flushed."""
        for checker in self.checkers:
            checker.on_crash(self.members[me])
        member = self.members.pop(me)
        member.worker.close()
        member.flush_worker.close()
        member.files.crash(random)
        member.engine = member.engine.after_crash()
        return member

    def start(self, me: ReplicaId, files: MemoryFileSystem, engine: MemoryEngine) -> None:
        member = self.members[me] = Member(self, me, files, engine)
        for checker in self.checkers:
            checker.on_start(member)

    def isolate(self, me: ReplicaId) -> None:
        for other in self.members_ids:
            self.cut |= {(me, other), (other, me)}

    def heal(self) -> None:
        self.cut.clear()

    # Inspection

    @property
    def nodes(self) -> list[Member]:
        """The running nodes, which checkers treat as the cluster."""
        return list(self.members.values())

    def leader_of(self, group: GroupId) -> ReplicaId | None:
        """The leader of the highest term."""
        found: ReplicaId | None = None
        term = -1
        for me, member in self.members.items():
            replica = member.host.replicas.get(group)
            if replica is not None and replica.is_leader and replica.core.term > term:
                found, term = me, replica.core.term
        return found

    def serves(self) -> bool:
        """Whether every partition has a leader that its replicas know."""
        return all(member.serves() for member in self.members.values())

    def problems(self) -> list[BaseException]:
        return [m.problem for m in self.members.values() if m.problem is not None]

    # Client operations

    def partition_of(self, key: bytes) -> PartitionId:
        return partition_of_hash(key_hash(key), self.partitions)

    def put(self, key: bytes, value: bytes, at: ReplicaId | None = None) -> RecordedReply:
        group = group_of(self.partition_of(key))
        me = at if at is not None else self.leader_of(group)
        assert me is not None, "no leader"
        command = encode_command(bytes((OperationKind.PUT,)), [key], [value])
        return self.write(group, command, me)

    def write(self, group: GroupId, command: bytes, at: ReplicaId) -> RecordedReply:
        reply = RecordedReply()
        self.members[at].host.write(group, WriteRequest(reply, 0, command), LONG_TICKS)
        return reply

    def get(self, key: bytes, at: ReplicaId | None = None) -> RecordedReply:
        group = group_of(self.partition_of(key))
        me = at if at is not None else self.leader_of(group)
        assert me is not None, "no leader"
        reply = RecordedReply()
        self.members[me].host.read(group, ReadRequest(reply, 0, [key]), LONG_TICKS)
        return reply

    def session_get(self, key: bytes, at: ReplicaId, min_index: int = 0) -> RecordedReply:
        reply = RecordedReply()
        read = SessionRead(reply, 0, [key], Index(min_index))
        group = group_of(self.partition_of(key))
        self.members[at].host.read_anywhere(group, read, LONG_TICKS)
        return reply

    def stale_get(self, key: bytes, at: ReplicaId, max_staleness_s: float) -> RecordedReply:
        reply = RecordedReply()
        read = StaleRead(reply, 0, [key], max_staleness_s)
        group = group_of(self.partition_of(key))
        self.members[at].host.read_anywhere(group, read, LONG_TICKS)
        return reply


class NetworkTap:
    """Records all messages between the nodes of a world, and drops those that the test selects."""

    def __init__(self, world: World) -> None:
        self.messages: list[PeerMessage] = []
        self.should_drop: Callable[[PeerMessage], bool] = lambda _message: False
        self._deliver = world.deliver
        world.deliver = self.deliver  # type: ignore[method-assign]  # a tap on the wire

    def deliver(self, sender: ReplicaId, to: ReplicaId, messages: tuple[GroupMessage, ...]) -> None:
        self.messages.extend(message for _, message in messages)
        self._deliver(sender, to, tuple(each for each in messages if not self.should_drop(each[1])))

    def messages_of[M: PeerMessage](self, kind: type[M]) -> list[M]:
        return [message for message in self.messages if isinstance(message, kind)]


def stale_value_of(reply: RecordedReply) -> tuple[float, bytes | None]:
    """The age that a stale read states, in seconds, and the value that it found."""
    assert reply.response is not None
    assert reply.response.status is SectionStatus.OK
    age_ms, encoded = split_bound(reply.response.result)
    records, _end = decode_optional_list(encoded)
    return age_ms / 1000, None if records[0] is None else record_value(records[0])


def value_of(reply: RecordedReply) -> bytes | None:
    """The value that a read found."""
    assert reply.response is not None
    assert reply.response.status is SectionStatus.OK
    records, _end = decode_optional_list(reply.response.result)
    return None if records[0] is None else record_value(records[0])


def _measure_disk(files, log):
    log.preallocate()
    return DiskMeasurement(files.free_bytes("log"), log.has_space)
