"""Memory quotas that callers share, so that no single caller can exhaust them."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from enum import Enum, auto
from functools import partial
from typing import Any, Final, Protocol, TypeVar

from kvstore.codec.limits import MESSAGE_BYTES_MAX
from kvstore.errors import ResourceExhausted
from kvstore.service.auth.caller_context import CALLER_CONTEXT
from kvstore.service.rpc.handlers import Context, time_left_s

SMALL_BYTES: Final = 16 << 10
"""The response bytes per call that are exempt from quotas. The limit on calls bounds the total."""
_USUAL_BYTES: Final = 64 << 10
"""The expected response size per key, before any response has been seen."""
_VALUES_BYTES: Final = 1 << 20
"""The expected size of a response with values, for a call that cannot be repeated."""


class Shares:
    """A memory budget in which no caller may hold more than remains free for others.

    As in kvstore/replica/admission.py, one greedy caller gets half and two get a third each, with
    an equal share left for the next caller.
    """

    __slots__ = ("_of_callers", "bytes", "bytes_max")

    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self.bytes = 0
        """The bytes held by all callers."""
        # Only callers that hold some bytes have an entry.
        self._of_callers: dict[str, int] = {}

    def has(self, caller: str) -> bool:
        """Returns whether `caller` holds any bytes."""
        return caller in self._of_callers

    def left_for(self, caller: str) -> int:
        """Returns how many more bytes `caller` may reserve; negative if the caller is above its
        share."""
        return self.bytes_max - self.bytes - self._of_callers.get(caller, 0)

    def take(self, caller: str, size: int) -> bool:
        """Reserves `size` bytes for `caller` if its share allows, and returns whether it did. Any
        size fits if nothing is reserved."""
        if self.bytes and size > self.left_for(caller):
            return False
        self.add(caller, size)
        return True

    def add(self, caller: str, size: int) -> None:
        """Charges `caller` for bytes that are already in use, even beyond its share."""
        self._of_callers[caller] = self._of_callers.get(caller, 0) + size
        self.bytes += size

    def leave(self, caller: str, size: int) -> None:
        """Releases `size` bytes of `caller`."""
        self.bytes -= size
        share = self._of_callers.pop(caller, 0) - size
        if share:
            self._of_callers[caller] = share


def caller_of(context: Context) -> str:
    """Returns the owner of the quota that a call uses: its user, or its connection if
    auth is off."""
    caller_context = CALLER_CONTEXT.get()
    user = (
        None
        if caller_context is None or caller_context.rights is None
        else caller_context.caller.user
    )
    return context.peer() if user is None else f"user {user}"


class Sized(Protocol):
    """A protobuf message, of which only the encoded size is needed."""

    def ByteSize(self) -> int:  # noqa: N802 - protobuf's name
        """Returns the size on the wire."""
        ...


R = TypeVar("R", bound=Sized)


class _Need(Enum):
    """How well the size of a response is known."""

    EXACT = auto()
    GUESS = auto()
    GUESS_OF_READ = auto()
    """An estimate for a response that can be dropped and read again."""


@dataclass(slots=True)
class _Place:
    """The response memory that one RPC has reserved, and the caller that it is charged to."""

    caller: str
    size: int = 0


class AnswerRoom:
    """The memory quota for responses that callers have not read yet, across all connections.

    A call releases its reservation when it ends, which is after its response has been sent.
    """

    def __init__(self, bytes_max: int = MESSAGE_BYTES_MAX) -> None:
        self._shares = Shares(bytes_max)
        self._usual = _USUAL_BYTES
        # The queue of waiting calls of each caller that has any.
        self._waiting: dict[str, deque[asyncio.Future[None]]] = {}

    @property
    def bytes(self) -> int:
        """The bytes that are currently reserved."""
        return self._shares.bytes

    @property
    def expects_small(self) -> bool:
        """Whether recent responses with one key were too small to need quota."""
        return self._usual <= SMALL_BYTES

    def note_response(self, size: int, keys: int = 1) -> bool:
        """Updates the expected response size with a response of `size` bytes for `keys` keys.
        Returns whether that response is small enough to need no quota."""
        per_key = size // keys
        self._usual = per_key if per_key > self._usual else (15 * self._usual + per_key) // 16
        return size <= SMALL_BYTES

    def take(self, context: Context, size: int) -> bool:
        """Reserves `size` bytes until the RPC `context` ends, and returns whether the quota allowed
        it. Any size fits if nothing is reserved."""
        return self._take(context, caller_of(context), size)

    def taker(self, context: Context) -> Callable[[int], bool]:
        """Returns `try_reserve` bound to the current caller and RPC, for callbacks that run outside
        the RPC's task."""
        return partial(self._take, context, caller_of(context))

    def _take(self, context: Context, caller: str, size: int) -> bool:
        if not self._shares.take(caller, size):
            return False
        self._place(context, caller).size = size
        return True

    async def repeatable(
        self,
        answer: Callable[[Any, float], Awaitable[R]],
        request: Any,
        context: Context,
        *,
        keys: int = 1,
    ) -> R:
        """Runs the read `answer` once there is memory quota for its response, and returns the
        response.

        The quota is estimated from typical responses to `keys` keys. If the response turns out
        larger and does not fit, it is dropped, and the read is repeated when there is space. Raises
        ResourceExhausted.
        """
        expected = min(self._usual * keys, self._shares.bytes_max // 4)
        place = None
        if expected > SMALL_BYTES:
            place = self._place(context, caller_of(context))
            await self._enter(place, expected, context, _Need.GUESS_OF_READ)
        response = await answer(request, time_left_s(context))
        size = response.ByteSize()
        if self.note_response(size, keys):
            if place is not None:
                self._leave(place)
            return response
        place = place or self._place(context, caller_of(context))
        more = size - place.size
        if more <= 0 or self._shares.take(place.caller, more):
            place.size = size
            self._give_back(place.caller, max(0, -more))
            return response
        del response
        self._leave(place)
        await self._enter(place, size, context, _Need.EXACT)
        return await answer(request, time_left_s(context))

    async def once(
        self, answer: Callable[[Any, float], Awaitable[R]], request: Any, context: Context
    ) -> R:
        """Runs `answer`, which returns values and cannot be repeated, once there is memory quota
        for its response.

        The response is kept even if it exceeds the quota. Raises ResourceExhausted only before
        `answer` has started.
        """
        place = self._place(context, caller_of(context))
        await self._enter(place, _VALUES_BYTES, context, _Need.GUESS)
        response = await answer(request, time_left_s(context))
        more = response.ByteSize() - place.size
        if more > 0:
            self._shares.add(place.caller, more)
            place.size += more
        return response

    def _place(self, context: Context, caller: str) -> _Place:
        """Creates an empty reservation for `caller`, which is released when the RPC ends."""
        place = _Place(caller)
        context.add_done_callback(lambda _context: self._leave(place))
        return place

    async def _enter(self, place: _Place, size: int, context: Context, need: _Need) -> None:
        """Waits until `size` bytes of response quota are free, and reserves them in `place`.

        If `size` is an estimate, the RPC queues behind the same client's other RPCs.
        An exact size comes from a read whose first response was dropped as too large, and that
        retry goes to the front. Raises ResourceExhausted at the RPC's deadline.
        """
        if place.caller not in self._waiting and self._fill(place, size, need):
            return
        try:
            async with asyncio.timeout(time_left_s(context)):
                await self._turn(place.caller, is_next=need is _Need.EXACT)
                while not self._fill(place, size, need):
                    await self._turn(place.caller, is_next=True)
        except TimeoutError:
            raise ResourceExhausted(
                f"no memory for a large response: {self.bytes} bytes of responses wait for their"
                f" callers to read them, and the limit is {self._shares.bytes_max}; retry later"
            ) from None
        finally:
            self._wake(place.caller)  # there may be space for one more

    def _fill(self, place: _Place, size: int, need: _Need) -> bool:
        """Tries to reserve `size` bytes of response quota in `place`, and returns whether it did.

        If `size` is an estimate and the client has nothing reserved, whatever is free suffices,
        since the response may be smaller. A read needs nothing free: its response may be small
        enough to need no quota, and is dropped otherwise.
        """
        is_first_guess = need is not _Need.EXACT and not self._shares.has(place.caller)
        if is_first_guess:
            size = min(size, max(1, self._shares.left_for(place.caller)))
        if is_first_guess and need is _Need.GUESS_OF_READ:
            self._shares.add(place.caller, size)
        elif not self._shares.take(place.caller, size):
            return False
        place.size = size
        return True

    async def _turn(self, caller: str, *, is_next: bool) -> None:
        """Queues behind the other waiting RPCs of `caller`, or before them with `is_next`, and
        returns when quota may have been freed."""
        turn = asyncio.get_running_loop().create_future()
        turns = self._waiting.setdefault(caller, deque())
        if is_next:
            turns.appendleft(turn)
        else:
            turns.append(turn)
        await turn

    def _leave(self, place: _Place) -> None:
        size, place.size = place.size, 0
        self._give_back(place.caller, size)

    def _give_back(self, caller: str, size: int) -> None:
        if size:
            self._shares.leave(caller, size)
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
