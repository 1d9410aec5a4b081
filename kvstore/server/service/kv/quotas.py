"""Memory quotas that callers share, so that no single caller can exhaust them."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from enum import Enum, auto
from functools import partial
from typing import Any, Final, Protocol

from kvstore.codec.limits import MESSAGE_BYTES_MAX
from kvstore.errors import ResourceExhausted
from kvstore.server.service.auth.caller_context import CALLER_CONTEXT
from kvstore.server.service.rpc.handlers import Context, time_left_s

SMALL_BYTES: Final = 16 << 10
"""The response bytes per call that are exempt from quotas. The limit on calls bounds the total."""
_INITIAL_ESTIMATE_BYTES: Final = 64 << 10
"""The expected response size per key, before any response has been seen."""
_UNREPEATABLE_ESTIMATE_BYTES: Final = 1 << 20
"""The expected size of a response with values, for a call that cannot be repeated."""


class FairShareBudget:
    """A shared memory budget, in which no caller may hold more than it leaves free.

    A single greedy caller gets half of the budget, and two greedy callers get a third each.
    An equal share thus remains free for the next caller. kvstore/server/replica/admission.py uses
    the same rule.
    """

    __slots__ = ("_by_caller", "bytes", "bytes_max")

    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self.bytes = 0
        """The bytes held by all callers."""
        # Only callers that hold some bytes have an entry.
        self._by_caller: dict[str, int] = {}

    def has_reservation(self, caller: str) -> bool:
        """Returns whether `caller` holds any bytes."""
        return caller in self._by_caller

    def left_for(self, caller: str) -> int:
        """Returns how many more bytes `caller` may reserve; negative if the caller is above its
        share."""
        return self.bytes_max - self.bytes - self._by_caller.get(caller, 0)

    def try_reserve(self, caller: str, size: int) -> bool:
        """Reserves `size` bytes for `caller` if its share allows, and returns whether it did. Any
        size fits if nothing is reserved."""
        if self.bytes and size > self.left_for(caller):
            return False
        self.charge(caller, size)
        return True

    def charge(self, caller: str, size: int) -> None:
        """Charges `caller` for bytes that are already in use, even beyond its share."""
        self._by_caller[caller] = self._by_caller.get(caller, 0) + size
        self.bytes += size

    def release(self, caller: str, size: int) -> None:
        """Releases `size` bytes of `caller`."""
        self.bytes -= size
        share = self._by_caller.pop(caller, 0) - size
        if share:
            self._by_caller[caller] = share


def quota_owner(context: Context) -> str:
    """Returns the owner of the quota that a call uses: its user, or its connection if
    auth is off."""
    caller_context = CALLER_CONTEXT.get()
    user = (
        None
        if caller_context is None or caller_context.rights is None
        else caller_context.caller.user
    )
    return context.peer() if user is None else f"user {user}"


class SizedMessage(Protocol):
    """A protobuf message, of which only the encoded size is needed."""

    def ByteSize(self) -> int:  # noqa: N802 - protobuf's name
        """Returns the size on the wire."""
        ...


class _SizeCertainty(Enum):
    """How well the size of a response is known."""

    EXACT = auto()
    ESTIMATE = auto()
    REPEATABLE_ESTIMATE = auto()
    """An estimate for a response that can be dropped and read again."""


@dataclass(slots=True)
class _QuotaReservation:
    """The response memory that one RPC has reserved, and the caller that it is charged to."""

    caller: str
    size: int = 0


class ResponseQuota:
    """The memory quota for responses that callers have not read yet, across all connections.

    A call releases its reservation when it ends, which is after its response has been sent.
    """

    def __init__(self, bytes_max: int = MESSAGE_BYTES_MAX) -> None:
        self._budget = FairShareBudget(bytes_max)
        self._expected_bytes_per_key = _INITIAL_ESTIMATE_BYTES
        # The queue of waiting calls of each caller that has any.
        self._waiting: dict[str, deque[asyncio.Future[None]]] = {}

    @property
    def bytes(self) -> int:
        """The bytes that are currently reserved."""
        return self._budget.bytes

    @property
    def expects_small(self) -> bool:
        """Whether single-key responses have recently been small enough to skip the quota."""
        return self._expected_bytes_per_key <= SMALL_BYTES

    def record_response(self, size: int, keys: int = 1) -> bool:
        """Updates the expected response size per key, after a response of `size` bytes for `keys`
        keys.

        Returns whether that response is small enough to need no quota.
        """
        per_key = size // keys
        self._expected_bytes_per_key = (
            per_key
            if per_key > self._expected_bytes_per_key
            else (15 * self._expected_bytes_per_key + per_key) // 16
        )
        return size <= SMALL_BYTES

    def try_reserve(self, context: Context, size: int) -> bool:
        """Reserves `size` bytes until the RPC `context` ends, and returns whether the quota allowed
        it. Any size fits if nothing is reserved."""
        return self._try_reserve(context, quota_owner(context), size)

    def reserver_for(self, context: Context) -> Callable[[int], bool]:
        """Returns `try_reserve` bound to the current caller and RPC, for callbacks that run outside
        the RPC's task."""
        return partial(self._try_reserve, context, quota_owner(context))

    def _try_reserve(self, context: Context, caller: str, size: int) -> bool:
        if not self._budget.try_reserve(caller, size):
            return False
        self._new_reservation(context, caller).size = size
        return True

    async def run_repeatable[R: SizedMessage](
        self,
        serve: Callable[[Any, float], Awaitable[R]],
        request: Any,
        context: Context,
        *,
        keys: int = 1,
    ) -> R:
        """Runs the read `serve` once memory for its response is reserved; returns the response.

        The reservation is estimated from the typical size of a response for `keys` keys. If the
        response turns out larger and exceeds the quota, it is dropped, and the read is repeated
        when there is enough memory. Raises ResourceExhausted.
        """
        expected = min(self._expected_bytes_per_key * keys, self._budget.bytes_max // 4)
        reservation = None
        if expected > SMALL_BYTES:
            reservation = self._new_reservation(context, quota_owner(context))
            await self._wait_and_reserve(
                reservation, expected, context, _SizeCertainty.REPEATABLE_ESTIMATE
            )
        response = await serve(request, time_left_s(context))
        size = response.ByteSize()
        if self.record_response(size, keys):
            if reservation is not None:
                self._release(reservation)
            return response
        reservation = reservation or self._new_reservation(context, quota_owner(context))
        more = size - reservation.size
        if more <= 0 or self._budget.try_reserve(reservation.caller, more):
            reservation.size = size
            self._release_bytes(reservation.caller, max(0, -more))
            return response
        del response
        self._release(reservation)
        await self._wait_and_reserve(reservation, size, context, _SizeCertainty.EXACT)
        return await serve(request, time_left_s(context))

    async def run_once[R: SizedMessage](
        self, serve: Callable[[Any, float], Awaitable[R]], request: Any, context: Context
    ) -> R:
        """Waits for response memory quota, then runs `serve` once and returns its response.

        Use this for calls that return stored values and are not safe to repeat. Their response
        is therefore kept even if it exceeds the quota. ResourceExhausted is raised only before
        `serve` has started.
        """
        reservation = self._new_reservation(context, quota_owner(context))
        await self._wait_and_reserve(
            reservation, _UNREPEATABLE_ESTIMATE_BYTES, context, _SizeCertainty.ESTIMATE
        )
        response = await serve(request, time_left_s(context))
        more = response.ByteSize() - reservation.size
        if more > 0:
            self._budget.charge(reservation.caller, more)
            reservation.size += more
        return response

    def _new_reservation(self, context: Context, caller: str) -> _QuotaReservation:
        """Creates an empty reservation for `caller`, which is released when the RPC ends."""
        reservation = _QuotaReservation(caller)
        context.add_done_callback(lambda _context: self._release(reservation))
        return reservation

    async def _wait_and_reserve(
        self, reservation: _QuotaReservation, size: int, context: Context, certainty: _SizeCertainty
    ) -> None:
        """Waits until `size` bytes of response quota are free, and adds them to `reservation`.

        If `size` is an estimate, the RPC queues behind the same client's other RPCs. If `size`
        is exact, the RPC goes to the front of that queue, because it is a retry: the read has
        already run once, and its response was dropped as too large. Raises ResourceExhausted at
        the RPC's deadline.
        """
        if reservation.caller not in self._waiting and self._try_fill(reservation, size, certainty):
            return
        try:
            async with asyncio.timeout(time_left_s(context)):
                await self._wait_in_queue(
                    reservation.caller, is_next=certainty is _SizeCertainty.EXACT
                )
                while not self._try_fill(reservation, size, certainty):
                    await self._wait_in_queue(reservation.caller, is_next=True)
        except TimeoutError:
            raise ResourceExhausted(
                f"no memory for a large response: {self.bytes} bytes of responses wait for their"
                f" callers to read them, and the limit is {self._budget.bytes_max}; retry later"
            ) from None
        finally:
            self._wake(reservation.caller)  # there may be space for one more

    def _try_fill(
        self, reservation: _QuotaReservation, size: int, certainty: _SizeCertainty
    ) -> bool:
        """Tries to reserve `size` bytes of response quota, and returns whether it succeeded.

        The bytes are recorded in `reservation`. If `size` is only an estimate and the client
        has no other reservation, any amount of free quota suffices, because the response may be
        smaller. If the request is also a read, it succeeds even when no quota is free. Its
        response may be small enough to need no quota, and can be dropped if it is not.
        """
        is_first_estimate = (
            certainty is not _SizeCertainty.EXACT
            and not self._budget.has_reservation(reservation.caller)
        )
        if is_first_estimate:
            size = min(size, max(1, self._budget.left_for(reservation.caller)))
        if is_first_estimate and certainty is _SizeCertainty.REPEATABLE_ESTIMATE:
            self._budget.charge(reservation.caller, size)
        elif not self._budget.try_reserve(reservation.caller, size):
            return False
        reservation.size = size
        return True

    async def _wait_in_queue(self, caller: str, *, is_next: bool) -> None:
        """Waits in the queue of `caller`'s RPCs, and returns when quota may have been freed.

        The RPC joins the end of the queue, or the front if `is_next` is true.
        """
        turn = asyncio.get_running_loop().create_future()
        turns = self._waiting.setdefault(caller, deque())
        if is_next:
            turns.appendleft(turn)
        else:
            turns.append(turn)
        await turn

    def _release(self, reservation: _QuotaReservation) -> None:
        size, reservation.size = reservation.size, 0
        self._release_bytes(reservation.caller, size)

    def _release_bytes(self, caller: str, size: int) -> None:
        if size:
            self._budget.release(caller, size)
            for each in list(self._waiting):
                self._wake(each)

    def _wake(self, caller: str) -> None:
        """Wakes the next RPC of the client `caller` that waits for quota."""
        turns = self._waiting.get(caller)
        while turns:
            turn = turns.popleft()
            if not turn.done():
                turn.set_result(None)
                break
        if not turns:
            self._waiting.pop(caller, None)
