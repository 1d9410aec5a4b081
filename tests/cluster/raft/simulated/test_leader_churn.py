"""Simulates a group whose leaders change faster than they can finish anything.

Each leader is elected by a bare majority, replicates to a minority, and is then isolated or
crashes. The next one is among those that got the fewest of its entries. So logs diverge, entries of
old terms come back, and a leader receives its predecessor's messages: figures 3.6 and 3.7 of the
dissertation, over and over, also during membership changes.
"""

from dataclasses import replace
from random import Random

import pytest

from kvstore.cluster.ids import ReplicaId
from kvstore.cluster.raft.config import RaftConfig
from tests.cluster.raft import operators
from tests.cluster.raft.harness import Cluster, Faults
from tests.cluster.raft.simulated.test_simulation import TIGHT, heal_all

FAST_ELECTIONS = replace(TIGHT, election_ticks_min=3, election_ticks_max=5)
"""An election takes no longer than some messages do."""
LARGE_WINDOWS = replace(
    FAST_ELECTIONS,
    inflight_messages_max=64,
    inflight_bytes_max=1 << 20,
    append_bytes_max=1 << 12,
    uncommitted_bytes_max=1 << 12,
)
LEADERSHIPS = 40


class Rivals:
    """Chooses the replicas that can elect the next leader, and those that get its entries."""

    def __init__(self, seed: int) -> None:
        self.random = random = Random(seed)
        size = random.choice((3, 3, 4, 5, 5))
        self.config: RaftConfig = random.choice((FAST_ELECTIONS, LARGE_WINDOWS))
        self.cluster = Cluster(size, seed=seed, config=self.config, faults=self.faults())
        self.changes = random.choice((0.0, 0.0, 0.3))
        """The probability that a leader changes the membership."""
        self.compacts = random.choice((0.0, 0.5))
        """The probability of a compaction, after which lagging replicas need a snapshot."""

    def faults(self) -> Faults:
        return Faults(
            delay_max=self.random.choice((1, 1, 5, 20)),
            duplication=self.random.choice((0.0, 0.2)),
            persist_max=self.random.choice((0, 0, 5, 30)),
            apply_max=self.random.choice((0, 5)),
        )

    def run_leadership(self) -> None:
        """Runs one leadership, from its election to its end."""
        cluster, random = self.cluster, self.random
        self.start_some()
        cluster.heal()
        left_out = random.sample(sorted(cluster.members), random.randint(0, self.minority))
        cluster.cut(*left_out)
        cluster.run(random.randint(0, 2) + self.config.election_ticks_min)
        for replica in self.running:
            if replica not in left_out and random.random() < 0.5:
                cluster.wake(replica, silent_ticks=20)
        cluster.run(random.randint(0, 6))
        self.write()
        if random.random() < 0.7:
            deaf = random.sample(sorted(cluster.members), random.randint(1, self.minority + 1))
            cluster.cut(*deaf)
            self.write()
        cluster.run(random.randint(0, 3))
        if random.random() < self.compacts and self.running:
            cluster.compact(random.choice(self.running))
        for leader in list(cluster.leaders):
            if random.random() < 0.4:
                cluster.crash(leader.status().replica)
        if random.random() < 0.1:
            cluster.faults = self.faults()

    @property
    def minority(self) -> int:
        """How many members the group can lose and keep a quorum."""
        return (len(self.cluster.members) - 1) // 2

    @property
    def running(self) -> list[ReplicaId]:
        return [each for each, member in self.cluster.members.items() if member.raft is not None]

    def start_some(self) -> None:
        for replica, member in self.cluster.members.items():
            if member.raft is None and self.random.random() < 0.6:
                self.cluster.start(replica)

    def write(self) -> None:
        """Sends writes and a read to every leader, stale or not, and may change the membership."""
        cluster, random = self.cluster, self.random
        for leader in cluster.leaders:
            replica = leader.status().replica
            for _ in range(random.randint(0, 3)):
                cluster.propose(replica, random.randbytes(random.randint(0, 9)))
            cluster.read(replica)
        if cluster.leaders and random.random() < self.changes:
            operators.change_membership(cluster, random)
        cluster.run(random.randint(0, 2))


def run_rivals(seed: int) -> Rivals:
    rivals = Rivals(seed)
    for _ in range(LEADERSHIPS):
        rivals.run_leadership()
    return rivals


def check(seed: int) -> None:
    """Runs many leader changes, then checks that the group recovers completely."""
    cluster = run_rivals(seed).cluster
    heal_all(cluster)
    cluster.run_until(lambda: operators.repair(cluster), ticks_max=600)
    operators.retire(cluster, at_the_end=True)
    cluster.run_until(cluster.all_quiet, ticks_max=400)
    last = cluster.propose(cluster.leader_id(), b"last")
    assert last is not None
    cluster.run_until(lambda: cluster.all_applied(last), ticks_max=20)


@pytest.mark.parametrize("block", range(10))
def test_committed_entries_survive_rapid_leader_changes(block: int) -> None:
    for seed in range(3 * block, 3 * block + 3):
        try:
            check(seed)
        except BaseException as problem:
            problem.add_note(f"seed {seed}")
            raise


def test_the_simulation_has_many_leader_changes_and_divergent_logs() -> None:
    """Otherwise the other tests would pass vacuously."""
    terms = committed = replaced = changed = 0
    for seed in range(12):
        rivals = Rivals(seed)
        held: dict[tuple[ReplicaId, int], int] = {}
        for _ in range(LEADERSHIPS):
            rivals.run_leadership()
            for replica, member in rivals.cluster.members.items():
                log = member.disk.log
                for index, term in enumerate(member.disk.terms, log.first_index()):
                    before = held.get((replica, index), term)
                    replaced += before != term
                    held[replica, index] = term
        checker = rivals.cluster.checker
        committed += len(checker.committed)
        changed += len(checker.configurations) - 1
        terms += len({term for term, _data, _commit_term in checker.committed})
    assert terms > 100
    assert committed > 400
    assert replaced > 50
    assert changed > 10
