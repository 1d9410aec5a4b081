"""Two-phase commit of a transaction that spans partitions (docs/internals/protocols.md).

All partitions but one prepare: each stores an *intent*, the transaction's locks and pending writes.
The last one, the primary partition, then decides with one log entry, and the caller can continue.
The other partitions resolve their intents right afterwards. If the client keeps writing, these
resolves piggyback on its next writes, which saves messages and log entries.

If the client dies in between, the nodes finish or abort the transaction.
"""

import asyncio
import contextlib
from asyncio import Future, gather
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from typing import Any, Final

from kvstore.client.consistency import Receipt
from kvstore.client.dispatch.core import ClientCore
from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.dispatch.many import outcomes_of
from kvstore.client.transport.retry import closed_error
from kvstore.client.txn.commit.lease import TxnLease, ignore_result
from kvstore.client.txn.commit.parts import TxnPart, TxnParts, primary_of
from kvstore.client.txn.commit.piggyback import PiggybackedResolves
from kvstore.cluster.errors import OVERLOADED
from kvstore.cluster.ids import PartitionId
from kvstore.codec.byteslist import CodecError
from kvstore.codec.change import ChangeStatus, decode_change_result
from kvstore.codec.command import OperationKind
from kvstore.codec.steps import (
    ID_BYTES,
    INTENT_MS_MAX,
    Commit,
    Prepare,
    Resolve,
    StepResult,
    StepStatus,
    decode_step_result,
    encode_commit,
    encode_forget,
    encode_prepare,
    encode_resolve,
)
from kvstore.codec.watch.events import public_txn_name
from kvstore.errors import (
    DeadlineExceeded,
    KVStoreError,
    OutcomeUnknown,
    TransactionConflict,
    Unavailable,
)
from kvstore.operations.operation import rejection_error, undecodable_error

TIMEOUT_MS_MAX = INTENT_MS_MAX
"""Other parties may abort a transaction that is undecided this long after its first step, unless
it has a lease."""
_IN_ORDER_S_MAX: Final = 0.3
"""Partitions prepare one at a time for at most this long, and the others then prepare together.
Otherwise a distant client would lock its first keys for as many round trips as it has partitions.
"""
_FORGET_EVERY_S: Final = 1.0
"""How often primary partitions are told to forget finished transactions, in one batch. A step of a
later transaction in the same partition takes that request along sooner."""
_BATCH_RESOLVES_ABOVE = 8
"""With more open transactions than this, resolves are batched every _RESOLVE_EVERY_S. That saves
calls and log entries, but keeps the keys locked for longer.
"""
_RESOLVE_EVERY_S = 0.01
_RESOLVE_TIMEOUT_S: Final = 5.0
"""The timeout for resolving intents after the decision. After that, the nodes take over."""
_COMMIT_FACTOR: Final = 1.5
"""In an overload, a commit may take this many times as long as its prepares: queues are growing."""
_GET: Final = int(OperationKind.GET)


class TwoPhaseCommit:
    """One attempt at a two-phase commit: prepare, decide in the primary partition, then resolve."""

    def __init__(
        self,
        core: ClientCore,
        dispatcher: Dispatcher,
        parts: TxnParts,
        deadline_s: float,
        prefix: bytes = b"",
    ) -> None:
        """Prepares to commit `parts`, which must have passed `check_limits`.

        Tasks that keep running after the transaction is decided are added to `core.cleanups`.
        Error messages omit the `prefix` of each key.
        """
        self._dispatcher = dispatcher
        self._parts = parts
        self._deadline_s = deadline_s
        self._cleanups = core.cleanups
        self._piggybacked = core.shared(PiggybackedResolves, dispatcher, core.has_threads)
        self._prefix = prefix
        self._id = core.random.randbytes(ID_BYTES)
        self._primary = primary_of(parts)
        self._others = sorted(parts.keys() - {self._primary})
        self._maybe_prepared: list[PartitionId] = []
        """The partitions that may have prepared."""
        self.waits_in_doubt: Callable[[], bool] | None = None
        """For `Dispatcher.wait_in_doubt`, on the step that decides the transaction."""
        self.rejected_key: bytes | None = None
        """The key whose write a prepare has rejected, perhaps while the reads did not hold. When
        the primary rejects the commit instead, all reads are checked and locked."""
        self.had_old_start_index = False
        """Whether the commit was refused only because the client had no recent index of the
        primary partition. The refusal has brought such an index."""
        self._lease: TxnLease | None = None
        self._receipts: list[Receipt] | None = None
        """The receipts of all steps, in order. None if the caller wants none."""
        self.last_revisions: dict[PartitionId, int] = dict.fromkeys(self._others, 0)
        """The revision of the last write in each prepared partition. It is 0 until this client has
        resolved that partition, and stays 0 if a node resolved it first.
        """
        self.intents_released: Future[None] = dispatcher.loop.create_future()
        """Completes when all intents are resolved, or left for the nodes to resolve."""

    @property
    def public_name(self) -> str:
        """The transaction's id as watches report it."""
        return public_txn_name(self._id).hex()

    async def commit(
        self, *, in_order: bool = False, receipts: list[Receipt] | None = None
    ) -> dict[PartitionId, StepResult]:
        """Commits the transaction, and returns the response of each partition.

        With `in_order`, the partitions prepare one at a time, so that one of several competing
        transactions gets all its keys. Raises TransactionConflict, OutcomeUnknown, or the error of
        a rejected operation.

        Writes get their revisions when their partition applies them, after the decision. So with
        `receipts`, the call also waits for that, and appends a receipt (node, log index and
        revision) for the last request to each partition.
        """
        if receipts is None:
            return await self._commit(in_order)
        self._receipts = []
        try:
            results = await self._commit(in_order)
            await self.wait_until_resolved()
            return results
        finally:
            # The dict keeps only the last receipt of each partition.
            receipts += {each.partition: each for each in self._receipts}.values()

    async def wait_until_resolved(self) -> None:
        """Waits until the prepared partitions have released their locks, or until the deadline."""
        self.hurry()
        left_s = self._deadline_s - self._dispatcher.loop.time()
        await asyncio.wait((self.intents_released,), timeout=max(0.0, left_s))

    def hurry(self) -> None:
        """Sends the resolves that wait for a write, because a caller waits for them."""
        if not self.intents_released.done() and not self._is_batching:
            for partition in self._maybe_prepared:
                self._piggybacked.hurry(partition)

    @property
    def _is_batching(self) -> bool:
        return len(self._cleanups) > _BATCH_RESOLVES_ABOVE

    async def _commit(self, in_order: bool) -> dict[PartitionId, StepResult]:
        # The index is taken before the first prepare, so any abort has a higher one. The primary
        # can then refuse the commit even after it has forgotten the abort (invariant T3).
        start_index = self._dispatcher.cluster.applied_index(self._primary)
        if self._has_writes():  # nodes grant a lease only to users who may write
            key = self._parts[self._primary].key
            self._lease = TxnLease(self._dispatcher, key, self._id, start_index)
        began_s = self._dispatcher.loop.time()
        try:
            results = await (self._prepare_in_order() if in_order else self._prepare(self._others))
            if self._dispatcher.cluster.has_delays:
                self._require_time_to_decide(began_s)
        except BaseException:
            self._stop_renewing()
            if self._dispatcher.closed:
                self.intents_released.set_result(None)  # the nodes abort the transaction
            else:
                # The commit will never be sent, so it is safe to discard the intents.
                self._run_in_background(self._resolve_intents({}, 0, 0))
            raise
        decided: Future[StepResult] = self._dispatcher.loop.create_future()
        self._run_in_background(self._decide(start_index, results, decided))
        try:
            # Cancelling the caller must not stop the transaction, which may have committed.
            # `asyncio.shield` would log a later conflict as an unhandled error.
            await asyncio.wait((decided,))
            return results | {self._primary: decided.result()}
        finally:
            del decided  # its error would refer to this frame, and keep the values in a cycle

    def _require_time_to_decide(self, began_s: float) -> None:
        """Raises Unavailable if an overload would let the commit time out with an unknown outcome.
        The prepares, which began at `began_s`, show how long a step takes now."""
        dispatcher, now_s = self._dispatcher, self._dispatcher.loop.time()
        # `timer_s(0.0)` caps the estimate at the wait that the nodes' reported delay justifies.
        needed_s = min(_COMMIT_FACTOR * (now_s - began_s), dispatcher.cluster.timer_s(0.0))
        if dispatcher.cluster.is_overloaded and now_s + needed_s > self._deadline_of(b""):
            raise not_applied_error(dispatcher, "too little time was left for the commit")

    def _has_writes(self) -> bool:
        return any(len(each.kinds) > each.kinds.count(_GET) for each in self._parts.values())

    def _stop_renewing(self) -> None:
        if self._lease is not None:
            self._lease.stop()

    async def _prepare_in_order(self) -> dict[PartitionId, StepResult]:
        loop, results = self._dispatcher.loop, dict[PartitionId, StepResult]()
        until_s = loop.time() + _IN_ORDER_S_MAX
        while rest := self._others[len(results) :]:
            results |= await self._prepare(rest[:1] if loop.time() < until_s else rest)
        return results

    async def _prepare(self, partitions: Sequence[PartitionId]) -> dict[PartitionId, StepResult]:
        """Prepares the transaction in `partitions` concurrently, and returns their results."""
        left_ms = (self._deadline_s - self._dispatcher.loop.time()) * 1000
        timeout_ms = max(1, min(TIMEOUT_MS_MAX, int(left_ms)))
        primary = self._parts[self._primary].key
        # Even a prepare that gets no response may store an intent, which must be resolved.
        self._maybe_prepared += partitions
        pending = {
            partition: self._send(
                OperationKind.PREPARE,
                partition,
                encode_prepare(
                    Prepare(self._id, timeout_ms, primary, self._parts[partition].transaction)
                ),
            )
            for partition in partitions
        }
        results: dict[PartitionId, StepResult] = {}
        for partition, result in (await outcomes_of(pending)).items():
            try:
                if isinstance(result, BaseException):
                    raise result
                results[partition] = self._decode_result(self._parts[partition], result)
            except OutcomeUnknown:
                # A prepare applies nothing, and the primary will never be asked to commit.
                raise not_applied_error(
                    self._dispatcher, f"partition {partition} did not prepare in time"
                ) from None
        return results

    async def _decide(
        self,
        start_index: int,
        results: Mapping[PartitionId, StepResult],
        decided: Future[StepResult],
    ) -> None:
        """Sends the commit to the primary partition, and reports the outcome to `decided`.

        Then tells the other partitions to apply or discard their prepared writes (intents).

        Enforces invariant T2 of docs/internals/protocols.md.
        """
        step = Commit(
            self._id,
            start_index,
            sum(result.writes for result in results.values()),
            [results[partition].number for partition in self._others],
            [self._parts[partition].key for partition in self._others],
            self._parts[self._primary].transaction,
        )
        if self._dispatcher.cluster.has_delays and self._dispatcher.cluster.is_overloaded:
            self._stop_renewing()  # a renewal would only queue up behind the commit
        try:
            try:
                response = await self._send(
                    OperationKind.COMMIT, self._primary, encode_commit(step)
                )
            finally:
                self._stop_renewing()
            decision = self._decode_result(self._parts[self._primary], response)
        except Exception as problem:
            if not decided.done():
                decided.set_exception(problem)
                decided.exception()  # mark as retrieved: the caller may be gone
            del decided  # as in `_commit`
            # After an unknown outcome, the primary may have committed. Discarding the intents would
            # then lose the writes of the other partitions.
            if isinstance(problem, OutcomeUnknown):
                self.intents_released.set_result(None)  # the nodes resolve the intents
            else:
                await self._resolve_intents({}, 0, 0)
            return
        if not decided.done():
            decided.set_result(decision)
        await self._resolve_intents(results, decision.writes, decision.number)

    def _send(self, kind: OperationKind, partition: PartitionId, step: bytes) -> Future[Any]:
        self._dispatcher.check_open()
        key, deadline_s = self._parts[partition].key, self._deadline_of(step)
        self._piggybacked.before_step(partition)
        response = self._dispatcher.write(kind, key, step, deadline_s, self._receipts)
        if self.waits_in_doubt is not None and kind is OperationKind.COMMIT:
            self._dispatcher.wait_in_doubt(response, self.waits_in_doubt)
        if self._lease is not None:
            self._lease.follow(response, partition)
        return response

    def _deadline_of(self, _step: bytes) -> float:
        """Returns the deadline of a step. In `LargeCommit`, it depends on the step's size."""
        return self._deadline_s

    def _send_cleanup(
        self, kind: OperationKind, partition: PartitionId, step: bytes, interval_s: float
    ) -> Future[Any]:
        """Sends a cleanup request to `partition`, after the transaction has been decided.

        The request has its own deadline. Such requests are batched, and sent every `interval_s`.
        """
        self._dispatcher.check_open()
        deadline_s = self._dispatcher.loop.time() + _RESOLVE_TIMEOUT_S
        key = self._parts[partition].key
        receipts = self._receipts if kind is OperationKind.RESOLVE else None
        return self._dispatcher.write_in_background(
            kind, key, step, deadline_s, interval_s, receipts
        )

    def _decode_result(self, part: TxnPart, response: tuple[int, bytes]) -> StepResult:
        """Decodes the result of a prepare or commit of `part`, or raises its error."""
        try:
            result = decode_step_result(response[1])
            if result.status is StepStatus.DONE:
                return result
            if result.status is StepStatus.FAILED:
                change = decode_change_result(result.rest)
                key = part.key_at(result.number).removeprefix(self._prefix)
                # Another transaction's lock is brief, so this is a conflict and not a rejection.
                if change.status is ChangeStatus.HELD:
                    raise TransactionConflict(f"key {key!r} is in use; nothing was applied", key)
                if self.rejected_key is None and part is not self._parts[self._primary]:
                    self.rejected_key = part.key_at(result.number)
                raise rejection_error(key, change)
        except (CodecError, IndexError) as problem:
            raise undecodable_error(
                part.key.removeprefix(self._prefix), CodecError(str(problem))
            ) from problem
        self.had_old_start_index = result.status is StepStatus.STALE
        raise _conflict_error(part, result, self._prefix)

    def _run_in_background(self, cleanup: Coroutine[Any, Any, None]) -> None:
        """Runs `cleanup` as a task that the client waits for when it is closed."""
        task = self._dispatcher.loop.create_task(cleanup)
        self._cleanups.add(task)
        task.add_done_callback(self._cleanups.discard)

    async def _resolve_intents(
        self, results: Mapping[PartitionId, StepResult], writes: int, index: int
    ) -> None:
        """Finishes a decided transaction in the partitions that have prepared it.

        They apply their prepared writes, or discard them if `results` is empty. Then the primary
        partition, which holds the decision, is told to forget the transaction.
        """
        with contextlib.suppress(KVStoreError):  # on failure, the nodes take over
            try:
                await self._send_resolves(results, writes)
            finally:
                self.intents_released.set_result(None)
            # A failed resolve skips this step, because an intent that outlived the decision would
            # be discarded (invariant T3). `index` is 0 unless the transaction has committed.
            if index and self._maybe_prepared:
                forget = encode_forget(self._id, index)
                sent = self._send_cleanup(
                    OperationKind.FORGET, self._primary, forget, _FORGET_EVERY_S
                )
                sent.add_done_callback(ignore_result)

    async def _send_resolves(self, results: Mapping[PartitionId, StepResult], writes: int) -> None:
        """Resolves the intents of all prepared partitions. Raises KVStoreError if one is left."""
        resolves: list[Awaitable[Any]] = []
        waits_for_write = bool(results) and self._piggybacked.expects_write
        interval_s = _RESOLVE_EVERY_S if self._is_batching or waits_for_write else 0.0
        for partition in self._maybe_prepared:
            number = results[partition].number if results else 0
            step = encode_resolve(Resolve(self._id, number, writes))
            resolves.append(self._send_cleanup(OperationKind.RESOLVE, partition, step, interval_s))
            self._piggybacked.allow(partition, to_node=not self._is_batching)
        for partition, (revision, _) in zip(
            self._maybe_prepared, await gather(*resolves), strict=True
        ):
            self.last_revisions[partition] = revision


def not_applied_error(dispatcher: Dispatcher, problem: str) -> KVStoreError:
    """Returns the error for an unanswered commit step that cannot have written anything."""
    if dispatcher.cluster.is_overloaded:
        problem += f", because {OVERLOADED}"
    return closed_error() if dispatcher.closed else Unavailable(f"{problem}; nothing was applied")


def unconfirmed_error(dispatcher: Dispatcher) -> KVStoreError:
    """Returns the error for an unanswered commit that only confirms reads."""
    problem = "the reads of the transaction could not be confirmed in time"
    return not_applied_error(dispatcher, problem)


def too_slow_error() -> DeadlineExceeded:
    """Returns the error for a transaction whose timeout has passed before its commit."""
    return DeadlineExceeded(
        "the transaction took longer than its timeout; nothing was applied. Give it a "
        "larger `timeout_s`, or move slow work out of it"
    )


def changed_key_error(key: bytes | None) -> TransactionConflict:
    """Returns the conflict for a key that has changed. `key` is None if it is not known."""
    what = "a key" if key is None else f"key {key!r}"
    return TransactionConflict(f"{what} has changed since it was read; nothing was applied", key)


def changed_range_error(start: bytes) -> TransactionConflict:
    """Returns the conflict for a range that has changed."""
    message = f"the range that starts at {start!r} has changed since it was read"
    return TransactionConflict(f"{message}; nothing was applied", None)


def _conflict_error(part: TxnPart, result: StepResult, prefix: bytes) -> TransactionConflict:
    """Returns the TransactionConflict that explains why a two-phase commit request failed."""
    key: bytes | None = None
    if result.status is StepStatus.HELD:
        key = result.rest.removeprefix(prefix)
        message = f"another transaction holds key {key!r}"
    elif result.status is StepStatus.CHANGED and result.number >= len(part.comparisons):
        check = part.ranges[result.number - len(part.comparisons)]
        return changed_range_error(check.start.removeprefix(prefix))
    elif result.status is StepStatus.CHANGED:
        return changed_key_error(part.comparisons[result.number].key.removeprefix(prefix))
    elif result.status is StepStatus.FULL:
        message = (
            f"the partition of key {part.key.removeprefix(prefix)!r} has too many transactions open"
        )
    else:
        message = "it took too long, and was aborted"
    return TransactionConflict(f"{message}; nothing was applied", key)
