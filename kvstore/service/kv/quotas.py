"""Memory that callers share: nobody fills it alone."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, Protocol, TypeVar

from kvstore.codec.limits import MESSAGE_BYTES_MAX
from kvstore.errors import ResourceExhausted
from kvstore.service.auth.caller_context import CALLER_CONTEXT
from kvstore.service.rpc.handlers import Context, time_left_s

_USUAL_BYTES: Final = 64 << 10
"""The expected size of an answer per key, before any answer was seen."""
_VALUES_BYTES: Final = 1 << 20
"""The expected size of an answer with values that cannot be asked for twice."""


class Shares:
    """So much memory. A caller may have no more of it than is left for others, as in
    kvstore/replica/admission.py: one that is greedy gets half, two get a third each, and whoever
    comes next finds as much."""

    __slots__ = ("_of_callers", "bytes", "bytes_max")

    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self.bytes = 0
        """The bytes of all callers."""
        # While they have anything.
        self._of_callers: dict[str, int] = {}

    def has(self, caller: str) -> bool:
        """Whether `caller` has any of it."""
        return caller in self._of_callers

    def left_for(self, caller: str) -> int:
        """The bytes that `caller` may still take; below 0 if others came meanwhile."""
        return self.bytes_max - self.bytes - self._of_callers.get(caller, 0)

    def take(self, caller: str, size: int) -> bool:
        """Counts `size` bytes more for `caller`; False: there is no room for them. What is there
        alone always fits."""
        if self.bytes and size > self.left_for(caller):
            return False
        self.add(caller, size)
        return True

    def add(self, caller: str, size: int) -> None:
        """Counts what is there already, whether there is room for it or not."""
        self._of_callers[caller] = self._of_callers.get(caller, 0) + size
        self.bytes += size

    def leave(self, caller: str, size: int) -> None:
        """Counts out what was counted in."""
        self.bytes -= size
        share = self._of_callers.pop(caller, 0) - size
        if share:
            self._of_callers[caller] = share


def caller_of(context: Context) -> str:
    """Whose share a call uses: its user's, or its connection's if the node requires no users."""
    caller_context = CALLER_CONTEXT.get()
    user = (
        None
        if caller_context is None or caller_context.rights is None
        else caller_context.caller.user
    )
    return context.peer() if user is None else f"user {user}"


class Sized(Protocol):
    """A message of protobuf."""

    def ByteSize(self) -> int:  # noqa: N802 - protobuf's name
        """The size on the wire."""
        ...


R = TypeVar("R", bound=Sized)


@dataclass(slots=True)
class _Place:
    """One call's part of the room."""

    caller: str
    size: int = 0


class AnswerRoom:
    """The room for answers that callers have not taken yet, of all connections together.

    What a call has there it gives back when it is over, which is when its answer has left.
    """

    def __init__(self, bytes_max: int = MESSAGE_BYTES_MAX) -> None:
        self._shares = Shares(bytes_max)
        self._usual = _USUAL_BYTES
        # By caller, while there are any.
        self._waiting: dict[str, deque[asyncio.Future[None]]] = {}

    @property
    def bytes(self) -> int:
        """The bytes of all answers that are counted now."""
        return self._shares.bytes

    def take(self, context: Context, size: int) -> bool:
        """Counts `size` bytes until the call is over; False: there is no room for them. What is
        there alone always fits."""
        return self._take(context, caller_of(context), size)

    def taker(self, context: Context) -> Callable[[int], bool]:
        """`take` for callbacks, which run outside the call's task and so do not know its user."""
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
        """The answer to a read of so many keys, which begins when there is room for as much as is
        usual. One that is larger, and finds no room, is let go of and asked for again when there is
        some. Raises ResourceExhausted."""
        place = self._place(context, caller_of(context))
        expected = min(self._usual * keys, self._shares.bytes_max // 4)
        await self._enter(place, expected, context, is_guess=True)
        response = await answer(request, time_left_s(context))
        size = response.ByteSize()
        self._usual = max(size // keys, (15 * self._usual + size // keys) // 16)
        more = size - place.size
        if more <= 0 or self._shares.take(place.caller, more):
            place.size = size
            self._give_back(place.caller, max(0, -more))
            return response
        del response
        self._leave(place)
        await self._enter(place, size, context)
        return await answer(request, time_left_s(context))

    async def once(
        self, answer: Callable[[Any, float], Awaitable[R]], request: Any, context: Context
    ) -> R:
        """An answer with values that cannot be asked for again: begins when there is room. Raises
        ResourceExhausted, and then nothing was done."""
        place = self._place(context, caller_of(context))
        await self._enter(place, _VALUES_BYTES, context, is_guess=True)
        response = await answer(request, time_left_s(context))
        more = response.ByteSize() - place.size
        if more > 0:
            self._shares.add(place.caller, more)
            place.size += more
        return response

    def _place(self, context: Context, caller: str) -> _Place:
        place = _Place(caller)
        context.add_done_callback(lambda _context: self._leave(place))
        return place

    async def _enter(
        self, place: _Place, size: int, context: Context, *, is_guess: bool = False
    ) -> None:
        """Returns when there is room for `size` bytes, and they are counted. Who only guesses waits
        behind all others of its caller; who knows has waited before."""
        if place.caller not in self._waiting and self._fill(place, size, is_guess=is_guess):
            return
        try:
            async with asyncio.timeout(time_left_s(context)):
                await self._turn(place.caller, is_next=not is_guess)
                while not self._fill(place, size, is_guess=is_guess):
                    await self._turn(place.caller, is_next=True)
        except TimeoutError:
            raise ResourceExhausted(
                f"answers of {self.bytes} bytes wait for their callers to read them; the limit is"
                f" {self._shares.bytes_max}, and no caller may have more than is left for others"
            ) from None
        finally:
            self._wake(place.caller)  # there may be room for one more

    def _fill(self, place: _Place, size: int, *, is_guess: bool) -> bool:
        """Whether there was room. A caller that has nothing there begins with any, for a guess: the
        answer may be smaller."""
        if is_guess and not self._shares.has(place.caller):
            size = min(size, max(1, self._shares.left_for(place.caller)))
        if not self._shares.take(place.caller, size):
            return False
        place.size = size
        return True

    async def _turn(self, caller: str, *, is_next: bool) -> None:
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
        """Lets the next of a caller's answers try."""
        turns = self._waiting.get(caller)
        while turns:
            turn = turns.popleft()
            if not turn.done():
                turn.set_result(None)
                break
        if not turns:
            self._waiting.pop(caller, None)
