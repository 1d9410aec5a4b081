"""Sends writes to one partition whose exact fence belongs to a lock in another partition.

Such a write needs a *permit*: a transaction that is prepared in the lock's partition, has the
write's partition as its primary, and never commits. Its intent makes the lock's next holder wait.
The write itself is an ordinary one, which its partition refuses once the permit has been aborted
(docs/internals/protocols.md, invariants F3 to F5).

A two-phase commit with the lock's partition as its primary would never delay the next holder. But
it would lock the written keys, and apply the writes only after the call has returned. So a put
could not return its revision, and concurrent updates of a key would fail.
"""

import asyncio
from asyncio import Future
from collections.abc import Sequence
from contextlib import suppress
from copy import copy
from functools import partial
from typing import Any, Final, NamedTuple, cast

from kvstore.client.consistency import Receipt
from kvstore.client.dispatch.core import ClientCore
from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.dispatch.many import Send
from kvstore.client.transport.retry import backoff_s
from kvstore.client.txn.commit.lease import TxnLease, ignore_result
from kvstore.client.txn.commit.parts import TxnPart, anchor_of, hold_lock, needs_permit
from kvstore.client.txn.commit.two_phase import TwoPhaseCommit
from kvstore.cluster.ids import PartitionId
from kvstore.codec.change import NO_PERMIT, PERMIT, ChangeResult, ChangeStatus, encode_change_result
from kvstore.codec.command import OperationKind
from kvstore.codec.locks import Fence
from kvstore.codec.steps import Resolve, encode_resolve
from kvstore.codec.transaction import has_lapsed, with_permit
from kvstore.errors import Fenced, KVStoreError, Outcome, TransactionConflict, Unavailable

_RESOLVE_EVERY_S: Final = 0.01
"""Only a successor waits for a resolve, so it may wait for the next permit or the release."""


class _Write(NamedTuple):
    """The arguments of `Dispatcher.write`, and the future that the caller awaits."""

    kind: int
    key: bytes
    argument: bytes
    deadline_s: float
    receipts: list[Receipt] | None
    outcome: Future[Any]

    def fail(self, problem: BaseException) -> None:
        if not self.outcome.done():
            self.outcome.set_exception(problem)


class _Share(NamedTuple):
    """What writes must have in common to share a permit."""

    fence: Fence
    partition: PartitionId
    deadline_s: float
    has_ticket: bool


class _Waiting(dict[_Share, list[_Write]]):
    """A client's writes whose permit is yet to be requested."""


def permit_sender(
    core: ClientCore, fence: Fence | None, *, has_ticket: bool = False
) -> Send | None:
    """Returns a stand-in for `Dispatcher.write` that gets permits for the writes that need one, or
    None if no write with `fence` does. `core` must be connected when the stand-in is called.

    In an overload, a permit waits for a ticket, unless the caller `has_ticket`.
    """
    if fence is None or not fence.is_exact:
        return None
    return partial(_write, core, fence, has_ticket)


def _write(
    core: ClientCore,
    fence: Fence,
    has_ticket: bool,
    kind: int,
    key: bytes,
    argument: bytes,
    deadline_s: float,
    receipts: list[Receipt] | None = None,
) -> Future[Any]:
    dispatcher = cast("Dispatcher", core.dispatcher)
    if not needs_permit(dispatcher, fence, key):
        return dispatcher.write(kind, key, argument, deadline_s, receipts)
    dispatcher.check_open()
    waiting = core.shared(_Waiting)
    share = _Share(fence, dispatcher.partition_of(key), round(deadline_s, 1), has_ticket)
    if share not in waiting:
        waiting[share] = []
        task = dispatcher.loop.create_task(_send_together(core, dispatcher, share))
        core.cleanups.add(task)
        task.add_done_callback(core.cleanups.discard)
    outcome = dispatcher.loop.create_future()
    waiting[share].append(_Write(kind, key, argument, deadline_s, receipts, outcome))
    return outcome


async def _send_together(core: ClientCore, dispatcher: Dispatcher, share: _Share) -> None:
    """Settles the writes that wait for a permit under `share`.

    No write can join once the permit has been requested. It could otherwise take effect although
    the lock was lost before its call. Enforces invariant F3 of docs/internals/protocols.md.
    """
    writes = core.shared(_Waiting)[share]
    partitions = [dispatcher.partition_of(share.fence.lock), share.partition]
    try:
        try:
            await asyncio.sleep(0)  # more writes may join, even if tasks start eagerly
        finally:
            del core.shared(_Waiting)[share]
        began_s, deadline_s = dispatcher.loop.time(), min([each.deadline_s for each in writes])
        if dispatcher.cluster.has_delays and not share.has_ticket:
            await dispatcher.tickets.admit(partitions, deadline_s)
        resolve = await _send_until_permitted(core, dispatcher, share, writes, deadline_s)
        if dispatcher.cluster.has_delays and not share.has_ticket:
            dispatcher.tickets.earn(partitions, deadline_s, deadline_s - began_s)
        if resolve is not None:
            await asyncio.wait((resolve,))  # so that closing the client waits for it
    except KVStoreError as problem:
        for each in writes:
            each.fail(copy(problem))
    finally:
        for each in writes:
            each.outcome.cancel()  # does nothing unless this task was cancelled


async def _send_until_permitted(
    core: ClientCore,
    dispatcher: Dispatcher,
    share: _Share,
    writes: Sequence[_Write],
    deadline_s: float,
) -> Future[Any] | None:
    """Sends `writes`, with a new permit whenever the last one has lapsed or was not granted.

    Returns the response to the step that gives up the last permit, if there is such a step.
    """
    resolve, attempt = None, 0
    while writes := [each for each in writes if not each.outcome.done()]:
        try:
            resolve = await _Permit(core, dispatcher, share, deadline_s).use(writes)
        except TransactionConflict as conflict:
            attempt += 1
            wait_s = backoff_s(attempt, core.random)
            if dispatcher.loop.time() + wait_s >= deadline_s:
                problem = (
                    f"lock {share.fence.lock!r} could not permit a write to partition"
                    f" {share.partition}: {conflict}"
                )
                raise Unavailable(problem) from None
            await asyncio.sleep(wait_s)
    return resolve


class _Permit(TwoPhaseCommit):
    """One permit for writes to the partition of `share`."""

    def __init__(
        self, core: ClientCore, dispatcher: Dispatcher, share: _Share, deadline_s: float
    ) -> None:
        # The lock's partition limits the permits that name the same key as their primary.
        parts = {share.partition: TxnPart(anchor=anchor_of(share.partition, dispatcher.partitions))}
        hold_lock(dispatcher, parts, share.fence)
        super().__init__(core, dispatcher, parts, deadline_s)
        self._unanswered = 1
        """The writes that still need the permit, and one for `use` itself."""
        self._may_resolve = True
        self._resolve: Future[Any] | None = None

    async def use(self, writes: Sequence[_Write]) -> Future[Any] | None:
        """Gets the permit and sends `writes`. Settles all but those for which it has lapsed.

        Returns the response to the permit's resolve, if one is sent. Raises a KVStoreError only if
        no write was sent.
        """
        dispatcher = self._dispatcher
        # The index is taken before the prepare, so any abort has a higher one (invariant T3).
        start_index = dispatcher.cluster.applied_index(self._primary)
        self._lease = TxnLease(dispatcher, self._parts[self._primary].key, self._id, start_index)
        try:
            await self._prepare(self._others)
        except Fenced as fenced:
            self._may_resolve = False  # there is no intent
            self._refuse(writes, fenced.token)
        else:
            self._send_writes(writes, PERMIT.pack(self._id, start_index))
        finally:
            self._count_down()
        await self.intents_released
        return self._resolve

    def _refuse(self, writes: Sequence[_Write], later_token: int) -> None:
        """Settles `writes` as the lock's own partition would after the lock was lost."""
        refusal = encode_change_result(ChangeResult(ChangeStatus.FENCED, later_token))
        for write in writes:
            if write.kind == OperationKind.CHANGE and not write.outcome.done():
                write.outcome.set_result((0, refusal))
        # A transaction may take a branch without writes. If not, its partition refuses it.
        self._send_writes(writes, NO_PERMIT)

    def _send_writes(self, writes: Sequence[_Write], permit: bytes) -> None:
        dispatcher = self._dispatcher
        for write in writes:
            if write.outcome.done():
                continue
            kind, key, argument, deadline_s, receipts, outcome = write
            try:
                dispatcher.check_open()
                argument = with_permit(kind, argument, permit)
                sent = dispatcher.write(kind, key, argument, deadline_s, receipts)
            except KVStoreError as problem:
                write.fail(problem)
                continue
            self._unanswered += 1
            dispatcher.wait_in_doubt_as(sent, outcome)
            cast("TxnLease", self._lease).follow(sent, self._primary)
            sent.add_done_callback(partial(self._on_response, write))

    def _on_response(self, write: _Write, sent: Future[Any]) -> None:
        """Enforces invariant F5 of docs/internals/protocols.md."""
        if (problem := sent.exception()) is not None:
            if not isinstance(problem, KVStoreError) or problem.outcome is Outcome.UNKNOWN:
                self._may_resolve = False  # the write may yet arrive, so the nodes must abort first
            write.fail(problem)
        elif not (write.outcome.done() or has_lapsed(write.kind, sent.result()[1])):
            write.outcome.set_result(sent.result())
        self._count_down()

    def _count_down(self) -> None:
        """Discards the intent once no write can use the permit any more.

        That happens before the last caller wakes, so the resolve precedes the lock's release.
        """
        self._unanswered -= 1
        if self._unanswered:
            return
        self._stop_renewing()
        if self._may_resolve:
            (home,), step = self._others, encode_resolve(Resolve(self._id, 0, 0))
            with suppress(KVStoreError):  # the nodes take over
                self._resolve = self._send_cleanup(
                    OperationKind.RESOLVE, home, step, _RESOLVE_EVERY_S
                )
                self._resolve.add_done_callback(ignore_result)
                self._piggybacked.allow(home, to_node=False)
        if not self.intents_released.done():
            self.intents_released.set_result(None)
