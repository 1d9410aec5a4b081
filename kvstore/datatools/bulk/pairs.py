"""Pairs the keys of an original and a copy, and compares their records."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable
from contextlib import aclosing
from typing import Any, Protocol, TypeVar

from kvstore import Record

T_co = TypeVar("T_co", covariant=True)
Left = TypeVar("Left", bound=tuple[Any, ...])
Right = TypeVar("Right", bound=tuple[Any, ...])


class Stream(Protocol[T_co]):
    """An async iterator that has to be closed, such as a scan."""

    def __aiter__(self) -> AsyncIterator[T_co]: ...

    def __anext__(self) -> Awaitable[T_co]: ...

    def aclose(self) -> Awaitable[None]:
        """Ends the iteration."""


async def merge_by_key(
    lefts: Stream[Left], rights: Stream[Right]
) -> AsyncGenerator[tuple[bytes, Left | None, Right | None], None]:
    """Yields each key of two streams with its row in either, and closes the streams.

    A row begins with its key, and each stream is sorted by key.
    """
    async with aclosing(lefts), aclosing(rights):
        left, right = await anext(lefts, None), await anext(rights, None)
        while keys := [row[0] for row in (left, right) if row is not None]:
            key, in_left, in_right = min(keys), None, None
            if left is not None and left[0] == key:
                in_left, left = left, await anext(lefts, None)
            if right is not None and right[0] == key:
                in_right, right = right, await anext(rights, None)
            yield key, in_left, in_right


def difference(original: Record | None, copy: Record | None) -> str:
    """Describes how the two records of a key differ. Returns "" if they are equal.

    The lengths of TTLs do not count, because each cluster has its own clocks.
    """
    if original is None:
        return "" if copy is None else "only in the target"
    if copy is None:
        return "only in the source"
    if original.value != copy.value:
        return "the values differ"
    return "" if bool(original.expiry_ms) == bool(copy.expiry_ms) else "only one has a TTL"
