"""States: what replicas apply, and what clients hear of it."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from xxhash import xxh3_64_intdigest

from kvstore.cluster.ids import META_GROUP, GroupId, Index, MemberId, ReplicaId, Term, replica_of
from kvstore.cluster.raft.messages import EntryKind
from kvstore.codec.command import decode_command
from kvstore.codec.scrub import is_mark
from kvstore.codec.steps import transaction_in
from kvstore.proof.judge.finding import Violation
from kvstore.proof.simulation.checkers.checker import Change, Cluster, Node, ReplicaChecker
from kvstore.proof.simulation.fingerprint import fingerprint
from kvstore.storage.state.partition_state import PartitionState

_ALL_BYTES: Final = 1 << 62
_FINGERPRINTS_KEPT: Final = 64
"""Of each group. Replicas that fall further behind are compared at the end."""
ENTRIES_BETWEEN_FINGERPRINTS: Final = 50


class StateMachineSafety(ReplicaChecker):
    """State machine safety (dissertation 3.2): what one replica applies at an index, all do; and
    the same entries make the same state.

    Entries are compared as they are applied. States are compared by fingerprint, which reads all of
    a state: now and then when a replica has nothing left to apply, and at the end. States that were
    damaged on purpose are left to the scrub.
    """

    def __init__(self) -> None:
        self._applied: dict[GroupId, dict[Index, tuple[Term, int, int]]] = {}
        """By group and index: the term, kind and hash of the entry that was applied there."""
        self._fingerprints: dict[GroupId, dict[Index, tuple[int, MemberId]]] = {}
        self._last_fingerprint: dict[tuple[MemberId, GroupId], Index] = {}
        self._nodes: dict[ReplicaId, Node] = {}

    def on_start(self, node: Node) -> None:
        """See Checker."""
        self._nodes[node.replica_id] = node

    def on_change(self, change: Change) -> None:
        """See ReplicaChecker."""
        before, now = change.before, change.now
        if before is None:
            self._last_fingerprint.pop((change.node, change.group), None)
        elif now.applied > before.applied:
            self._check_entries(change, Index(before.applied + 1), now.applied)
        state = change.replica.state
        if state is not None and now.applied == now.commit == now.last_index:
            last = self._last_fingerprint.get((change.node, change.group), Index(0))
            if now.applied >= last + ENTRIES_BETWEEN_FINGERPRINTS:
                self._last_fingerprint[change.node, change.group] = now.applied
                self._check_state(change.node, change.group, state)

    def at_end(self, cluster: Cluster) -> None:
        """See Checker."""
        for node in cluster.nodes:
            for group, replica in node.host.replicas.items():
                if replica.state is not None:
                    self._check_state(replica.me, group, replica.state)

    def _check_entries(self, change: Change, low: Index, high: Index) -> None:
        applied = self._applied.setdefault(change.group, {})
        log = change.replica.log
        low = max(low, log.first_index())
        if low > high:  # a snapshot took their place
            return
        for entry in log.entries(low, Index(high + 1), _ALL_BYTES):
            seen = (entry.term, int(entry.kind), xxh3_64_intdigest(entry.data))
            known = applied.setdefault(entry.index, seen)
            if known != seen:
                raise Violation(
                    "state machine safety",
                    f"{change.place} applied another entry {entry.index}, of term {entry.term},"
                    f" than was applied elsewhere, of term {known[0]}",
                )

    def _check_state(self, node: MemberId, group: GroupId, state: PartitionState) -> None:
        watched = self._nodes.get(replica_of(node))
        if watched is not None and watched.is_damaged(group):
            return
        known = self._fingerprints.setdefault(group, {})
        index, found = state.applied_index, fingerprint(state)
        other, where = known.setdefault(index, (found, node))
        if other != found:
            raise Violation(
                "state machine safety",
                f"replicas {where} and {node} of group {group} have applied all up to {index}, and"
                " their states differ",
            )
        if len(known) > _FINGERPRINTS_KEPT:
            del known[min(known)]


class AppliedBeforeAnswered(ReplicaChecker):
    """A write is applied, or held by a decided transaction, before its client hears of it.

    Leaders answer for what they have applied themselves, so the entry was seen before its answer
    is. A history alone shows a write that was answered and lost only to who reads before the next
    write.

    No two writes may be the same: clients write each value once.
    """

    def __init__(self) -> None:
        self._looked_at: Final[set[tuple[GroupId, Index]]] = set()
        self._applied: Final[set[tuple[bytes, bytes]]] = set()
        """Keys and values, of every write that some replica has applied."""

    def on_change(self, change: Change) -> None:
        """See ReplicaChecker."""
        before, applied = change.before, change.now.applied
        if change.group == META_GROUP or before is None or applied == before.applied:
            return
        log = change.replica.log
        low = max(Index(before.applied + 1), log.first_index())
        for entry in log.entries(low, Index(applied + 1), _ALL_BYTES) if low <= applied else ():
            place = change.group, entry.index
            if entry.kind is not EntryKind.NORMAL or not entry.data or is_mark(entry):
                continue
            if place not in self._looked_at:
                self._looked_at.add(place)
                command = decode_command(entry.data)
                parts = zip(command.kinds, command.keys, command.arguments, strict=True)
                for kind, key, argument in parts:
                    self._applied.update(_writes_of(kind, key, argument))

    def on_done(self, key: bytes, value: bytes) -> None:
        """See Checker."""
        if (key, value) not in self._applied:
            raise Violation(
                "applied before answered",
                f"a client was told that {value[:16]!r} was put under {key!r}; no replica has"
                " applied that",
            )


def _writes_of(kind: int, key: bytes, argument: bytes) -> Iterable[tuple[bytes, bytes]]:
    """Keys and values of the writes in an operation: several, if it is part of a transaction."""
    transaction = transaction_in(kind, argument)
    if transaction is None:
        return ((key, argument),)
    return zip(transaction.then.keys, transaction.then.arguments, strict=True)
