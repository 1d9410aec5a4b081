"""The diff of the data tools: pairs the keys of an original and a copy, and compares their records.

The original is a backup or a mirror's source, and the copy is a running cluster. Undo has rules of
its own, because it asks who has written a key, and not whether two records are equal.
"""

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable
from contextlib import aclosing
from dataclasses import dataclass, field
from enum import StrEnum, unique
from typing import Any, Final, NamedTuple, Protocol

from kvstore import Record

_EXAMPLES_MAX: Final = 5


class Stream[T](Protocol):
    """An async iterator that has to be closed, such as a scan."""

    def __aiter__(self) -> AsyncIterator[T]: ...

    def __anext__(self) -> Awaitable[T]: ...

    def aclose(self) -> Awaitable[None]:
        """Ends the iteration."""


async def merge_by_key[Left: tuple[Any, ...], Right: tuple[Any, ...]](
    lefts: Stream[Left], rights: Stream[Right]
) -> AsyncGenerator[tuple[bytes, Left | None, Right | None]]:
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


@unique
class Effect(StrEnum):
    """What must happen to a key of the copy, so that it equals the original."""

    ADD = "add"
    OVERWRITE = "overwrite"
    DELETE = "delete"
    KEEP = "keep"


@dataclass(slots=True)
class Tally:
    """The number of keys with each effect, and the first few of them."""

    counts: dict[Effect, int] = field(default_factory=lambda: dict.fromkeys(Effect, 0))
    examples: dict[Effect, list[bytes]] = field(default_factory=lambda: {e: [] for e in Effect})

    def add(self, key: bytes, effect: Effect) -> None:
        """Counts one key."""
        self.counts[effect] += 1
        if self.counts[effect] <= _EXAMPLES_MAX:
            self.examples[effect].append(key)


class KeyPair(NamedTuple):
    """A key with its records on both sides. At most one of them is None."""

    key: bytes
    saved: Record | None
    """The original record. In a backup, its `expiry_ms` is the TTL that remained."""
    current: Record | None
    """The record in the cluster that has the copy."""

    @property
    def effect(self) -> Effect:
        """What makes the copy equal to the original, apart from the length of a TTL."""
        if self.saved is None:
            return Effect.DELETE
        if self.current is None:
            return Effect.ADD
        return Effect.OVERWRITE if difference(self.saved, self.current) else Effect.KEEP


async def diff(
    originals: Stream[tuple[bytes, Record]], copies: Stream[tuple[bytes, Record]]
) -> AsyncGenerator[KeyPair]:
    """Yields each key of two sorted streams with its records, and closes the streams."""
    async with aclosing(merge_by_key(originals, copies)) as rows:
        async for key, original, copy in rows:
            yield KeyPair(key, original and original[1], copy and copy[1])
