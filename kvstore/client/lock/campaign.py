"""Leader election: candidates compete for one lock. A *term* lasts while one of them holds it."""

from __future__ import annotations

import asyncio
import dis
import os
import weakref
from collections.abc import AsyncGenerator, Callable
from typing import Any, Final, Self

from kvstore.client.dispatch.core import ClientCore
from kvstore.client.lock.lock import Lock
from kvstore.client.lock.renewals import Renewals, log
from kvstore.client.outcomes import FINAL_ERRORS
from kvstore.client.usage import ExpectedUse
from kvstore.codec.change import Fence
from kvstore.errors import ClientClosed, KVStoreError, LockTimeout
from kvstore.operations.warning import user_frame, warn

_RETRY_S_MAX: Final = 1.0
LOOP_BEGINS_S_MAX: Final = 0.5
"""A block that has not asked for a term after this time gets a warning."""
_NOT_ELECTED: Final = (
    "the campaign has not asked for a term, so this program runs without being elected. Do the"
    " leader's work in a loop over the campaign, right after entering its block, or use `lock`"
)
_AWAIT_OPCODES: Final = frozenset(
    "GET_AWAITABLE LOAD_CONST SEND YIELD_VALUE RESUME JUMP_BACKWARD_NO_INTERRUPT END_SEND".split()  # noqa: SIM905
)


class Term:
    """One period as the leader. `AsyncClient.campaign` yields it."""

    fence: Fence
    """The value to pass as `fence` to the leader's writes, as with a Lock."""
    lost: asyncio.Event
    """Set when the term is over. Like `Lock.is_lost`, that is before another leader is elected."""

    def __init__(self, lock: Lock) -> None:
        """Begins a term with `lock`, which must be held. The term releases it."""
        self.fence = lock.fence
        self.lost = _LostEvent(lock)
        self._lock = lock
        self._pid = os.getpid()
        self._is_resigned: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._watcher = asyncio.create_task(self._end_when_lost())

    def __repr__(self) -> str:
        state = "over" if self.lost.is_set() else "running"
        return f"<Term {self.fence.token} of {self._lock.name!r}, {state}>"

    async def _end_when_lost(self) -> None:
        try:
            while not self.lost.is_set():
                await self._lock._wait_for_possible_loss(self._is_resigned)
        finally:
            self.lost.set()
            await self._lock._release()  # even a lost lock, which a late renewal may have kept

    async def _end(self) -> None:
        """Ends the term. The lock is released even if the caller is cancelled."""
        self.lost.set()
        if not self._is_resigned.done():
            self._is_resigned.set_result(None)
        # After a fork, the watcher belongs to the parent's event loop, which does not run here.
        if self._pid == os.getpid():
            await asyncio.wait((self._watcher,))


class _LostEvent(asyncio.Event):
    """An event whose `is_set` is right even if the event loop has not run since a pause."""

    def __init__(self, lock: Lock) -> None:
        super().__init__()
        self._lock = lock
        self._was_lost = False

    def __bool__(self) -> bool:
        return true_with_warning(self._lock.name)

    def is_set(self) -> bool:
        if not self._lock._is_acquired or self._lock.is_lost:
            self._was_lost = True
        return self._was_lost or super().is_set()


def true_with_warning(name: bytes) -> bool:
    """Returns the truth value of `Term.lost`, which must stay True for `stop or Event()`."""
    problem = "`term.lost` is an event, and always true. Use `.is_set()`, or `is not None`"
    warn("campaign", name, problem)
    return True


class Candidate:
    """One candidate's terms, one after another."""

    def __init__(self, core: ClientCore, new_lock: Callable[[], Lock]) -> None:
        self._core = core
        self._new_lock = new_lock
        self._term: Term | None = None
        self.has_withdrawn = False
        """Whether the campaign is closed, so that its loops yield no further term."""
        self._name = self._unchecked_lock().name  # also rejects invalid arguments now
        self._use = ExpectedUse("campaign", self._name, _NOT_ELECTED, may_be_kept=True)

    def _unchecked_lock(self) -> Lock:
        lock = self._new_lock()
        lock._use.expected.mark_used()
        return lock

    def check_entry(self) -> None:
        """Warns before a block that can get no term. Call this in the thread of the block."""
        if self.has_withdrawn:
            warn(
                "campaign", self._name, "this campaign is over, and yields nothing. Make a new one"
            )
        elif _is_result_dropped(self._use.site.line):
            self.check_exit(has_failed=False)

    async def check_use_soon(self) -> None:
        """Warns if the block that has just begun does not ask for a term soon."""
        asyncio.get_running_loop().call_later(LOOP_BEGINS_S_MAX, _check_use, weakref.ref(self))

    def check_exit(self, *, has_failed: bool) -> None:
        """Warns after a block that has not asked for a term, unless an error has ended it."""
        try:
            if not has_failed:
                self._use.check()
        finally:
            self._use.mark_used()

    def withdraw(self) -> None:
        """Closes the campaign, so that its loops yield no further term."""
        self._use.mark_used()
        self.has_withdrawn = True

    async def terms(self) -> AsyncGenerator[Term, None]:
        """Yields each term, and ends it when the caller asks for the next one or stops."""
        try:
            while not self.has_withdrawn:
                term = await self.next_term()
                if not self.has_withdrawn:
                    yield term
        finally:
            await self.resign()

    async def next_term(self) -> Term:
        """Ends the current term, if any, and waits until this candidate is elected."""
        self._use.mark_used()
        await self.resign()
        renewals = self._core.shared(Renewals)
        if renewals.is_closed:
            raise ClientClosed("the client is closed; the campaign is over")
        lock, has_warned = self._unchecked_lock(), False
        while True:
            try:
                await self._core.begin(None)  # a short timeout, to report wrong endpoints soon
                await lock.acquire()
                if not lock.is_lost:  # confirming the lock may have taken all of its TTL
                    break
                await lock._release()
            except FINAL_ERRORS:
                raise
            except KVStoreError as problem:
                if not (has_warned or isinstance(problem, LockTimeout)):
                    log.warning("cannot campaign for %r; retrying: %s", lock.name, problem)
                    has_warned = True
                pause_s = min(lock._ttl_s / 10, _RETRY_S_MAX)
                await asyncio.sleep(self._core.random.uniform(0.5, 1.0) * pause_s)
        self._term = Term(lock)
        renewals.endings[self.resign] = None
        return self._term

    async def resign(self) -> None:
        """Ends the current term, if any."""
        if self._term is not None:
            await self._term._end()
            self._term = None
            self._core.shared(Renewals).endings.pop(self.resign, None)


def _check_use(reference: weakref.ref[Candidate]) -> None:
    if (candidate := reference()) is not None:
        candidate._use.check()


def _is_result_dropped(made_at: tuple[str, int]) -> bool:
    """Returns whether the user's program is entering an object on the line that made it, without
    `as`. Nothing can then refer to the object. Returns False for bytecode that it does not know."""
    frame = user_frame()
    if (frame.f_code.co_filename, frame.f_lineno) != made_at:
        return False
    later = (
        each.opname for each in dis.get_instructions(frame.f_code) if each.offset > frame.f_lasti
    )
    return next((each for each in later if each not in _AWAIT_OPCODES), "") == "POP_TOP"


class Campaign(AsyncGenerator[Term, None]):
    """An async generator of terms, which `async with` closes. Made by `AsyncClient.campaign`."""

    def __init__(self, candidate: Candidate) -> None:
        self._candidate = candidate
        self._terms = candidate.terms()

    def __aiter__(self) -> AsyncGenerator[Term, None]:
        # Only the loop refers to this generator, so leaving the loop ends the term, even if a
        # traceback keeps the campaign alive.
        return self._candidate.terms()

    async def __aenter__(self) -> Self:
        self._candidate.check_entry()
        await self._candidate.check_use_soon()
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_error: object) -> None:
        try:
            self._candidate.check_exit(has_failed=kind is not None)
        finally:
            await self.aclose()

    async def asend(self, value: None) -> Term:
        """As for any async generator."""
        return await self._terms.asend(value)

    async def athrow(self, *error: Any) -> Term:
        """As for any async generator."""
        return await self._terms.athrow(*error)

    async def aclose(self) -> None:
        """Ends the current term and the campaign."""
        self._candidate.withdraw()
        await self._candidate.resign()
        await self._terms.aclose()
