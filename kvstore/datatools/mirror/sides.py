"""Helpers for the calls to either cluster of a mirror."""

from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import aclosing, contextmanager, suppress
from datetime import UTC, datetime
from itertools import count
from typing import Final, Literal

from kvstore import AsyncClient, InvalidArgument, KVStoreError, PermissionDenied, Receipt
from kvstore.codec.routing import partition_for
from kvstore.datatools.bulk.pairs import Stream
from kvstore.datatools.bulk.rows import STATE_KEY_SUFFIX

Side = Literal["source", "target"]
Warn = Callable[[str], None]
"""Receives a message for the operator."""
_UNLABELLED: Final = "unlabelled_message"
"""The attribute in which a labelled error keeps its own message. The error keeps its type."""


@contextmanager
def label_errors(side: Side) -> Iterator[None]:
    """Prefixes the message of any client error raised in the block with "source" or "target"."""
    try:
        yield
    except KVStoreError as problem:
        add_label(side, problem)
        raise


def add_label(side: Side, problem: KVStoreError) -> KVStoreError:
    """Prefixes the message of `problem` with `side`, unless it has a label, and returns it."""
    if not hasattr(problem, _UNLABELLED):
        setattr(problem, _UNLABELLED, str(problem))
        problem.args = (f"{side}: {problem}",)
    return problem


def keep_label(problem: Exception, reworded: KVStoreError) -> KVStoreError:
    """Returns `reworded`, whose message begins with that of `problem`, and so has its label."""
    if hasattr(problem, _UNLABELLED):
        setattr(reworded, _UNLABELLED, getattr(problem, _UNLABELLED))
    return reworded


def without_label(problem: KVStoreError) -> str:
    """Returns the message that `problem` had before it got a label."""
    return getattr(problem, _UNLABELLED, str(problem))


async def labelled[T](side: Side, stream: Stream[T]) -> AsyncGenerator[T]:
    """Yields the items of `stream`, labels its errors with `side`, and closes it."""
    with label_errors(side):
        async with aclosing(stream):
            async for item in stream:
                yield item


async def current_revisions(client: AsyncClient, prefix: bytes) -> dict[int, int]:
    """Returns the current revision of each partition that may have keys with `prefix`.

    This reads a nearly empty range, so it waits for no transaction and delays no writer.
    """
    receipts: list[Receipt] = []
    await client.count(prefix=prefix + STATE_KEY_SUFFIX, receipts=receipts)
    return {each.partition: each.revision for each in receipts}


async def absent_keys(client: AsyncClient, prefix: bytes) -> list[bytes]:
    """Returns a reserved key that never exists, in each partition that may have keys with `prefix`.

    Only writes carry a fencing token, so deleting these keys shows a token to all partitions.
    """
    left = set(await current_revisions(client, prefix))
    partitions, keys = len((await client.cluster_map()).partitions), []
    candidates = (b"%b%b/%d" % (prefix, STATE_KEY_SUFFIX, number) for number in count())
    while left:
        if (partition := partition_for(key := next(candidates), partitions)) in left:
            left.remove(partition)
            keys.append(key)
    return keys


async def require_room_after(client: AsyncClient, prefix: bytes, name_bytes: int) -> None:
    """Raises InvalidArgument unless keys and fences can have `name_bytes` after `prefix`."""
    limit = (await client.cluster_map()).settings.key_bytes_max - name_bytes
    if len(prefix) > limit:
        raise InvalidArgument(
            f"the prefix has {len(prefix)} bytes, and this command's own keys allow only {limit}:"
            " give a shorter --prefix"
        )


async def states_around(client: AsyncClient, prefix: bytes) -> dict[bytes, bytes]:
    """Returns the values of the readable state keys of `prefix` and of all shorter prefixes."""
    keys = (prefix[:length] + STATE_KEY_SUFFIX for length in range(len(prefix) + 1))
    with suppress(PermissionDenied):
        rights = await client._own_rights()
        return await client.get_many(key for key in keys if rights.may_read(key))
    return {}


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


def utc_time(unix_ms: int) -> str:
    """Returns a time in ISO 8601, rounded down to seconds."""
    return f"{datetime.fromtimestamp(unix_ms // 1000, UTC):%Y-%m-%dT%H:%M:%SZ}"
