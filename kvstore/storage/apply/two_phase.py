"""Applies the two-phase commit steps (codec/steps.py) of multi-partition transactions.

Like all of apply, a step depends only on the log and the state. Each step takes at most one log
entry, and never waits: if another transaction is in the way, the result names the contested key.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum

from kvstore.cluster.ids import Index
from kvstore.codec.command import OperationKind
from kvstore.codec.steps import (
    WRITES_MAX,
    StepAnswer,
    StepStatus,
    TxnStatus,
    TxnStatusKind,
    decode_abort,
    decode_commit,
    decode_forget,
    decode_prepare,
    decode_resolve,
    encode_txn_status,
    shown_name,
)
from kvstore.codec.transaction import Transaction
from kvstore.errors import InvariantViolation
from kvstore.storage.apply.journal import Journal
from kvstore.storage.state.intents import (
    HELD_RANGES_MAX,
    INTENTS_MAX,
    TXN_STATUSES_MAX,
    Claims,
    Intent,
    Intents,
    TxnStatuses,
    claims_of,
)


class Pass(Enum):
    """Why a partition runs its part of a two-phase commit, which decides if changes are kept."""

    PREPARE = 1
    """Checks everything, and rolls the changes back."""
    COMMIT = 2
    """Checks everything, and keeps the changes."""
    REPEAT = 3
    """Recomputes the results of a prepared part, and rolls the changes back."""
    RESOLVE = 4
    """Keeps the changes of a prepared part. This must not fail, because other partitions have
    applied their parts. The prepare already checked its comparisons, conditions and fences."""


Attempt = Callable[[Transaction, Pass, int], StepAnswer]
"""Runs a transaction's part with the partition clock at the given milliseconds."""
CheckRanges = Callable[[Transaction], StepAnswer | None]
"""Returns the response for a part whose range checks fail, or None if they hold."""


class Steps:
    """Applies two-phase commit steps to one partition: prepare, commit, resolve, abort, forget."""

    def __init__(
        self,
        intents: Intents,
        txn_statuses: TxnStatuses,
        journal: Journal,
        attempt: Attempt,
        check_ranges: CheckRanges,
    ) -> None:
        self._intents = intents
        self._txn_statuses = txn_statuses
        self._journal = journal
        self._attempt = attempt
        self._check_ranges = check_ranges

    def apply(
        self, kind: int, argument: bytes, index: Index, clock_ms: int, rules: int
    ) -> StepAnswer:
        """Applies one two-phase commit step, from the entry at `index`, and returns its response.

        `argument` is the encoded step, `clock_ms` the partition's clock, and `rules` the version of
        the apply rules that the command is tagged with.
        """
        if kind == OperationKind.PREPARE:
            return self._prepare(argument, index, clock_ms, rules)
        if kind == OperationKind.YIELD:
            return StepAnswer(StepStatus.HELD, rest=argument)
        if kind == OperationKind.COMMIT:
            return self._commit(argument, index, clock_ms)
        if kind == OperationKind.RESOLVE:
            return self._resolve(argument, rules)
        if kind == OperationKind.ABORT:
            return self._abort(decode_abort(argument), index)
        self._txn_statuses.forget(*decode_forget(argument))
        return StepAnswer(StepStatus.DONE)

    def _prepare(self, argument: bytes, index: Index, clock_ms: int, rules: int) -> StepAnswer:
        """Locks a transaction's keys and stores its writes, unless another's locks conflict.

        A retry gets the same result.
        """
        step = decode_prepare(argument)
        intent, reason = self._intents.get(step.id), Pass.PREPARE
        if intent is None:
            claims = claims_of(step.transaction)
            refusal = self._rival(claims) or self._check_ranges(step.transaction)
            if refusal is not None:
                return refusal
            ranges = len(self._intents.ranges) + len(claims.ranges)
            if len(self._intents) >= INTENTS_MAX or ranges > HELD_RANGES_MAX:
                return StepAnswer(StepStatus.FULL)
            intent = Intent(index, clock_ms, step, claims)
        elif rules and step.transaction != intent.step.transaction:
            # No client sends this. A few bytes would run a large part again.
            return StepAnswer(StepStatus.ABORTED)
        elif rules:
            reason = Pass.REPEAT
        else:
            # Release 0.2.0 checks the transaction again, and loses the intent if that fails.
            self._intents.set(step.id, None)
        answer = self._attempt(intent.step.transaction, reason, intent.clock_ms)
        if answer.status is not StepStatus.DONE:
            return answer
        self._intents.set(step.id, intent)
        return StepAnswer(StepStatus.DONE, intent.number, answer.writes, step.id, answer.rest)

    def _commit(self, argument: bytes, index: Index, clock_ms: int) -> StepAnswer:
        """Commits the transaction in its primary partition, and applies the local part."""
        step = decode_commit(argument)
        txn_status = self._txn_statuses.get(step.id)
        if txn_status is not None:
            is_over = txn_status.kind is TxnStatusKind.ABORTED
            return StepAnswer(StepStatus.ABORTED if is_over else StepStatus.COMMITTED)
        if step.ticket < self._txn_statuses.floor:
            return StepAnswer(StepStatus.STALE, index)
        rival = self._rival(claims_of(step.transaction)) if len(self._intents) else None
        refusal = rival or self._check_ranges(step.transaction)
        if refusal is not None:
            return refusal
        if not self._txn_statuses.has_room(TXN_STATUSES_MAX):
            return StepAnswer(StepStatus.FULL)
        first = len(self._journal)
        answer = self._attempt(step.transaction, Pass.COMMIT, clock_ms)
        if answer.status is not StepStatus.DONE:
            return answer
        writes = min(step.writes + answer.writes, WRITES_MAX)
        self._journal.note_transaction(first, shown_name(step.id), writes)
        if step.keys:  # otherwise no other partition needs the status
            self._txn_statuses.set(
                step.id, TxnStatus(TxnStatusKind.COMMITTED, index, writes, step.intents, step.keys)
            )
        return StepAnswer(StepStatus.DONE, index, writes, step.id, answer.rest)

    def _resolve(self, argument: bytes, rules: int) -> StepAnswer:
        """Ends a prepared transaction here: releases its locks (intent), and applies its writes if
        it committed.

        The writes are discarded if the commit names a different prepare of the transaction.
        """
        step = decode_resolve(argument)
        intent = self._intents.get(step.id)
        if intent is None:
            return StepAnswer(StepStatus.DONE)
        self._intents.set(step.id, None)
        # A transaction that changes no key may still raise a fence.
        if not (step.writes or rules) or intent.number != step.intent:
            return StepAnswer(StepStatus.DONE)
        first = len(self._journal)
        answer = self._attempt(intent.step.transaction, Pass.RESOLVE, intent.clock_ms)
        if answer.status is not StepStatus.DONE:
            raise InvariantViolation(
                f"transaction {step.id.hex()} has committed, and its part of entry {intent.number} "
                f"cannot be done: {answer.status.name}"
            )
        self._journal.note_transaction(first, shown_name(step.id), step.writes)
        return StepAnswer(StepStatus.DONE, intent.number, answer.writes, step.id)

    def _abort(self, name: bytes, index: Index) -> StepAnswer:
        """Aborts a transaction unless it has committed, and returns its status."""
        txn_status = self._txn_statuses.get(name)
        if txn_status is None and not self._txn_statuses.has_room(TXN_STATUSES_MAX):
            return StepAnswer(StepStatus.FULL)
        if txn_status is None:
            txn_status = TxnStatus(TxnStatusKind.ABORTED, index)
            self._txn_statuses.set(name, txn_status)
        is_over = txn_status.kind is TxnStatusKind.ABORTED
        status = StepStatus.ABORTED if is_over else StepStatus.COMMITTED
        return StepAnswer(
            status, txn_status.index, txn_status.writes, name, encode_txn_status(txn_status)
        )

    def _rival(self, claims: Claims) -> StepAnswer | None:
        key = self._intents.rival(claims)
        return None if key is None else StepAnswer(StepStatus.HELD, rest=key)
