"""The pace of large transactions: a deadline that grows with their size, a window for their
requests, and work in slices."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager
from typing import Final

SLICE_KEYS: Final = 1024
"""The number of keys after which a transaction lets the event loop run other tasks."""
ALLOWANCE_S_MAX: Final = 90.0
_S_PER_KEY: Final = 0.001
_S_PER_BYTE: Final = 0.5 / (1 << 20)
_SMALL_BYTES: Final = 4 << 20
_WINDOW_KEYS: Final = 2 * SLICE_KEYS
_BYTES_PER_KEY: Final = 1024
_REQUEST_KEYS_MIN: Final = 16


def allowance_s(keys: int, size: int) -> float:
    """Returns the extra time for a transaction with `keys` reads and writes, and `size` bytes."""
    if keys <= SLICE_KEYS and size <= _SMALL_BYTES:
        return 0.0
    return min(ALLOWANCE_S_MAX, keys * _S_PER_KEY + size * _S_PER_BYTE)


class TxnDeadline:
    """The deadline of a transaction, shared by all its attempts.

    A timeout that the caller has chosen is fixed. The client's default timeout grows with the
    transaction, and then also limits each request, so that a dead cluster is noticed as early.
    """

    __slots__ = ("_allowance_s", "_default_s", "end_s", "requested_s")

    def __init__(self, timeout_s: float | None, default_s: float) -> None:
        self._default_s = default_s if timeout_s is None else None
        self._allowance_s = 0.0
        self.end_s = 0.0
        """When the transaction must end, on the event loop's clock. Set by each attempt."""
        self.requested_s = 0.0
        """When the transaction sent its latest request."""

    @property
    def is_fixed(self) -> bool:
        """Whether the caller has chosen the timeout."""
        return self._default_s is None

    def allow_for(self, keys: int, size: int) -> None:
        """Makes time for a transaction with `keys` reads and writes, and `size` bytes."""
        more_s = allowance_s(keys, size) - self._allowance_s
        if self._default_s is not None and more_s > 0:
            self._allowance_s += more_s
            self.end_s += more_s

    def of_request(self, loop: asyncio.AbstractEventLoop) -> float:
        """Returns the deadline of a request that the transaction sends now."""
        self.requested_s = loop.time()
        if self._default_s is None or not self._allowance_s:
            return self.end_s
        return min(self.end_s, loop.time() + self._default_s)

    def of_piece(self, loop: asyncio.AbstractEventLoop, size: int) -> float:
        """Returns the deadline of a step of `size` bytes that a large commit sends now.

        The default timeout applies to each step, and once more for each MiB, but not to the whole
        commit: a commit whose steps are answered goes on, however slow the link is.
        """
        if self._default_s is None:
            return self.end_s
        return loop.time() + self._default_s * (1 + size / (1 << 20))


class RequestWindow:
    """Limits the requests of one transaction that are in flight, to 2,048 keys or 2 MiB.

    More would delay other callers. Fewer would cost a distant client many round trips.
    """

    def __init__(self) -> None:
        self._keys = 0
        self._turn = asyncio.Lock()
        self._has_shrunk = asyncio.Event()

    @asynccontextmanager
    async def room_for(self, keys: int, size: int) -> AsyncIterator[None]:
        """Waits, in order of arrival, until a request with `keys` and `size` bytes may be sent.

        Two requests are always allowed, however large they are.
        """
        keys = min(max(keys, size // _BYTES_PER_KEY, _REQUEST_KEYS_MIN), _WINDOW_KEYS // 2)
        async with self._turn:
            while self._keys + keys > _WINDOW_KEYS:
                self._has_shrunk.clear()
                await self._has_shrunk.wait()
            self._keys += keys
        try:
            yield
        finally:
            self._keys -= keys
            self._has_shrunk.set()


def slices_of[T](items: Sequence[T], size: int) -> Iterator[Sequence[T]]:
    """Yields `items` in slices of `size`."""
    for first in range(0, len(items), size):
        yield items[first : first + size]


async def in_turns[T](items: Iterable[T], handle: Callable[[T], object]) -> None:
    """Calls `handle` for each item, and lets other tasks run after each SLICE_KEYS of them."""
    for count, item in enumerate(items, 1):
        handle(item)
        if not count % SLICE_KEYS:
            await asyncio.sleep(0)
