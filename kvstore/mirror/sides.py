"""Helpers for the calls to either cluster of a mirror."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Iterable, Iterator
from contextlib import contextmanager
from typing import Final, Literal, TypeVar, cast

from kvstore import AsyncClient, InvalidArgument, KVStoreError, Receipt

T = TypeVar("T")

STATE_KEY_SUFFIX: Final = b".kvstore-mirror"
"""Appended to the prefix, this is the key of a mirror's state in the target."""
_RESERVED: Final = re.compile(re.escape(STATE_KEY_SUFFIX) + rb"(/\d+)?\Z")
"""Matches state keys, and the numbered keys that a mirror deletes to fence out an earlier one."""


def is_state_key(key: bytes) -> bool:
    """Returns whether `key` is reserved for the state of any mirror, and so is not mirrored."""
    return _RESERVED.search(key) is not None


@contextmanager
def label_errors(side: Literal["source", "target"]) -> Iterator[None]:
    """Prefixes the message of any client error raised in the block with "source" or "target"."""
    try:
        yield
    except KVStoreError as problem:
        problem.args = (f"{side}: {problem}",)
        raise


async def gather_all(calls: Iterable[Awaitable[T]]) -> list[T]:
    """Runs `calls` concurrently. If any fails, raises its error after all have ended."""
    results = await asyncio.gather(*calls, return_exceptions=True)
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


async def require_distinct(source: AsyncClient, target: AsyncClient) -> str:
    """Checks that `source` and `target` are different clusters, and returns the source's id.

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
    return source_id
