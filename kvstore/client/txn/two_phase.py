"""Commits a transaction over several partitions (docs/transactions.md).

All partitions but one prepare: they hold the keys. Then the last one, the *home*, decides, with one
log entry. That ends the transaction for its caller. The others do their parts right after it.

If this program dies in between, the nodes end what it has left open.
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
from kvstore.client.txn.parts import Part, Parts, home_of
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
"""If a transaction is not decided so long after its first step, others may abort it."""
_FORGET_EVERY_S: Final = 0.25
"""Homes forget what is done so often: many transactions with one log entry."""
_MANY: Final = 8
"""With so many transactions open, their parts are done together, every _PARTS_EVERY_S. That saves
calls and log entries, and holds the keys for longer."""
_PARTS_EVERY_S: Final = 0.01
_END_S: Final = 5.0
"""The time that the parts have to be done after the decision. Then the nodes see to it."""


class TwoPhase:
    """One try; see the module."""

    def __init__(
        self,
        dispatcher: Dispatcher,
        random: Random,
        parts: Parts,
        deadline_s: float,
        endings: set[asyncio.Task[None]],
        cut: int = 0,
    ) -> None:
        """`parts` have passed `check_limits`. `endings` takes what goes on after the decision.
        Errors name keys without the first `cut` bytes."""
        self._dispatcher = dispatcher
        self._parts = parts
        self._deadline_s = deadline_s
        self._endings = endings
        self._cut = cut
        self._id = random.randbytes(ID_BYTES)
        self._home = home_of(parts)
        self._others = sorted(parts.keys() - {self._home})
        self._asked: list[PartitionId] = []
        """Those that may have prepared."""
        self._receipts: list[Receipt] | None = None
        """Of all steps, in order; None: the caller wants none."""
        self.last_revisions: dict[PartitionId, int] = dict.fromkeys(self._others, 0)
        """Of the last write in each prepared partition. It stays 0 until this client has resolved
        the part, and also if a node has done that first."""
        self.is_free: Future[None] = dispatcher.loop.create_future()
        """Done when no partition holds keys for it any more, or the nodes see to that."""

    async def commit(
        self, *, in_order: bool = False, receipts: list[Receipt] | None = None
    ) -> dict[PartitionId, StepAnswer]:
        """Commits it, and returns the answers of all partitions.

        `in_order`: one partition after the other prepares, so that of several transactions that
        want the same keys one gets them all. Raises TransactionConflict if others were faster, the
        errors of refused operations, and OutcomeUnknown.

        A partition's writes get their revisions when it resolves its part. So a caller that wants
        `receipts` also waits for that, and gets the receipt of the last step in each partition.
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
        """Waits until the prepared partitions have done their parts, or until the deadline."""
        left_s = self._deadline_s - self._dispatcher.loop.time()
        await asyncio.wait((self.is_free,), timeout=max(0.0, left_s))

    async def _commit(self, in_order: bool) -> dict[PartitionId, StepAnswer]:
        ticket = self._dispatcher.routing.floors[self._home]
        answers: dict[PartitionId, StepAnswer] = {}
        try:
            if in_order:
                for partition in self._others:
                    answers |= await self._prepare([partition])
            else:
                answers = await self._prepare(self._others)
        except BaseException:
            if self._dispatcher.closed:
                self.is_free.set_result(None)  # the nodes abort it
            else:
                self._begin(self._do_parts({}, 0, 0))
            raise
        decided: Future[StepAnswer] = self._dispatcher.loop.create_future()
        self._begin(self._decide(ticket, answers, decided))
        # Whoever stops waiting does not stop the transaction: it may have committed.
        return answers | {self._home: await asyncio.shield(decided)}

    async def _prepare(self, partitions: Sequence[PartitionId]) -> dict[PartitionId, StepAnswer]:
        left_ms = (self._deadline_s - self._dispatcher.loop.time()) * 1000
        timeout_ms = max(1, min(TIMEOUT_MS_MAX, int(left_ms)))
        home = self._parts[self._home].key
        self._asked += partitions
        asked = [
            self._send(
                OperationKind.PREPARE,
                partition,
                encode_prepare(
                    Prepare(self._id, timeout_ms, home, self._parts[partition].transaction)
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
                # A prepare applies nothing, and the home is never asked to commit.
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
        """Has the home decide, and tells `decided`. Then lets the others do their parts, or let go
        of the keys."""
        step = Commit(
            self._id,
            ticket,
            sum(answer.writes for answer in answers.values()),
            [answers[partition].number for partition in self._others],
            [self._parts[partition].key for partition in self._others],
            self._parts[self._home].transaction,
        )
        try:
            commits = self._send(OperationKind.COMMIT, self._home, encode_commit(step))
            decision = self._checked(self._home, await commits)
        except Exception as problem:
            if not decided.done():
                decided.set_exception(problem)
                decided.exception()  # it may be that nobody asks
            if isinstance(problem, OutcomeUnknown):
                self.is_free.set_result(None)  # the nodes find out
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
        """The same after the decision."""
        self._dispatcher._check_open()
        deadline_s = self._dispatcher.loop.time() + _END_S
        key = self._parts[partition].key
        receipts = self._receipts if kind is OperationKind.RESOLVE else None
        return self._dispatcher.write_late(kind, key, step, deadline_s, beat_s, receipts)

    def _checked(self, partition: PartitionId, answered: tuple[int, bytes]) -> StepAnswer:
        """The answer of a step that was done; raises what became of any other."""
        part = self._parts[partition]
        try:
            answer = decode_step_answer(answered[1])
            if answer.status is StepStatus.DONE:
                return answer
            if answer.status is StepStatus.FAILED:
                change = decode_answer(answer.rest)
                key = part.keys[answer.number][self._cut :]
                if change.status is ChangeStatus.HELD:
                    raise TransactionConflict(f"key {key!r} is in use; nothing was applied", key)
                raise refusal(f"key {key!r}", change)
        except (CodecError, IndexError) as problem:
            raise unreadable(part.key[self._cut :], CodecError(str(problem))) from problem
        raise _conflict(part, answer, self._cut)

    def _begin(self, ending: Coroutine[Any, Any, None]) -> None:
        """Does something that the caller does not wait for."""
        task = self._dispatcher.loop.create_task(ending)
        self._endings.add(task)
        task.add_done_callback(self._endings.discard)

    async def _do_parts(
        self, answers: Mapping[PartitionId, StepAnswer], writes: int, index: int
    ) -> None:
        """Has the others do their parts, and then the home forget the transaction. Without
        `answers`, they let go of the keys."""
        with contextlib.suppress(KVStoreError):  # then the nodes see to it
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
                sent = self._send_late(OperationKind.FORGET, self._home, forget, _FORGET_EVERY_S)
                sent.add_done_callback(_ignore)


def require_level(dispatcher: Dispatcher) -> None:
    """Raises Unavailable while some nodes cannot take part in such a transaction."""
    if dispatcher.routing.map.level < levels.ELASTIC:
        raise Unavailable(
            "some nodes run an earlier release, which knows transactions in one partition only: "
            "upgrade them first"
        )


def not_applied(dispatcher: Dispatcher, problem: str) -> KVStoreError:
    """The error for a step that got no answer, but cannot have applied any write."""
    return closed() if dispatcher.closed else Unavailable(f"{problem}; nothing was applied")


def _ignore(done: Future[Any]) -> None:
    """Nobody needs to know what came of it."""
    if not done.cancelled():
        done.exception()


def _conflict(part: Part, answer: StepAnswer, cut: int) -> TransactionConflict:
    """Why a step was not done."""
    key: bytes | None = None
    if answer.status is StepStatus.HELD:
        key = answer.rest[cut:]
        words = f"another transaction holds key {key!r}"
    elif answer.status is StepStatus.CHANGED:
        key = part.comparisons[answer.number].key[cut:]
        words = f"key {key!r} has changed since it was read"
    elif answer.status is StepStatus.FULL:
        words = f"the partition of key {part.key[cut:]!r} has too many transactions open"
    else:
        words = "it took too long, and was aborted"
    return TransactionConflict(f"{words}; nothing was applied", key)
