"""Checkers for the invariants that hold in every cluster at every moment.

Begin with `checker.py`, which defines the hooks. Raft's safety properties are those of figure 3.2
of Ongaro, "Consensus: Bridging Theory and Practice" (2014), called "the dissertation" here.
"""

from kvstore.proof.judge.finding import Violation
from kvstore.proof.simulation.checkers.bounds import BoundedHosts, BoundedReplicas, BoundedSessions
from kvstore.proof.simulation.checkers.checker import Checker, ReplicaChangeDetector, ReplicaChecker
from kvstore.proof.simulation.checkers.disks import (
    CommittedOnDisks,
    DiskLogTracker,
    PersistedBeforeApplied,
    PersistedBeforeSent,
)
from kvstore.proof.simulation.checkers.elections import (
    ConfigurationOverlap,
    ElectionSafety,
    OneVotePerTerm,
)
from kvstore.proof.simulation.checkers.logs import LeaderAppendOnly, LeaderCompleteness, LogMatching
from kvstore.proof.simulation.checkers.monotonicity import Monotonicity
from kvstore.proof.simulation.checkers.replica_removal import RemovedBeforeDeleted
from kvstore.proof.simulation.checkers.states import AppliedBeforeAcknowledged, StateMachineSafety

__all__ = ["Checker", "Violation", "all_checkers"]


def all_checkers() -> list[Checker]:
    """Returns new instances of all checkers for one run, in the order in which to call them."""
    disk = DiskLogTracker()
    of_replicas: list[ReplicaChecker] = [
        ElectionSafety(),
        LeaderAppendOnly(),
        LogMatching(),
        LeaderCompleteness(),
        StateMachineSafety(),
        CommittedOnDisks(disk),
        PersistedBeforeApplied(disk),
        AppliedBeforeAcknowledged(),
        Monotonicity(),
        ConfigurationOverlap(),
        RemovedBeforeDeleted(),
        BoundedReplicas(),
        BoundedSessions(),
    ]
    return [
        disk,
        *of_replicas,
        ReplicaChangeDetector(of_replicas),
        OneVotePerTerm(),
        PersistedBeforeSent(disk),
        BoundedHosts(),
    ]
