"""Hosts crash, lose power and are cut off while clients write and read and logs are compacted. One
seed determines each run."""

from dataclasses import dataclass, field
from random import Random

import pytest

from kvstore.cluster.ids import GroupId, ReplicaId, group_of
from kvstore.proof.simulation.checkers import all_checkers
from kvstore.server.control.compactor import CompactionPolicy
from kvstore.server.replica.requests import SectionStatus
from tests.cluster.raft.election_monitor import DISK_TICKS_MAX
from tests.replica.needless_elections import NeedlessElectionChecker
from tests.replica.world import Member, RecordedReply, World, value_of

STEPS = 400
CALM_TICKS = 300
KEYS = [b"a", b"b", b"c", b"d", b"e"]


@dataclass
class Register:
    """The expected state of a key to which one client writes rising numbers, one at a time."""

    key: bytes
    next: int = 1
    acknowledged: int = 0
    highest_sent: int = 0
    write: tuple[int, RecordedReply] | None = None
    reads: list[tuple[int, RecordedReply]] = field(default_factory=list)
    """The pending reads, each with the number that was acknowledged when it began."""

    def settle(self) -> None:
        if self.write is not None and self.write[1].response is not None:
            number, reply = self.write
            if reply.status is SectionStatus.OK:
                self.acknowledged = number
            self.write = None
        for minimum, reply in self.reads:
            if reply.status is SectionStatus.OK:
                found = int(value_of(reply) or b"0")
                assert minimum <= found <= self.highest_sent, f"read {found} after {minimum}"
        self.reads = [(minimum, reply) for minimum, reply in self.reads if reply.response is None]


class Faults:
    """Injects random faults. Synced data is never lost, so a majority keeps its disks."""

    def __init__(self, world: World, random: Random) -> None:
        self.world = world
        self.random = random
        self.down: dict[ReplicaId, Member] = {}
        self.losing_power: set[ReplicaId] = set()

    def step(self) -> None:
        world, random = self.world, self.random
        for me in sorted(self.losing_power):
            if world.members[me].problem is not None or random.random() < 0.2:
                self.crash(me)
        choice = random.random()
        if choice < 0.02 and world.members:
            self.crash(random.choice(list(world.members)))
        elif choice < 0.06 and self.down:
            self.start(random.choice(list(self.down)))
        elif choice < 0.08:
            world.isolate(random.choice(world.members_ids))
        elif choice < 0.10:
            world.cut.add((random.choice(world.members_ids), random.choice(world.members_ids)))
        elif choice < 0.15:
            world.heal()
        elif choice < 0.18 and world.members:
            worker = random.choice(list(world.members.values())).worker
            worker.is_holding = not worker.is_holding
            if not worker.is_holding:
                worker.release()
        elif choice < 0.19 and world.members:
            me = random.choice(list(world.members))
            world.members[me].files.fail_all_after(random.randrange(16))
            self.losing_power.add(me)

    def crash(self, me: ReplicaId) -> None:
        self.losing_power.discard(me)
        self.down[me] = self.world.crash(me, self.random if self.random.random() < 0.5 else None)

    def problems(self) -> list[BaseException]:
        """Returns the failures of nodes that no injected fault explains."""
        members = self.world.members.items()
        found = [member.problem for me, member in members if me not in self.losing_power]
        return [problem for problem in found if problem is not None]

    def start(self, me: ReplicaId) -> None:
        member = self.down.pop(me)
        self.world.start(me, member.files, member.engine)

    def end(self) -> None:
        for me in sorted(self.losing_power):
            self.crash(me)
        for me in list(self.down):
            self.start(me)
        self.world.heal()
        for member in self.world.members.values():
            member.worker.is_holding = False
            member.worker.release()


def operate(world: World, register: Register, random: Random) -> None:
    """Sends a write or read to a node that believes it is the leader; there may be two."""
    group = group_of(world.partition_of(register.key))
    leaders = [
        me
        for me, member in world.members.items()
        if group in member.host.replicas and member.host.replicas[group].is_leader
    ]
    if not leaders:
        return
    me = random.choice(leaders)
    if register.write is None and random.random() < 0.5:
        number = register.next
        register.next += 1
        register.highest_sent = number
        register.write = (number, world.put(register.key, b"%d" % number, at=me))
    else:
        register.reads.append((register.acknowledged, world.get(register.key, at=me)))


@pytest.mark.parametrize("seed", range(40))
def test_acknowledged_writes_survive_faults_and_reads_are_linearizable(seed: int) -> None:
    random = Random(seed)
    reigns = NeedlessElectionChecker()
    checkers = [*all_checkers(), reigns]
    world = World(
        random.choice([1, 3, 3, 3, 5]),
        partitions=3,
        seed=seed,
        checkers=checkers,
        segment_bytes=random.choice([1 << 10, 1 << 11, 1 << 12, 1 << 16]),
        compaction=CompactionPolicy(
            random.choice([0, 1, 2]),
            random.choice([1, 2, 8]),
            random.choice([5, 100]),
            replay_entries=5 if seed % 2 else 10_000,
            pause_ticks=2,
        ),
        snapshot_chunk_bytes=random.choice([20, 100, 256 << 10]),
    )
    registers = [Register(key) for key in KEYS]
    faults = Faults(world, random)
    world.until(world.serves)
    for _ in range(STEPS):
        faults.step()
        for register in registers:
            if random.random() < 0.4:
                operate(world, register, random)
        # Run only some callbacks, so that faults strike while messages and writes are in flight.
        for _ in range(random.randrange(30)):
            if world.soon:
                world.soon.popleft()()
        if random.random() < 0.5:
            world.tick()
            reigns.see(world)
        for register in registers:
            register.settle()
        # A crashed node's clients never learn the outcome of their requests.
        abandon_lost(world, registers)
        assert faults.problems() == []
    faults.end()
    world.until(lambda: all_have_leaders(world), ticks=2000)
    for register in registers:
        read_back(world, register)
    world.until(lambda: all_caught_up(world), ticks=2000)
    world.tick(30)
    assert world.problems() == []
    assert reigns.needless_elections == []
    for checker in checkers:
        checker.at_end(world)


@pytest.mark.parametrize("seed", range(10))
def test_no_leader_is_deposed_while_a_majority_is_connected_and_its_disks_respond(
    seed: int,
) -> None:
    random = Random(seed)
    reigns = NeedlessElectionChecker()
    world = World(random.choice([3, 3, 5]), partitions=2, seed=seed, checkers=[reigns])
    world.until(world.serves)
    if random.random() < 0.3:
        world.isolate(random.choice(world.members_ids))
    share = random.choice([0.1, 0.5, 1.0])
    hanging: list[Member] = []
    for tick in range(CALM_TICKS):
        if tick % (2 * DISK_TICKS_MAX) == 0:
            hanging = random.sample(world.nodes, random.randint(1, world.size))
            for member in hanging:
                member.worker.is_holding = True
        elif tick % DISK_TICKS_MAX == 0:
            for member in hanging:
                member.worker.is_holding = False
                member.worker.release()
        for key in KEYS:
            if random.random() < share and world.leader_of(group_of(world.partition_of(key))):
                world.put(key, b"value")
                world.run()
        world.tick()
        reigns.see(world)
    assert reigns.needless_elections == []


def read_back(world: World, register: Register) -> None:
    """Retries a read until it succeeds, since leadership may still move to preferred leaders."""
    for _ in range(20):
        if try_to_read(world, register):
            return
    raise AssertionError(f"{register.key!r} cannot be read")


def try_to_read(world: World, register: Register) -> bool:
    group = group_of(world.partition_of(register.key))
    world.until(lambda: world.leader_of(group) is not None)
    read = world.get(register.key)
    world.until(lambda: read.response is not None)
    register.reads.append((register.acknowledged, read))
    register.settle()
    return read.status is SectionStatus.OK


def abandon_lost(world: World, registers: list[Register]) -> None:
    """Lets a client continue if the node that had its write is down or may never respond."""
    for register in registers:
        if register.write is not None and len(world.members) < world.size:
            register.write = None


def all_have_leaders(world: World) -> bool:
    return world.serves() and all(
        world.leader_of(GroupId(group)) is not None for group in range(world.partitions + 1)
    )


def all_caught_up(world: World) -> bool:
    """Whether every replica has applied what its group has, from the log or from a snapshot."""
    applied: dict[GroupId, set[int]] = {}
    for member in world.nodes:
        for group, replica in member.host.replicas.items():
            applied.setdefault(group, set()).add(replica.core.applied)
    return all(len(indexes) == 1 for indexes in applied.values())
