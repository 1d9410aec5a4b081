"""Two-phase commit of a transaction that spans partitions (docs/transactions.md).

All partitions but one prepare: each stores an *intent*, the transaction's locks and pending writes.
The last one, the primary partition, then decides with one log entry, and the caller can continue.
The other partitions resolve their intents right afterwards.

If the client dies in between, the nodes finish or abort the transaction.
"""

from __future__ import annotations

import asyncio
import contextlib
from asyncio import Future, gather
from collections.abc import Awaitable, Coroutine, Mapping, Sequence
from random import Random
from typing import Any, Final

from kvstore.client.consistency import Receipt
from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.transport.retry import closed
from kvstore.client.txn.parts import Part, Parts, primary_of
from kvstore.cluster import levels
from kvstore.cluster.ids import PartitionId
from kvstore.codec.byteslist import CodecError
from kvstore.codec.change import ChangeStatus, decode_answer
from kvstore.codec.command import OperationKind
from kvstore.codec.steps import (
    ID_BYTES,
    INTENT_MS_MAX,
    Commit,
    Prepare,
    Resolve,
    StepAnswer,
    StepStatus,
    decode_step_answer,
    encode_commit,
    encode_forget,
    encode_prepare,
    encode_resolve,
)
from kvstore.errors import KVStoreError, OutcomeUnknown, TransactionConflict, Unavailable
from kvstore.operations.operation import refusal, unreadable

TIMEOUT_MS_MAX = INTENT_MS_MAX
"""Other parties may abort a transaction that is undecided this long after its first step."""
_FORGET_EVERY_S: Final = 0.25
"""How often primary partitions are told to forget finished transactions, in one batch."""
_MANY: Final = 8
"""With more open transactions than this, resolves are batched every _PARTS_EVERY_S. That saves
calls and log entries, but keeps the keys locked for longer.
"""
_PARTS_EVERY_S: Final = 0.01
_END_S: Final = 5.0
"""The timeout for resolving intents after the decision. After that, the nodes take over."""


class TwoPhase:
    """One attempt at a two-phase commit: prepare, decide in the primary partition, then resolve."""

    def __init__(
        self,
        dispatcher: Dispatcher,
        random: Random,
        parts: Parts,
        deadline_s: float,
        endings: set[asyncio.Task[None]],
        cut: int = 0,
    ) -> None:
        """`parts` must have passed `check_limits`.

        `cleanups` collects the tasks that continue after the decision. Errors omit the first
        `prefix_bytes` bytes of keys.
        """
        self._dispatcher = dispatcher
        self._parts = parts
        self._deadline_s = deadline_s
        self._endings = endings
        self._cut = cut
        self._id = random.randbytes(ID_BYTES)
        self._primary = primary_of(parts)
        self._others = sorted(parts.keys() - {self._primary})
        self._asked: list[PartitionId] = []
        """The partitions that may have prepared."""
        self._receipts: list[Receipt] | None = None
        """The receipts of all steps, in order. None if the caller wants none."""
        self.last_revisions: dict[PartitionId, int] = dict.fromkeys(self._others, 0)
        """The revision of the last write in each prepared partition. It is 0 until this client has
        resolved that partition, and stays 0 if a node resolved it first.
        """
        self.is_free: Future[None] = dispatcher.loop.create_future()
        """Completes when all intents are resolved, or left for the nodes to resolve."""

    async def commit(
        self, *, in_order: bool = False, receipts: list[Receipt] | None = None
    ) -> dict[PartitionId, StepAnswer]:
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
            answers = await self._commit(in_order)
            await self.resolved()
            return answers
        finally:
            receipts += {each.partition: each for each in self._receipts}.values()

    async def resolved(self) -> None:
        """Waits until the prepared partitions have released their locks, or until the deadline."""
        left_s = self._deadline_s - self._dispatcher.loop.time()
        await asyncio.wait((self.is_free,), timeout=max(0.0, left_s))

    async def _commit(self, in_order: bool) -> dict[PartitionId, StepAnswer]:
        ticket = self._dispatcher.routing.floors[self._primary]
        answers: dict[PartitionId, StepAnswer] = {}
        try:
            if in_order:
                for partition in self._others:
                    answers |= await self._prepare([partition])
            else:
                answers = await self._prepare(self._others)
        except BaseException:
            if self._dispatcher.closed:
                self.is_free.set_result(None)  # the nodes abort the transaction
            else:
                self._begin(self._do_parts({}, 0, 0))
            raise
        decided: Future[StepAnswer] = self._dispatcher.loop.create_future()
        self._begin(self._decide(ticket, answers, decided))
        # Cancelling the caller must not stop the transaction, which may have committed.
        return answers | {self._primary: await asyncio.shield(decided)}

    async def _prepare(self, partitions: Sequence[PartitionId]) -> dict[PartitionId, StepAnswer]:
        """Prepares the transaction in `partitions` concurrently, and returns their results."""
        left_ms = (self._deadline_s - self._dispatcher.loop.time()) * 1000
        timeout_ms = max(1, min(TIMEOUT_MS_MAX, int(left_ms)))
        primary = self._parts[self._primary].key
        self._asked += partitions
        asked = [
            self._send(
                OperationKind.PREPARE,
                partition,
                encode_prepare(
                    Prepare(self._id, timeout_ms, primary, self._parts[partition].transaction)
                ),
            )
            for partition in partitions
        ]
        found = await gather(*asked, return_exceptions=True)
        answers: dict[PartitionId, StepAnswer] = {}
        for partition, answer in zip(partitions, found, strict=True):
            try:
                if isinstance(answer, BaseException):
                    raise answer
                answers[partition] = self._checked(partition, answer)
            except OutcomeUnknown:
                # A prepare applies nothing, and the primary will never be asked to commit.
                raise not_applied(
                    self._dispatcher, f"partition {partition} did not prepare in time"
                ) from None
        return answers

    async def _decide(
        self,
        ticket: int,
        answers: Mapping[PartitionId, StepAnswer],
        decided: Future[StepAnswer],
    ) -> None:
        """Sends the commit to the primary partition, and reports the outcome to `decided`.

        Then tells the other partitions to apply or discard their prepared writes (intents).
        """
        step = Commit(
            self._id,
            ticket,
            sum(answer.writes for answer in answers.values()),
            [answers[partition].number for partition in self._others],
            [self._parts[partition].key for partition in self._others],
            self._parts[self._primary].transaction,
        )
        try:
            commits = self._send(OperationKind.COMMIT, self._primary, encode_commit(step))
            decision = self._checked(self._primary, await commits)
        except Exception as problem:
            if not decided.done():
                decided.set_exception(problem)
                decided.exception()  # mark as retrieved: the caller may be gone
            if isinstance(problem, OutcomeUnknown):
                self.is_free.set_result(None)  # the nodes resolve the intents
            else:
                await self._do_parts({}, 0, 0)
            return
        if not decided.done():
            decided.set_result(decision)
        await self._do_parts(answers, decision.writes, decision.number)

    def _send(self, kind: OperationKind, partition: PartitionId, step: bytes) -> Future[Any]:
        self._dispatcher._check_open()
        key = self._parts[partition].key
        return self._dispatcher.write(kind, key, step, self._deadline_s, self._receipts)

    def _send_late(
        self, kind: OperationKind, partition: PartitionId, step: bytes, beat_s: float
    ) -> Future[Any]:
        """Sends a cleanup request to `partition`, after the transaction has been decided.

        The request has its own deadline. Such requests are batched, and sent every `interval_s`.
        """
        self._dispatcher._check_open()
        deadline_s = self._dispatcher.loop.time() + _END_S
        key = self._parts[partition].key
        receipts = self._receipts if kind is OperationKind.RESOLVE else None
        return self._dispatcher.write_late(kind, key, step, deadline_s, beat_s, receipts)

    def _checked(self, partition: PartitionId, answered: tuple[int, bytes]) -> StepAnswer:
        """Decodes the result of a prepare or commit in `partition`, or raises its error."""
        part = self._parts[partition]
        try:
            answer = decode_step_answer(answered[1])
            if answer.status is StepStatus.DONE:
                return answer
            if answer.status is StepStatus.FAILED:
                change = decode_answer(answer.rest)
                key = part.key_at(answer.number)[self._cut :]
                if change.status is ChangeStatus.HELD:
                    raise TransactionConflict(f"key {key!r} is in use; nothing was applied", key)
                raise refusal(f"key {key!r}", change)
        except (CodecError, IndexError) as problem:
            raise unreadable(part.key[self._cut :], CodecError(str(problem))) from problem
        raise _conflict(part, answer, self._cut)

    def _begin(self, ending: Coroutine[Any, Any, None]) -> None:
        """Runs `cleanup` as a task that the client waits for when it is closed."""
        task = self._dispatcher.loop.create_task(ending)
        self._endings.add(task)
        task.add_done_callback(self._endings.discard)

    async def _do_parts(
        self, answers: Mapping[PartitionId, StepAnswer], writes: int, index: int
    ) -> None:
        """Finishes a decided transaction in the partitions that have prepared it.

        They apply their prepared writes, or discard them if `results` is empty. Then the primary
        partition, which holds the decision, is told to forget the transaction.
        """
        with contextlib.suppress(KVStoreError):  # on failure, the nodes take over
            ends: list[Awaitable[Any]] = []
            beat_s = _PARTS_EVERY_S if len(self._endings) > _MANY else 0.0
            try:
                for partition in self._asked:
                    number = answers[partition].number if answers else 0
                    step = encode_resolve(Resolve(self._id, number, writes))
                    ends.append(self._send_late(OperationKind.RESOLVE, partition, step, beat_s))
                for partition, (revision, _) in zip(self._asked, await gather(*ends), strict=True):
                    self.last_revisions[partition] = revision
            finally:
                self.is_free.set_result(None)
            if index and ends:
                forget = encode_forget(self._id, index)
                sent = self._send_late(OperationKind.FORGET, self._primary, forget, _FORGET_EVERY_S)
                sent.add_done_callback(_ignore)


def require_level(dispatcher: Dispatcher) -> None:
    """Raises Unavailable while any node's release lacks cross-partition transactions."""
    if dispatcher.routing.map.level < levels.ELASTIC:
        raise Unavailable(
            "some nodes run an earlier release, which has only single-partition transactions: "
            "upgrade them first"
        )


def not_applied(dispatcher: Dispatcher, problem: str) -> KVStoreError:
    """Returns the error for an unanswered commit step that cannot have written anything."""
    return closed() if dispatcher.closed else Unavailable(f"{problem}; nothing was applied")


def _ignore(done: Future[Any]) -> None:
    """Retrieves a future's exception, so that asyncio does not log it."""
    if not done.cancelled():
        done.exception()


def _conflict(part: Part, answer: StepAnswer, cut: int) -> TransactionConflict:
    """Returns the TransactionConflict that explains why a two-phase commit request failed."""
    key: bytes | None = None
    if answer.status is StepStatus.HELD:
        key = answer.rest[cut:]
        words = f"another transaction holds key {key!r}"
    elif answer.status is StepStatus.CHANGED and answer.number >= len(part.comparisons):
        start = part.ranges[answer.number - len(part.comparisons)].start[cut:]
        words = f"the range that starts at {start!r} has changed since it was read"
    elif answer.status is StepStatus.CHANGED:
        key = part.comparisons[answer.number].key[cut:]
        words = f"key {key!r} has changed since it was read"
    elif answer.status is StepStatus.FULL:
        words = f"the partition of key {part.key[cut:]!r} has too many transactions open"
    else:
        words = "it took too long, and was aborted"
    return TransactionConflict(f"{words}; nothing was applied", key)
