"""Random membership changes and disk losses for simulated clusters."""

from random import Random

from kvstore.cluster.ids import ReplicaId
from kvstore.cluster.raft.configuration import Configuration
from kvstore.cluster.raft.quorum import is_majority
from tests.cluster.raft.harness import Cluster

MEMBERS_MAX = 8


def change_membership(cluster: Cluster, random: Random) -> None:
    """Proposes one random membership change to the leader, which may refuse it."""
    group = cluster.leader.configuration
    voters, learners = set(group.voters), set(group.learners)
    one = random.choice(sorted(voters))
    match random.randrange(7):
        case 0 | 1:
            if len(cluster.members) < MEMBERS_MAX:
                joined = cluster.join()
                if not _propose_change(cluster, voters, learners | {joined}):
                    cluster.destroy(joined)
        case 2 | 3 if learners:
            new = random.choice(sorted(learners))
            _propose_change(cluster, voters | {new}, learners - {new})
        case 4 if len(voters) > 1:
            gone = {one} if random.random() < 0.5 else set()
            _propose_change(cluster, voters - {one}, learners | {one} - gone)
        case 5 if learners:  # a replacement
            new = random.choice(sorted(learners))
            _propose_change(cluster, voters - {one} | {new}, learners - {new})
        case _:
            everyone = sorted(voters | learners)
            chosen = set(random.sample(everyone, random.randint(1, len(everyone))))
            rest = {each for each in everyone if each not in chosen and random.random() < 0.7}
            _propose_change(cluster, chosen, rest)


def _propose_change(cluster: Cluster, voters: set[ReplicaId], learners: set[ReplicaId]) -> bool:
    """Proposes the change, unless destroyed replicas would leave the new voters without a
    quorum."""
    if not is_majority(Configuration(frozenset(voters)), cluster.members.__contains__):
        return False
    return cluster.change(cluster.leader_id(), voters, learners)


def wipe(cluster: Cluster, replica: ReplicaId) -> None:
    """Destroys a replica, if the group keeps a quorum. Its node can rejoin under another id."""
    left = [each for each in cluster.members if each != replica]
    if all(
        is_majority(group, left.__contains__) for group in cluster.checker.active_configurations
    ):
        cluster.destroy(replica)


def retire(cluster: Cluster, *, at_the_end: bool = False) -> None:
    """Destroys the replicas that are certainly removed. With `at_the_end`, that includes those that
    are named only in an entry that was truncated from all logs."""
    in_use = (
        cluster.checker.active_configurations[:1]
        if at_the_end
        else cluster.checker.active_configurations
    )
    for replica in list(cluster.members):
        if not any(replica in group.members for group in in_use):
            cluster.destroy(replica)


def repair(cluster: Cluster) -> bool:
    """Proposes to remove the destroyed members, and returns whether the removal is complete."""
    if not cluster.has_leader():
        return False
    group = cluster.leader.configuration
    missing = {replica for replica in group.members if replica not in cluster.members}
    if missing:
        cluster.change(cluster.leader_id(), group.voters - missing, group.learners - missing)
    return not missing and not group.is_joint and group == cluster.checker.active_configurations[0]
