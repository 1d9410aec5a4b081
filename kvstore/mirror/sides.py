"""Helpers for the calls to either cluster of a mirror."""

from __future__ import annotations

import re
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable, Iterator
from contextlib import aclosing, contextmanager
from typing import Any, Final, Literal, Protocol, TypeVar, cast, get_args

from kvstore import AsyncClient, InvalidArgument, KVStoreError, Receipt
from kvstore.client.outcomes import gather_outcomes

T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)
Left = TypeVar("Left", bound=tuple[Any, ...])
Right = TypeVar("Right", bound=tuple[Any, ...])
Side = Literal["source", "target"]
Warn = Callable[[str], None]
"""Receives a message for the operator."""

STATE_KEY_SUFFIX: Final = b".kvstore-mirror"
"""Appended to the prefix, this is the key of a mirror's state in the target."""
_RESERVED: Final = re.compile(re.escape(STATE_KEY_SUFFIX) + rb"(/\d+)?\Z")
"""Matches state keys, and the numbered keys of stored increments and of fencing."""


class Stream(Protocol[T_co]):
    """An async iterator that has to be closed, such as a scan."""

    def __aiter__(self) -> AsyncIterator[T_co]: ...

    def aclose(self) -> Awaitable[None]:
        """Ends the iteration."""


def is_state_key(key: bytes) -> bool:
    """Returns whether `key` is reserved for the state of any mirror, and so is not mirrored."""
    return _RESERVED.search(key) is not None


@contextmanager
def label_errors(side: Side) -> Iterator[None]:
    """Prefixes the message of any client error raised in the block with "source" or "target"."""
    try:
        yield
    except KVStoreError as problem:
        if str(problem).partition(": ")[0] not in get_args(Side):
            problem.args = (f"{side}: {problem}",)
        raise


async def labelled(side: Side, stream: Stream[T]) -> AsyncGenerator[T, None]:
    """Yields the items of `stream`, labels its errors with `side`, and closes it."""
    with label_errors(side):
        async with aclosing(stream):
            async for item in stream:
                yield item


async def merge_by_key(
    lefts: AsyncGenerator[Left, None], rights: AsyncGenerator[Right, None]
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


async def gather_all(calls: Iterable[Awaitable[T]]) -> list[T]:
    """Runs `calls` concurrently. If any fails, raises its error after all have ended."""
    results = await gather_outcomes(calls)
    for each in results:
        if isinstance(each, BaseException):
            raise each
    return cast("list[T]", results)


async def current_revisions(client: AsyncClient, prefix: bytes) -> dict[int, int]:
    """Returns the current revision of each partition that may have keys with `prefix`.

    This reads a nearly empty range, so it waits for no transaction and delays no writer.
    """
    receipts: list[Receipt] = []
    await client.count(prefix=prefix + STATE_KEY_SUFFIX, receipts=receipts)
    return {each.partition: each.revision for each in receipts}


async def require_distinct(source: AsyncClient, target: AsyncClient) -> tuple[str, str]:
    """Checks that `source` and `target` are different clusters, and returns their ids.

    Raises InvalidArgument if they are the same cluster.
    """
    with label_errors("source"):
        source_id = (await source.cluster_map()).cluster_id
    with label_errors("target"):
        target_id = (await target.cluster_map()).cluster_id
    if source_id == target_id:
        raise InvalidArgument(
            f"source and target are the same cluster, {source_id}: name another one with --to"
        )
    return source_id, target_id
