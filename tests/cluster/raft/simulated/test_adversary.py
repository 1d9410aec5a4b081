"""Simulates a group under an adversary that targets the leader, where bugs would show.

Random faults seldom leave an old leader with a few followers and readers, pause it for as long as
an election takes, or deliver a message after its sender has lost and regained leadership. The
adversary does little else. When it stops, the group must be as stable as Raft promises: a rejoining
replica disrupts nobody, and a leader without a quorum steps down.
"""

from random import Random

import pytest

from kvstore.cluster.ids import ReplicaId
from kvstore.cluster.raft.config import RaftConfig
from kvstore.cluster.raft.messages import Message
from kvstore.cluster.raft.ready import Role
from tests.cluster.raft.harness import Cluster, Faults

CONFIG = RaftConfig(
    heartbeat_ticks=2,
    election_ticks_min=6,
    election_ticks_max=12,
    inflight_messages_max=3,
    inflight_bytes_max=40,
    append_bytes_max=12,
    uncommitted_bytes_max=100,
    committed_bytes_max=20,
    reads_waiting_max=400,
)
STEPS = 120
AN_ELECTION = 60
"""Enough ticks for any possible election to finish."""


class Adversary:
    """Controls the network, crashes and restarts, and one client of every leader."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.cluster = Cluster(
            self.random.choice((2, 3, 3, 4, 5, 5)), seed=seed, config=CONFIG, faults=self.faults()
        )
        self.ids = list(self.cluster.members)
        self.cluster.drop = self.keep
        self.kept: list[Message] = []

    def faults(self) -> Faults:
        return Faults(
            delay_max=self.random.choice((1, 8, 25)),
            persist_max=self.random.choice((0, 0, 15, 60)),
            apply_max=self.random.choice((0, 5)),
        )

    def keep(self, message: Message) -> bool:
        """Saves some messages for a later replay. Half of them are also delivered on time."""
        if self.random.random() >= 0.06:
            return False
        self.kept.append(message)
        return self.random.random() < 0.5

    def step(self) -> None:
        cluster, random = self.cluster, self.random
        match random.randrange(20):
            case 0 | 1 if cluster.leaders:
                self.isolate_in_minority(cluster.leader_id())
            case 13 | 14 | 15 if cluster.leaders:
                self.pause(cluster.leader_id())
            case 2 if cluster.leaders:
                cluster.crash(cluster.leader_id())
            case 3:
                self.start_some()
            case 4 | 5:
                cluster.heal()
                self.start_some()
            case 6:
                cluster.faults = self.faults()
            case 7 if cluster.leaders:
                self.cut_inbound_links(cluster.leader_id())
            case 8 | 9 | 10:
                self.replay_messages()
            case 11 if cluster.leaders and cluster.leader.status().transfer_to is None:
                cluster.transfer(cluster.leader_id(), random.choice(self.ids))
            case _:
                self.load()

    def isolate_in_minority(self, leader: ReplicaId) -> None:
        """Isolates `leader` in a minority, after giving it entries to lose."""
        self.load()
        others = [each for each in self.ids if each != leader]
        left = self.random.randint(0, (len(self.ids) - 1) // 2)
        self.cluster.cut(leader, *self.random.sample(others, left))

    def cut_inbound_links(self, leader: ReplicaId) -> None:
        """Cuts most links to `leader`, but none from it."""
        for each in self.ids:
            if self.random.random() < 0.7:
                self.cluster.cuts.add((each, leader))

    def pause(self, leader: ReplicaId) -> None:
        """Pauses `leader`, with requests in flight, for as long as an election may take. When it
        resumes, a client's read comes first."""
        self.load()
        self.cluster.run(self.random.randint(0, 2))
        self.cluster.pause(leader, self.random.randint(1, AN_ELECTION // 2))

    def start_some(self) -> None:
        for replica, member in self.cluster.members.items():
            if member.raft is None and self.random.random() < 0.7:
                self.cluster.start(replica)

    def replay_messages(self) -> None:
        """Delivers up to three saved messages of any age."""
        for _ in range(min(3, len(self.kept))):
            self.cluster._deliver(self.kept.pop(self.random.randrange(len(self.kept))))

    def load(self) -> None:
        """Sends writes and reads to every replica that considers itself leader, stale or not."""
        for leader in self.cluster.leaders:
            replica = leader.status().replica
            for _ in range(self.random.randint(1, 3)):
                self.cluster.propose(replica, self.random.randbytes(self.random.randint(0, 9)))
            if leader.status().reads_waiting < CONFIG.reads_waiting_max:
                self.cluster.read(replica)

    def stop(self) -> None:
        """Ends all faults and restarts the crashed replicas."""
        self.cluster.drop = lambda message: False
        self.cluster.heal()
        self.cluster.faults = Faults()
        for replica, member in self.cluster.members.items():
            if member.raft is None:
                self.cluster.start(replica)


def check(seed: int) -> None:
    """Runs the adversary, then checks that the group is as stable as promised."""
    adversary = Adversary(seed)
    for _ in range(STEPS):
        adversary.step()
        adversary.cluster.run(adversary.random.randint(0, 4))
    adversary.stop()
    check_write_and_read(adversary.cluster)
    if len(adversary.ids) > 2:
        check_rejoin_is_not_disruptive(adversary.cluster)
        for _ in range(3):
            check_transfer_succeeds(adversary.cluster)
    if len(adversary.ids) > 3:
        check_minority_leader_steps_down(adversary.cluster)
    check_write_and_read(adversary.cluster)
    check_commits_free_quota(adversary.cluster)


def check_write_and_read(cluster: Cluster) -> None:
    """Checks that a write and a read succeed, and that the group then quiesces."""
    cluster.run_until(cluster.all_quiet, ticks_max=400)
    last = cluster.propose(cluster.leader_id(), b"last")
    assert last is not None, "old entries still count against the uncommitted limit"
    served = cluster.checker.reads_served
    cluster.read(cluster.leader_id())
    cluster.run_until(lambda: cluster.all_applied(last), ticks_max=20)
    assert cluster.checker.reads_served > served
    cluster.run_until(cluster.all_quiet, ticks_max=20)


def check_rejoin_is_not_disruptive(cluster: Cluster) -> None:
    """Checks that replicas with a live leader reject the pre-votes of a rejoining follower (9.6).

    Its log is as up to date as theirs: only reads keep the group awake.
    """
    leader, term = cluster.leader_id(), cluster.leader.term
    follower = next(each for each in cluster.members if each != leader)
    for tick in range(6 * CONFIG.election_ticks_max):
        if tick % (2 * CONFIG.election_ticks_max) == 0:
            cluster.cut(follower)
        elif tick % CONFIG.election_ticks_max == 0:
            cluster.heal()
            cluster.wake(follower, silent_ticks=CONFIG.election_ticks_max)
        if tick % 3 == 1:
            cluster.read(leader)
        cluster.run(1)
        assert cluster.led_by(leader), "the leader was disturbed"
        assert cluster.leader.term == term, "the leader was disturbed"
    cluster.run_until(cluster.all_quiet, ticks_max=60)


def check_transfer_succeeds(cluster: Cluster) -> None:
    """Checks that a transfer to an unreachable target is aborted. Once the target is back, it takes
    over, although it has to catch up and clients keep proposing (3.10)."""
    leader = cluster.leader_id()
    successor = next(each for each in cluster.members if each != leader)
    cluster.cut(successor)
    cluster.transfer(leader, successor)
    cluster.run_until(lambda: cluster.raft(leader).status().transfer_to is None, AN_ELECTION)
    behind = cluster.propose(leader, b"behind")
    assert behind is not None
    cluster.run_until(lambda: cluster.raft(leader).commit >= behind, ticks_max=AN_ELECTION)
    cluster.heal()
    cluster.faults = Faults(delay_max=15)
    cluster.propose(leader, b"at last")
    for _ in range(AN_ELECTION // CONFIG.election_ticks_min):
        cluster.transfer(leader, successor)
        lasted = hand_over(cluster, leader)
        if not cluster.led_by(leader):
            break
        assert lasted + 1 >= CONFIG.election_ticks_min, "the transfer was aborted too early"
    cluster.run_until(lambda: cluster.led_by(successor), ticks_max=5)
    cluster.faults = Faults()
    cluster.run_until(cluster.all_quiet, ticks_max=60)


def hand_over(cluster: Cluster, leader: ReplicaId) -> int:
    """Returns how many ticks a transfer takes, whether it succeeds or not."""
    for tick in range(AN_ELECTION):
        if not cluster.led_by(leader) or cluster.raft(leader).status().transfer_to is None:
            return tick
        cluster.propose(leader, b"meanwhile")
        cluster.run(1)
    return AN_ELECTION


def check_commits_free_quota(cluster: Cluster) -> None:
    """Checks that only uncommitted bytes are limited, not the total that is written."""
    leader = cluster.leader_id()
    for _ in range(15):
        for _ in range(8):
            assert cluster.propose(leader, b"more") is not None, "committed bytes still count"
        cluster.run_until(lambda: cluster.all_applied(cluster.leader.status().last_index), 20)


def check_minority_leader_steps_down(cluster: Cluster) -> None:
    """Checks that a leader steps down if it reaches only one follower, which the other replicas
    reach too and form a majority with (6.2)."""
    leader = cluster.leader_id()
    bridge, *others = (each for each in cluster.members if each != leader)
    for each in others:
        cluster.cuts |= {(leader, each), (each, leader)}
    cluster.propose(leader, b"lost")
    for each in others:
        cluster.wake(each, silent_ticks=CONFIG.election_ticks_max)
    cluster.run_until(lambda: cluster.led_by(bridge, *others), ticks_max=2 * AN_ELECTION)
    cluster.run_until(lambda: len(cluster.leaders) == 1, ticks_max=AN_ELECTION)
    cluster.heal()


@pytest.mark.parametrize("block", range(10))
def test_safety_holds_under_an_adversary_and_the_group_stabilizes_afterwards(block: int) -> None:
    for seed in range(4 * block, 4 * block + 4):
        try:
            check(seed)
        except BaseException as problem:
            problem.add_note(f"seed {seed}")
            raise


def test_the_adversary_provokes_stale_leaders_and_still_allows_commits_and_reads() -> None:
    """Guards against vacuous runs: they need stale leaders, many terms, commits and reads."""
    pairs = terms = committed = served = 0
    for seed in range(12):
        adversary = Adversary(seed)
        for _ in range(STEPS):
            adversary.step()
            adversary.cluster.run(adversary.random.randint(0, 4))
            members = adversary.cluster.members.values()
            rafts = [member.raft for member in members if member.raft is not None]
            pairs += sum(raft.role is Role.LEADER for raft in rafts) > 1
        checker = adversary.cluster.checker
        committed += len(checker.committed)
        served += checker.reads_served
        terms += max((raft.term for raft in rafts), default=0)
    assert pairs > 20
    assert terms > 60
    assert committed > 200
    assert served > 50
