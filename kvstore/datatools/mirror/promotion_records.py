"""Tells where the keys with a prefix now live: by the records of promotions and switchovers.

A promotion leaves a fence that is named after the prefix and the source, and whose token holds the
time. Unlike a key, a fence shows in no scan, and outlasts the delete of all keys. Each shorter
prefix that the user may write gets another fence, which says that some of its keys were promoted.

If each of two clusters has a record of its promotion from the other, the later record tells a
failback from a copy in the wrong direction. Further fences keep what the mirror knew of the users,
so that a failback neither revives a removed user nor brings along the standby's own.
"""

import asyncio
import hashlib
import math
import time
from collections.abc import Awaitable, Iterable
from contextlib import suppress
from itertools import batched
from typing import Final

from kvstore import AsyncClient, Fence, Fenced, PermissionDenied, ReadOnly
from kvstore.client.admin.following.user_changes import FollowedUsers
from kvstore.client.admin.read_only import ReadOnlyPrefix, survey_read_only
from kvstore.client.outcomes import gather_all
from kvstore.cluster.errors import SWITCHOVER
from kvstore.codec.limits import KEY_BYTES_MAX
from kvstore.datatools.bulk.rows import STATE_KEY_SUFFIX
from kvstore.datatools.mirror.ownership import DECIDING, Role, overlapping
from kvstore.datatools.mirror.sides import Warn, absent_keys
from kvstore.datatools.mirror.state import decode_state

MOVE_CHECK_S: Final = 5.0
ANY_SOURCE: Final = "any"
"""Stands for the id of the source, in the record of a prefix's latest promotion."""
_CALLS_AT_ONCE: Final = 256
_NO_PROMOTION: Final = 1 << 62
"""A token above all revisions. A promotion's token exceeds it by the Unix time in milliseconds."""
_ABSENT: Final = STATE_KEY_SUFFIX + b"/0"
"""The end of a key that never exists."""


def _fence(prefix: bytes, source_id: str, time_ms: int = 0) -> Fence:
    name = b".kvstore-promoted/" + source_id.encode()
    if len(prefix) + len(name) > KEY_BYTES_MAX:
        name = b".kvstore-p/" + hashlib.sha256(name).hexdigest()[:16].encode()
    return Fence(prefix + name, _NO_PROMOTION + time_ms)


def _part_fence(prefix: bytes, source_id: str, time_ms: int = 0) -> Fence:
    return _fence(prefix, f"{source_id}/part", time_ms)


def _user_fence(source_id: str, kind: str, digest: bytes, time_ms: int = 0) -> Fence:
    return _fence(b"", f"{source_id}/{kind}/{digest.hex()}", time_ms)


async def _in_batches[T](calls: Iterable[Awaitable[T]]) -> list[T]:
    """Runs `calls` a few at a time: a long prefix or many users need thousands."""
    results: list[T] = []
    for some in batched(calls, _CALLS_AT_ONCE, strict=False):
        results += await gather_all(some)
    return results


async def record_promotion(client: AsyncClient, prefix: bytes, source_id: str) -> None:
    """Records in all partitions that `prefix` no longer follows the cluster `source_id`."""

    async def show(key: bytes, fence: Fence) -> None:
        with suppress(Fenced, ReadOnly):  # there is a later record, or the prefix has a new owner
            await client.delete(key, fence=fence)

    now_ms, keys = time.time_ns() // 1_000_000, await absent_keys(client, prefix)
    await _in_batches(show(key, _fence(prefix, source_id, now_ms)) for key in keys)
    rights = await client._own_rights()
    parts = (_part_fence(prefix[:length], source_id, now_ms) for length in range(len(prefix)))
    await _in_batches(show(keys[0], each) for each in parts if rights.writes.has(each.lock))
    await show(keys[0], _fence(prefix, ANY_SOURCE, now_ms))


async def record_users(client: AsyncClient, source_id: str, users: FollowedUsers) -> None:
    """Records `users` in a promoted cluster. Call it after `record_promotion`."""
    promoted_ms = await promotion_ms(client, b"", source_id) or 0
    kinds = {"shared": users.shared, "own": users.only_in_target}
    with suppress(Fenced, ReadOnly):  # as in record_promotion
        await _in_batches(
            client.delete(_ABSENT, fence=_user_fence(source_id, kind, digest, promoted_ms))
            for kind, digests in kinds.items()
            for digest in digests
        )


async def recall_users(client: AsyncClient, source_id: str, digests: list[bytes]) -> FollowedUsers:
    """Returns what the last promotion from `source_id` has recorded of `digests`, for the mirror in
    the opposite direction. Changes no key."""

    async def recorded(kind: str) -> tuple[bytes, ...]:
        fences = [_user_fence(source_id, kind, digest) for digest in digests]
        times_ms = await _in_batches(_recorded_ms(client, _ABSENT, each) for each in fences)
        return tuple(d for d, at in zip(digests, times_ms, strict=True) if at == promoted_ms)

    if not (digests and (promoted_ms := await promotion_ms(client, b"", source_id))):
        return FollowedUsers()
    return FollowedUsers(shared=await recorded("shared"), only_in_source=await recorded("own"))


async def _recorded_ms(client: AsyncClient, key: bytes, fence: Fence) -> int | None:
    """Returns the time in a record, 0 if there is no record, and None if the write is refused."""
    try:
        await client.delete(key, fence=fence)
    except Fenced as record:
        return record.token - _NO_PROMOTION
    except PermissionDenied, ReadOnly:
        return None
    return 0


async def has_promoted_part(client: AsyncClient, prefix: bytes, source_id: str) -> bool:
    """Returns whether a longer prefix than `prefix` was promoted from `source_id`."""
    for key in filter((await client._own_rights()).may_write, await absent_keys(client, prefix)):
        try:
            with suppress(PermissionDenied, ReadOnly):
                await client.delete(key, fence=_part_fence(prefix, source_id))
        except Fenced:
            return True
    return False


async def promotion_ms(client: AsyncClient, prefix: bytes, source_id: str) -> int | None:
    """Returns the Unix time at which the keys with `prefix` were last promoted from `source_id`.

    Returns 0 if they never were, and None if the user may not write them. Changes no key.
    """

    async def ask(length: int) -> int | None:
        key, fence = prefix + _ABSENT, _fence(prefix[:length], source_id)
        if not (rights.may_write(key) and rights.writes.has(fence.lock)):
            return None
        return await _recorded_ms(client, key, fence)

    rights = await client._own_rights()
    times_ms = await _in_batches(map(ask, range(len(prefix) + 1)))
    return max((each for each in times_ms if each is not None), default=None)


async def has_other_keys(client: AsyncClient, prefix: bytes, within: bytes = b"") -> bool:
    """Returns whether the user can see a key that begins with `within`, but not with `prefix`."""
    if not (await client._own_rights()).may_read_all(within):
        return False
    with suppress(PermissionDenied):
        for reverse in (False, True):
            ends = [key async for key in client.scan_keys(prefix=within, limit=1, reverse=reverse)]
            if not all(key.startswith(prefix) for key in ends):
                return True
    return False


class MoveWatch:
    """Tells a mirror or a continuous backup that a switchover has moved its keys elsewhere."""

    def __init__(self, client: AsyncClient, prefix: bytes, warn: Warn) -> None:
        self.has_moved = False
        """Whether the cluster had no live key with the prefix at the latest `check`."""
        self._client, self._prefix, self._warn = client, prefix, warn
        self._moved: list[bytes] = []
        self._checked_s = -math.inf

    async def check(self, every_s: float = MOVE_CHECK_S) -> None:
        """Updates `has_moved` every `every_s`, and warns once of each prefix that has moved."""
        now_s = asyncio.get_running_loop().time()
        if now_s - self._checked_s < every_s:
            return
        found = await survey_read_only(self._client, only=lambda p: p == DECIDING)
        entries = {each.prefix: each for each in overlapping(found.entries, self._prefix)}
        moved = [each for each in entries.values() if await self._is_left_behind(each)]
        is_whole = [
            self._prefix.startswith(each.prefix)
            or not await has_other_keys(self._client, each.prefix, self._prefix)
            for each in moved
        ]
        for each in moved:
            if each.prefix not in self._moved:
                keys = f"the keys with prefix {each.prefix!r}" if each.prefix else "any key"
                self._warn(
                    f"this job no longer protects {keys}, so repoint it. Its source says:"
                    f" {each.reason}"
                )
        self._moved, self.has_moved = [each.prefix for each in moved], any(is_whole)
        self._checked_s = now_s

    async def _is_left_behind(self, entry: ReadOnlyPrefix) -> bool:
        """Returns whether a switchover has left `entry`, and no mirror brings the writes back."""
        if not Role.STANDBY.is_in(entry):
            return Role.DECISION.is_in(entry)
        with suppress(PermissionDenied):
            if (await self._client._own_rights()).may_read(entry.owner):
                state = decode_state(await self._client.get(entry.owner) or b"")
                return state is not None and state.is_former_source
        return SWITCHOVER in entry.reason
