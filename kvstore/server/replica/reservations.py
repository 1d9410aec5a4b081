"""Keeps multi-partition transactions from starving a write by locking its key again and again.

A prepared transaction locks its keys, and that lock is called an *intent*. Transactions that
only read a key share the lock. With enough such readers, the key would never be free, so it
could neither be written nor expire.

So when a leader proposes a write or an expiry of a locked key, it *reserves* the key. A new
transaction that needs a reserved key, or has read a range that contains one, is refused when it
tries to prepare: it *yields*. The existing intents then end, and the retry of the write
succeeds. A distributed lock is reserved in the same way if its former holder keeps preparing
transactions with an older fencing token.

A piece of a large transaction needs all its keys at once, and would never find them all free beside
many small transactions. So a blocked piece reserves every key that it writes, though not against
other pieces. A single-partition transaction with many keys does the same.

Reservations exist only in the leader's memory, so the leader logs a refused prepare as a YIELD
operation. The other operations in the same command still run, because they may be the ones that
unlock keys, and all replicas reach the same result.

Ranking large transactions by their size in each partition, instead of reserving their keys, would
let two of them yield to each other forever.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final

from kvstore.cluster.ids import GroupId
from kvstore.codec.command import SIMPLE_KINDS, OperationKind, decode_command, with_operations
from kvstore.codec.steps import PIECE_FORMAT, decode_prepare, decode_resolve
from kvstore.server.replica.context import HostContext
from kvstore.server.replica.part import HostPart
from kvstore.server.storage.state.intents import Intents, KeyClaims, claims_in
from kvstore.server.storage.state.locked_ranges import first_key_in_ranges
from kvstore.server.storage.state.partition_state import PartitionState

RESERVED_S: Final = 1.0
"""A reservation expires this long after the last attempt of its write. Clients retry sooner, even
from another continent."""
_BULK_KEYS_MIN: Final = 8
_BULK_BYTES_PER_S: Final = 256 << 10
_BULK_RESEND_S_MAX: Final = 4.0
"""The reservation of a bulk write also lasts while its client sends it again, at that rate."""


@dataclass(slots=True)
class _PartitionReservations:
    """The keys and locks of one partition that are reserved for blocked writes, and until when."""

    from_readers: dict[bytes, float] = field(default_factory=dict)
    """Keys that prepares may not read."""
    from_writers: dict[bytes, float] = field(default_factory=dict)
    """Keys that prepares may not write either."""
    locks: dict[bytes, tuple[int, float]] = field(default_factory=dict)
    """By lock: the fencing token of a write that waits for intents with older tokens."""
    for_bulk: dict[bytes, float] = field(default_factory=dict)
    """Keys that no prepare may lock, except for the pieces of large transactions."""
    resolving: dict[bytes, float] = field(default_factory=dict)
    """The transactions whose resolves have been proposed. Their locks block no later entry."""
    sorted_keys: tuple[list[bytes], list[bytes]] | None = None
    """The sorted keys of `from_readers` and `from_writers`, once a command has needed them."""

    @property
    def has_any(self) -> bool:
        """Whether a key or a lock is reserved."""
        return bool(self.from_readers or self.from_writers or self.locks or self.for_bulk)

    def find_conflict(self, claims: KeyClaims, *, is_piece: bool) -> bytes | None:
        """Returns a key or lock that a transaction needs but that is reserved, or None.

        `claims` lists what the transaction needs. Keys and locks are reserved for writes that
        are blocked. A transaction with such a conflict must not be prepared.
        """
        for key in claims.read:
            if key in self.from_readers:
                return key
        for key in claims.written:
            if key in self.from_writers:
                return key
        for lock, token in claims.fences:
            if lock in self.locks and token < self.locks[lock][0]:
                return lock
        if self.for_bulk and not is_piece:
            for key in (*claims.written, *claims.read):
                if key in self.for_bulk:
                    return key
        return self._find_range_conflict(claims) if claims.ranges else None

    def _find_range_conflict(self, claims: KeyClaims) -> bytes | None:
        if self.sorted_keys is None:
            self.sorted_keys = sorted(self.from_readers), sorted(self.from_writers)
        from_readers, from_writers = self.sorted_keys
        # Transactions that each write into a range that all have read must not wait for each other.
        is_writer = first_key_in_ranges(sorted(claims.written), claims.ranges) is not None
        return first_key_in_ranges(from_writers if is_writer else from_readers, claims.ranges)

    def _is_locked(self, key: bytes, intents: Intents) -> bool:
        """Returns whether an entry that is proposed now will find `key` locked."""
        return key in intents and not (self.resolving and intents.is_freed_by(key, self.resolving))

    def reserve_for_write(self, keys: Iterable[bytes], intents: Intents, until_s: float) -> None:
        """Reserves the locked keys of a plain write, so that a retry of the write succeeds.

        A key is locked if a prepared transaction holds it. No new transaction may prepare on a
        reserved key until `until_s`. The write can change its other keys right away, so any
        reservations of those keys end.
        """
        for key in keys:
            if self._is_locked(key, intents):
                self.from_readers[key] = self.from_writers[key] = until_s
            elif key in self.from_readers:
                del self.from_readers[key]
                self.from_writers.pop(key, None)

    def reserve_for_transaction(
        self, keys: Iterable[bytes], intents: Intents, until_s: float
    ) -> None:
        """Reserves those of a writing transaction's `keys` that others have locked for reading.

        Until `until_s`, no new transaction may lock a reserved key for reading. The reservation
        does not hold back transactions that write the key.
        """
        for key in keys:
            is_locked = self._is_locked(key, intents)
            if is_locked and intents.writer(key) is None:
                self.from_readers[key] = until_s
            elif not is_locked and key not in self.from_writers:
                self.from_readers.pop(key, None)

    def reserve_for_bulk(
        self, keys: Sequence[bytes], intents: Intents, until_s: float, *, is_piece: bool
    ) -> None:
        """Reserves all `keys` of a bulk write if a small transaction has locked one of them, or
        if a piece must yield to a write of one. Otherwise ends their reservations."""
        for key in keys:
            holder = intents.holder(key) if self._is_locked(key, intents) else None
            yields = is_piece and key in self.from_writers
            if yields if holder is None else not holder.step.piece:
                self.for_bulk.update(dict.fromkeys(keys, until_s))
                return
        if self.for_bulk:
            for key in keys:
                self.for_bulk.pop(key, None)

    def reserve_fenced_locks(self, claims: KeyClaims, intents: Intents, until_s: float) -> None:
        """Reserves locks for a blocked write, so that earlier lock holders cannot starve it.

        A lock in `claims` is reserved if a prepared transaction with an older fencing token for
        that lock blocks the write. Until `until_s`, no new transaction may prepare with such an
        older token.
        """
        for lock, token in claims.fences:
            if intents.is_fenced(lock, token):
                self.locks[lock] = token, until_s

    def drop_expired(self, now_s: float) -> bool:
        """Drops the expired reservations, and returns whether any are left."""
        self.from_readers = {key: end for key, end in self.from_readers.items() if end > now_s}
        self.from_writers = {key: end for key, end in self.from_writers.items() if end > now_s}
        self.locks = {lock: each for lock, each in self.locks.items() if each[1] > now_s}
        self.for_bulk = {key: end for key, end in self.for_bulk.items() if end > now_s}
        self.resolving = {name: end for name, end in self.resolving.items() if end > now_s}
        return bool(self.from_readers or self.locks or self.for_bulk or self.resolving)


class Reservations(HostPart):
    """The keys and locks that are reserved for waiting writes, in the partitions led here."""

    def __init__(self, shared: HostContext) -> None:
        self._monotonic_s = shared.monotonic_s
        self._groups: dict[GroupId, _PartitionReservations] = {}

    def reserve_for_expiry(self, state: PartitionState, keys: Iterable[bytes]) -> None:
        """Reserves those of the expired `keys` that transactions have locked, so that they can be
        removed once the current locks end."""
        reserved = self._reservations_of(state)
        if reserved is not None:
            reserved.reserve_for_write(keys, state.intents, self._monotonic_s() + RESERVED_S)

    def note_resolves(self, state: PartitionState, steps: Iterable[bytes]) -> None:
        """Records the resolve `steps` that are about to be proposed.

        The writes that follow them find the keys unlocked, and so must not reserve them.
        """
        reserved = self._reservations_of(state)
        for step in steps:
            txn_id = decode_resolve(step).id
            if reserved is not None and state.intents.get(txn_id) is not None:
                reserved.resolving[txn_id] = self._monotonic_s() + RESERVED_S

    def enforce(self, state: PartitionState, data: bytes) -> bytes:
        """Applies the reservations to the command `data`, and returns the command to propose.

        If a transaction's PREPARE operation needs a reserved key, it is replaced by a YIELD
        operation, which makes the prepare fail.

        This method also updates the reservations. It reserves the keys that the command cannot
        write because transactions have locked them, and ends the reservations of the keys that
        the command can write.
        """
        reserved = self._reservations_of(state)
        if reserved is None or not (len(state.intents) or reserved.has_any):
            return data
        command, intents = decode_command(data), state.intents
        until_s = self._monotonic_s() + RESERVED_S
        if not command.kinds.translate(None, SIMPLE_KINDS):
            reserved.reserve_for_write(command.keys, intents, until_s)
            return data
        kinds, reserved.sorted_keys = bytearray(command.kinds), None
        for position, claims in enumerate(claims_in(command)):
            kind, argument = kinds[position], command.arguments[position]
            is_prepare = kind == OperationKind.PREPARE
            is_piece = is_prepare and argument[0] == PIECE_FORMAT
            has_many_keys = len(claims.written) >= _BULK_KEYS_MIN
            if is_piece or (has_many_keys and kind == OperationKind.TRANSACTION):
                resend_s = min(len(argument) / _BULK_BYTES_PER_S, _BULK_RESEND_S_MAX)
                end_s = until_s + RESERVED_S + resend_s
                reserved.reserve_for_bulk(claims.written, intents, end_s, is_piece=is_piece)
            conflict = reserved.find_conflict(claims, is_piece=is_piece) if is_prepare else None
            if conflict is not None and not _holds(intents, argument, conflict):
                kinds[position], command.arguments[position] = OperationKind.YIELD, conflict
                continue
            if is_prepare or kind == OperationKind.COMMIT:
                reserved.reserve_for_transaction(claims.written, intents, until_s)
            else:
                reserved.reserve_for_write(claims.written, intents, until_s)
            reserved.reserve_fenced_locks(claims, intents, until_s)
        if kinds == command.kinds:
            return data
        command.kinds = bytes(kinds)
        return with_operations(data, command)

    def tick(self) -> None:
        """Drops the reservations of writes that were not retried in time."""
        if self._groups:
            now_s = self._monotonic_s()
            self._groups = {
                group: each for group, each in self._groups.items() if each.drop_expired(now_s)
            }

    def _reservations_of(self, state: PartitionState) -> _PartitionReservations | None:
        """Returns the partition's keys that are reserved for waiting writes.

        Returns None if it has neither reservations nor transaction locks (intents).
        """
        reserved = self._groups.get(state.group)
        if reserved is None and len(state.intents):
            reserved = self._groups[state.group] = _PartitionReservations()
        return reserved


def _holds(intents: Intents, prepare: bytes, key: bytes) -> bool:
    """Returns whether an earlier piece of the transaction that sends `prepare` has locked `key`.

    The write that has reserved the key then waits for that transaction, which must not yield.
    """
    holder = intents.holder(key)
    if holder is None or not holder.step.piece:
        return False
    return holder.step.id == decode_prepare(prepare).id
