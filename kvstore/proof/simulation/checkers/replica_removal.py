"""Checks that a node deletes its replica only after the group has removed it.

Until then, the replica's data may be needed for a majority.
"""

from kvstore.cluster.ids import GroupId, MemberId, ReplicaId, Term
from kvstore.proof.judge.finding import Violation
from kvstore.proof.simulation.checkers.checker import ObservedNode, ReplicaChange, ReplicaChecker


class RemovedBeforeDeleted(ReplicaChecker):
    """Checks that no node deletes the replica of a current member.

    A group's members are given by the configuration that its newest leader has committed.
    """

    def __init__(self) -> None:
        self._members: dict[GroupId, tuple[Term, frozenset[MemberId]]] = {}
        self._held: dict[ReplicaId, dict[GroupId, MemberId]] = {}

    def on_change(self, change: ReplicaChange) -> None:
        """Records the group's committed membership, as its leader sees it."""
        if change.now.is_leader:
            term, _ = self._members.get(change.group, (Term(0), None))
            core = change.replica.core
            if change.now.term >= term and not core.is_changing_members:
                self._members[change.group] = change.now.term, core.configuration.members

    def on_start(self, node: ObservedNode) -> None:
        """Forgets which replicas the node had before it restarted."""
        self._held.pop(node.replica_id, None)

    def on_round(self, node: ObservedNode) -> None:
        """Checks each replica that the node has dropped since the previous check."""
        replicas = node.host.replicas
        held = self._held.get(node.replica_id)
        if held is not None and held.keys() == replicas.keys():
            return
        self._held[node.replica_id] = {group: each.me for group, each in replicas.items()}
        for group, member in (held or {}).items():
            if group not in replicas and member in self._members[group][1]:
                raise Violation(
                    "let go before deleted",
                    f"member {member} deletes its replica of group {group}, whose members are"
                    f" {sorted(self._members[group][1])}",
                )
