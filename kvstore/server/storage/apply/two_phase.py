"""Applies the two-phase commit steps (codec/steps.py) of multi-partition transactions.

Like all of apply, a step depends only on the log and the state. Each step takes at most one log
entry, and never waits: if another transaction is in the way, the result names the contested key.
"""

from collections.abc import Callable
from enum import Enum

from kvstore.cluster.ids import Index
from kvstore.codec.command import OperationKind
from kvstore.codec.steps import (
    WRITES_MAX,
    Prepare,
    Resolve,
    StepResult,
    StepStatus,
    TxnStatus,
    TxnStatusKind,
    decode_abort,
    decode_commit,
    decode_forget,
    decode_prepare,
    decode_renew,
    decode_resolve,
    encode_txn_status,
)
from kvstore.codec.transaction import PartitionTransaction
from kvstore.codec.watch.events import public_txn_name
from kvstore.errors import InvariantViolation
from kvstore.server.storage.apply.journal import EventJournal
from kvstore.server.storage.state.intents import (
    INTENTS_MAX,
    LOCKED_RANGES_MAX,
    TXN_STATUSES_MAX,
    Intent,
    Intents,
    KeyClaims,
    TxnStatuses,
    claims_of,
)


class RunMode(Enum):
    """The purpose for which a partition runs its part of a two-phase commit.

    The purpose determines whether the changes are kept or rolled back.
    """

    PREPARE = 1
    """Checks everything, and rolls the changes back."""
    COMMIT = 2
    """Checks everything, and keeps the changes."""
    REPEAT = 3
    """Recomputes the results of a prepared part, and rolls the changes back."""
    RESOLVE = 4
    """Keeps the changes of a prepared part. This must not fail, because other partitions have
    applied their parts. The prepare already checked its comparisons, conditions and fences."""


RunTransaction = Callable[[PartitionTransaction, RunMode, int], StepResult]
"""Runs a transaction's part with the partition clock at the given milliseconds."""
CheckRanges = Callable[[PartitionTransaction], StepResult | None]
"""Returns the response for a part whose range checks fail, or None if they hold."""


class TwoPhaseApplier:
    """Applies the steps of two-phase commits to one partition."""

    def __init__(
        self,
        intents: Intents,
        txn_statuses: TxnStatuses,
        journal: EventJournal,
        attempt: RunTransaction,
        check_ranges: CheckRanges,
    ) -> None:
        self._intents = intents
        self._txn_statuses = txn_statuses
        self._journal = journal
        self._attempt = attempt
        self._check_ranges = check_ranges

    def apply(
        self, kind: int, argument: bytes, index: Index, clock_ms: int, rules: int
    ) -> StepResult:
        """Applies one two-phase commit step, from the entry at `index`, and returns its response.

        `argument` is the encoded step, `clock_ms` the partition's clock, and `rules` the version of
        the apply rules that the command is tagged with.
        """
        if kind == OperationKind.PREPARE:
            return self._prepare(argument, index, clock_ms, rules)
        if kind == OperationKind.YIELD:
            return StepResult(StepStatus.HELD, rest=argument)
        if kind == OperationKind.COMMIT:
            return self._commit(argument, index, clock_ms)
        if kind == OperationKind.RESOLVE:
            return self._resolve(argument, rules)
        return self._change_status(kind, argument, index, clock_ms)

    def _change_status(self, kind: int, argument: bytes, index: Index, clock_ms: int) -> StepResult:
        """Applies a step that changes only the status of a transaction."""
        if kind == OperationKind.ABORT:
            return self._abort(decode_abort(argument), index)
        if kind == OperationKind.RENEW:
            return self._renew(argument, index, clock_ms)
        if kind == OperationKind.TIME_OUT:
            return self._time_out(decode_abort(argument), index, clock_ms)
        self._txn_statuses.forget(*decode_forget(argument))
        return StepResult(StepStatus.DONE)

    def _prepare(self, argument: bytes, index: Index, clock_ms: int, rules: int) -> StepResult:
        """Locks a transaction's keys and stores its writes, unless another's locks conflict.

        A retry gets the same result.
        """
        step = decode_prepare(argument)
        name = step.intent_name
        intent, mode = self._intents.get(name), RunMode.PREPARE
        if intent is None:
            claims = claims_of(step.transaction)
            refusal = self._refusal_to_lock(step, claims, index)
            if refusal is not None:
                return refusal
            intent = Intent(index, clock_ms, step, claims)
            if claims.permits and not self._has_room_for_permit(intent):
                return StepResult(StepStatus.FULL)
        elif rules and step.transaction != intent.step.transaction:
            # No client sends this. A few bytes would run a large part again.
            return StepResult(StepStatus.ABORTED)
        elif rules or step.piece:
            mode = RunMode.REPEAT
        else:
            # Release 0.2.0 checks the transaction again, and loses the intent if that fails.
            self._intents.set(step.id, None)
        result = self._attempt(intent.step.transaction, mode, intent.clock_ms)
        if result.status is not StepStatus.DONE:
            return result
        if mode is RunMode.PREPARE:  # storing a piece takes time for all of its transaction's keys
            self._intents.set(name, intent)
        return StepResult(StepStatus.DONE, intent.index, result.writes, step.id, result.rest)

    def _refusal_to_lock(self, step: Prepare, claims: KeyClaims, index: Index) -> StepResult | None:
        """Returns why the new prepare `step` may not lock its `claims`, or None if it may."""
        if not self._is_next(step, index):
            return StepResult(StepStatus.ABORTED)
        refusal = self._conflict(claims, step.id) or self._check_ranges(step.transaction)
        if refusal is not None:
            return refusal
        ranges = len(self._intents.ranges) + len(claims.ranges)
        if len(self._intents) >= INTENTS_MAX or ranges > LOCKED_RANGES_MAX:
            return StepResult(StepStatus.FULL)
        if step.piece and not self._intents.has_room_for_piece(step):
            return StepResult(StepStatus.FULL)
        return None

    def _has_room_for_permit(self, intent: Intent) -> bool:
        primary = intent.step.primary
        return not intent.is_only_permit or self._intents.has_room_for_permit(primary, INTENTS_MAX)

    def _is_next(self, step: Prepare, index: Index) -> bool:
        """Returns whether the new prepare `step`, in the entry at `index`, continues what this
        partition holds of its transaction.

        Pieces come in order, each in a later entry, so that a log index names one piece. A late
        copy of a piece, and a piece that follows an abort, are refused unless they are the first.
        """
        pieces = self._intents.pieces_of(step.id)
        if not pieces:
            return step.piece <= 1 and self._intents.get(step.id) is None
        last = pieces[-1]
        is_same = step.primary == last.step.primary
        return is_same and step.piece == last.step.piece + 1 and index > last.index

    def _commit(self, argument: bytes, index: Index, clock_ms: int) -> StepResult:
        """Commits the transaction in its primary partition, and applies the local part."""
        step = decode_commit(argument)
        refusal = self._refusal_to_continue(step.id, step.start_index, index)
        if refusal is not None:
            return refusal
        conflict = self._conflict(claims_of(step.transaction)) if len(self._intents) else None
        refusal = conflict or self._check_ranges(step.transaction)
        if refusal is not None:
            return refusal
        if not self._has_room_for_status(step.id):
            return StepResult(StepStatus.FULL)
        first = len(self._journal)
        result = self._attempt(step.transaction, RunMode.COMMIT, clock_ms)
        if result.status is not StepStatus.DONE:
            return result
        writes = min(step.writes + result.writes, WRITES_MAX)
        self._journal.record_transaction(first, public_txn_name(step.id), writes)
        if step.keys:  # otherwise no other partition needs the status
            self._txn_statuses.set(
                step.id, TxnStatus(TxnStatusKind.COMMITTED, index, writes, step.intents, step.keys)
            )
        return StepResult(StepStatus.DONE, index, writes, step.id, result.rest)

    def _refusal_to_continue(
        self, txn_id: bytes, start_index: int, index: Index
    ) -> StepResult | None:
        """Returns None if the transaction is certainly undecided, or else the response that refuses
        its commit or renewal.

        A stored lease, even an expired one, makes `start_index` unnecessary: the first renewal has
        passed this check, and a later abort would have replaced the lease. So a long commit does
        not become stale when the partition forgets the aborts of other transactions.

        Enforces invariant T1 of docs/internals/protocols.md.
        """
        txn_status = self._txn_statuses.get(txn_id)
        if txn_status is None:
            is_stale = start_index < self._txn_statuses.min_start_index
            return StepResult(StepStatus.STALE, index) if is_stale else None
        if not txn_status.is_decided:
            return None
        is_aborted = txn_status.kind is TxnStatusKind.ABORTED
        return StepResult(StepStatus.ABORTED if is_aborted else StepStatus.COMMITTED)

    def _has_room_for_status(self, txn_id: bytes) -> bool:
        txn_statuses = self._txn_statuses
        return txn_statuses.get(txn_id) is not None or txn_statuses.make_space(TXN_STATUSES_MAX)

    def _renew(self, argument: bytes, index: Index, clock_ms: int) -> StepResult:
        """Starts or extends the lease of an undecided transaction."""
        txn_id, start_index, lease_ms = decode_renew(argument)
        refusal = self._refusal_to_continue(txn_id, start_index, index)
        if refusal is not None:
            return refusal
        lease = self._txn_statuses.get(txn_id)
        # Leases cannot be evicted. Without room for an abort, a dead client's keys stay locked.
        is_over_limit = lease is None and self._txn_statuses.leases >= TXN_STATUSES_MAX // 2
        if is_over_limit or not self._has_room_for_status(txn_id):
            return StepResult(StepStatus.FULL)
        until_ms = max(clock_ms + lease_ms, 0 if lease is None else lease.index)
        self._txn_statuses.set(txn_id, TxnStatus(TxnStatusKind.LEASED, until_ms))
        return StepResult(StepStatus.DONE)

    def _time_out(self, txn_id: bytes, index: Index, clock_ms: int) -> StepResult:
        """Aborts a transaction unless it has committed or has a lease, and returns its status."""
        txn_status = self._txn_statuses.get(txn_id)
        if txn_status is not None and txn_status.is_leased_at(clock_ms):
            return StepResult(StepStatus.HELD, rest=encode_txn_status(txn_status))
        return self._abort(txn_id, index)

    def _resolve(self, argument: bytes, rules: int) -> StepResult:
        """Ends a prepared transaction in this partition, and releases its locks (its intent).

        Applies the prepared writes if the transaction committed. A transaction may be prepared
        more than once. If the commit refers to a different prepare than the one stored here,
        the writes are discarded.

        Enforces invariant T2 of docs/internals/protocols.md.
        """
        step = decode_resolve(argument)
        intent = self._intents.first_of(step.id)
        if intent is None:
            return StepResult(StepStatus.DONE)
        if intent.step.piece:
            return self._resolve_piece(step, intent)
        self._intents.set(step.id, None)
        # A transaction that changes no key may still raise a fence.
        if not (step.writes or rules) or intent.index != step.intent:
            return StepResult(StepStatus.DONE)
        return self._apply_prepared(step, intent)

    def _resolve_piece(self, step: Resolve, first: Intent) -> StepResult:
        """Applies the `first` remaining piece of a large transaction if `step` names that piece,
        or discards all pieces if `step` names none."""
        if not step.intent:
            self._intents.discard_pieces(step.id)
        elif step.intent == first.index:
            self._intents.set(first.step.intent_name, None)
            return self._apply_prepared(step, first)
        return StepResult(StepStatus.HELD if step.intent > first.index else StepStatus.DONE)

    def _apply_prepared(self, step: Resolve, intent: Intent) -> StepResult:
        first = len(self._journal)
        result = self._attempt(intent.step.transaction, RunMode.RESOLVE, intent.clock_ms)
        if result.status is not StepStatus.DONE:
            raise InvariantViolation(
                f"transaction {step.id.hex()} has committed, and its part of entry {intent.index} "
                f"cannot be done: {result.status.name}"
            )
        self._journal.record_transaction(first, public_txn_name(step.id), step.writes)
        return StepResult(StepStatus.DONE, intent.index, result.writes, step.id)

    def _abort(self, txn_id: bytes, index: Index) -> StepResult:
        """Aborts a transaction unless it has committed, and returns its status."""
        if not self._has_room_for_status(txn_id):
            return StepResult(StepStatus.FULL)
        txn_status = self._txn_statuses.get(txn_id)
        if txn_status is None or not txn_status.is_decided:
            txn_status = TxnStatus(TxnStatusKind.ABORTED, index)
            self._txn_statuses.set(txn_id, txn_status)
        is_aborted = txn_status.kind is TxnStatusKind.ABORTED
        status = StepStatus.ABORTED if is_aborted else StepStatus.COMMITTED
        return StepResult(
            status, txn_status.index, txn_status.writes, txn_id, encode_txn_status(txn_status)
        )

    def _conflict(self, claims: KeyClaims, own_id: bytes = b"") -> StepResult | None:
        key = self._intents.find_conflict(claims, own_id)
        return None if key is None else StepResult(StepStatus.HELD, rest=key)
