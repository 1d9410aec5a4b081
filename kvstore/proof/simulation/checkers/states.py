"""Checks what replicas apply, and that clients are told only of applied writes."""

from collections.abc import Iterable
from typing import Final

from xxhash import xxh3_64_intdigest

from kvstore.cluster.ids import META_GROUP, GroupId, Index, MemberId, ReplicaId, Term, replica_of
from kvstore.cluster.raft.messages import EntryKind
from kvstore.codec.command import decode_command
from kvstore.codec.peer.scrub import is_mark
from kvstore.codec.steps import transaction_in
from kvstore.proof.judge.finding import Violation
from kvstore.proof.simulation.checkers.checker import (
    ObservedCluster,
    ObservedNode,
    ReplicaChange,
    ReplicaChecker,
)
from kvstore.proof.simulation.fingerprint import fingerprint
from kvstore.server.storage.state.partition_state import PartitionState

_ALL_BYTES: Final = 1 << 62
_FINGERPRINTS_KEPT: Final = 64
"""The fingerprints kept per group. Replicas that fall further behind are compared at the end."""
ENTRIES_BETWEEN_FINGERPRINTS: Final = 50


class StateMachineSafety(ReplicaChecker):
    """Checks state machine safety (dissertation 3.2), and that equal logs give equal states.

    Entries are compared as they are applied. States are compared by their fingerprints.
    Computing a fingerprint reads the whole state, so it is done only occasionally, when a
    replica has nothing left to apply, and at the end of the run. States that the simulation
    has damaged on purpose are skipped, because the store's own replica comparison (the
    scrub) must detect them.
    """

    def __init__(self) -> None:
        self._applied: dict[GroupId, dict[Index, tuple[Term, int, int]]] = {}
        """By group and index: the term, kind and hash of the entry that was applied there."""
        self._fingerprints: dict[tuple[GroupId, str], dict[Index, tuple[object, MemberId]]] = {}
        self._last_fingerprint: dict[tuple[MemberId, GroupId], Index] = {}
        self._nodes: dict[ReplicaId, ObservedNode] = {}

    def on_start(self, node: ObservedNode) -> None:
        """Remembers the node, to ask later whether its state was damaged on purpose."""
        self._nodes[node.replica_id] = node

    def on_change(self, change: ReplicaChange) -> None:
        """Compares newly applied entries, and occasionally the fingerprint of the state."""
        before, now = change.before, change.now
        if before is None:
            self._last_fingerprint.pop((change.member, change.group), None)
        elif now.applied > before.applied:
            self._check_entries(change, Index(before.applied + 1), now.applied)
        state = change.replica.state
        if state is not None and now.applied == now.commit == now.last_index:
            last = self._last_fingerprint.get((change.member, change.group), Index(0))
            if now.applied >= last + ENTRIES_BETWEEN_FINGERPRINTS:
                self._last_fingerprint[change.member, change.group] = now.applied
                self._check_state(change.member, change.group, state)

    def at_end(self, cluster: ObservedCluster) -> None:
        """Compares the final states of all replicas."""
        for node in cluster.nodes:
            for group, replica in node.host.replicas.items():
                if replica.state is not None:
                    self._check_state(replica.me, group, replica.state)

    def _check_entries(self, change: ReplicaChange, low: Index, high: Index) -> None:
        applied = self._applied.setdefault(change.group, {})
        log = change.replica.log
        low = max(low, log.first_index())
        if low > high:  # a snapshot replaced these entries
            return
        for entry in log.entries(low, Index(high + 1), _ALL_BYTES):
            seen = (entry.term, int(entry.kind), xxh3_64_intdigest(entry.data))
            known = applied.setdefault(entry.index, seen)
            if known != seen:
                raise Violation(
                    "state machine safety",
                    f"{change.location} applied another entry {entry.index}, of term {entry.term};"
                    f" the entry applied elsewhere has term {known[0]}",
                )

    def _check_state(self, node: MemberId, group: GroupId, state: PartitionState) -> None:
        watched = self._nodes.get(replica_of(node))
        if watched is not None and watched.is_damaged(group):
            return
        self._compare("states", fingerprint(state), node, group, state.applied_index)
        if (sessions := state.loaded_sessions) is not None:
            # These bounds are in memory, so a restart could lower them without changing a byte.
            bounds = sessions.forgotten_through, sessions.lowest_sequences()
            self._compare("sessions", bounds, node, group, state.applied_index)

    def _compare(
        self, part: str, found: object, node: MemberId, group: GroupId, index: Index
    ) -> None:
        known = self._fingerprints.setdefault((group, part), {})
        other, where = known.setdefault(index, (found, node))
        if other != found:
            raise Violation(
                "state machine safety",
                f"replicas {where} and {node} of group {group} have applied all up to {index}, and"
                f" their {part} differ",
            )
        if len(known) > _FINGERPRINTS_KEPT:
            del known[min(known)]


class AppliedBeforeAcknowledged(ReplicaChecker):
    """Checks that some replica has applied each write before the write is acknowledged.

    A write also counts as applied if it is prepared as part of a transaction. A leader
    responds only after it has applied the entry, so this checker sees the entry before the
    client sees the response.

    The history checker alone is not enough: it notices that an acknowledged write was lost
    only if someone reads the key before the next write.

    Writes are identified by key and value, so clients must write each value only once.
    """

    def __init__(self) -> None:
        self._seen_entries: Final[set[tuple[GroupId, Index]]] = set()
        self._applied: Final[set[tuple[bytes, bytes]]] = set()
        """The key and value of every write that some replica has applied."""

    def on_change(self, change: ReplicaChange) -> None:
        """Records the writes in newly applied entries."""
        before, applied = change.before, change.now.applied
        if change.group == META_GROUP or before is None or applied == before.applied:
            return
        log = change.replica.log
        low = max(Index(before.applied + 1), log.first_index())
        for entry in log.entries(low, Index(applied + 1), _ALL_BYTES) if low <= applied else ():
            position = change.group, entry.index
            if entry.kind is not EntryKind.NORMAL or not entry.data or is_mark(entry):
                continue
            if position not in self._seen_entries:
                self._seen_entries.add(position)
                command = decode_command(entry.data)
                parts = zip(command.kinds, command.keys, command.arguments, strict=True)
                for kind, key, argument in parts:
                    self._applied.update(_writes_of(kind, key, argument))

    def on_done(self, key: bytes, value: bytes) -> None:
        """Checks that some replica has applied the acknowledged write."""
        if (key, value) not in self._applied:
            raise Violation(
                "applied before answered",
                f"a client was told that {value[:16]!r} was put under {key!r}; no replica has"
                " applied that",
            )


def _writes_of(kind: int, key: bytes, argument: bytes) -> Iterable[tuple[bytes, bytes]]:
    """Returns the keys and values that an operation writes; a transaction may write several."""
    transaction = transaction_in(kind, argument)
    if transaction is None:
        return ((key, argument),)
    return zip(transaction.then.keys, transaction.then.arguments, strict=True)
