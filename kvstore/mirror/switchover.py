"""Moves the keys with one prefix to another cluster without losing a write.

1. A mirror brings the target close to the source.
2. The source becomes read-only, and a last mark makes both equal.
3. The source gets the state of a standby of the target. This write decides the switchover: after a
   failure before it, the source becomes writable again, and after it, a second run finishes.
4. The target is promoted, and the source's refusals name the target.

So a switchover in the other direction copies only what has changed since.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import Mapping
from contextlib import closing, suppress
from dataclasses import dataclass
from typing import Final

from kvstore import (
    AsyncClient,
    InvalidArgument,
    KVStoreError,
    PermissionDenied,
    ReadOnly,
    Record,
    Unavailable,
)
from kvstore.client.admin.access import UserManager
from kvstore.client.admin.positions import Position
from kvstore.client.admin.read_only import lift_read_only, read_only_prefixes, set_read_only
from kvstore.cluster.levels import READ_ONLY_PREFIXES
from kvstore.codec.text import prefix_option
from kvstore.mirror.mirror import Mirror
from kvstore.mirror.overlaps import require_no_other_owner, require_no_wider_mirror
from kvstore.mirror.promotion import load_state, promote
from kvstore.mirror.sides import Warn, current_revisions, label_errors, require_distinct
from kvstore.mirror.state import MirrorState
from kvstore.mirror.target import MirrorTarget

CLOSE_S: Final = 1.0
"""The source becomes read-only once an increment takes less than this, or no less than the last."""
READ_ONLY_S_MAX: Final = 20.0
"""If the last mark takes longer, the switchover is cancelled."""


@dataclass(frozen=True, slots=True)
class SwitchoverResult:
    """What a switchover has done."""

    read_only_s: float | None
    """How long neither cluster took writes. None if an earlier run had decided the switchover."""
    users: int = 0
    """How many users were added to the target."""
    roles: int = 0


class _Overtaken(InvalidArgument):
    """Another command has taken charge of the source before this run could decide."""


class Switchover:
    """One run of a switchover. `mirror` shows the progress of the copy."""

    def __init__(self, source: AsyncClient, target: AsyncClient, prefix: bytes, warn: Warn) -> None:
        self.mirror: Final = Mirror(source, target, prefix, warn)
        self._source, self._target, self._prefix, self._warn = source, target, prefix, warn
        self._owner = self.mirror.target.key
        self._name = f"switchover {secrets.token_hex(4)}"
        """Begins the reason of the read-only state, and so tells this run's from another's."""
        self._now_s = asyncio.get_running_loop().time

    async def run(
        self, *, overwrite: bool = False, refuse_older_tokens: bool = True
    ) -> SwitchoverResult:
        """Switches over, or finishes a switchover that was interrupted. Raises as Mirror does."""
        source_id, target_id = await require_distinct(self._source, self._target)
        with label_errors("source"):
            is_decided = await self._check_source(target_id)
        if is_decided:
            await self._finish(source_id, refuse_older_tokens=refuse_older_tokens)
            return SwitchoverResult(None)
        with closing(self.mirror):
            await self.mirror.start(overwrite=overwrite, is_switching=True)
            try:
                await self._come_close()
                users, roles = await self._copy_users()
                began_s = self._now_s()
                await self._apply_last_mark()
            except BaseException:
                self._warn("there was no switchover; if a mirror was running, start it again")
                raise
        try:
            await self._make_source_a_standby()
            ended_s = await self._finish(source_id, refuse_older_tokens=refuse_older_tokens)
        except _Overtaken:
            raise
        except BaseException:
            self._warn("the source stays read-only: repeat the command to finish the switchover")
            raise
        return SwitchoverResult(ended_s - began_s, users, roles)

    async def _check_source(self, target_id: str) -> bool:
        """Returns whether an earlier run has decided the switchover to this target."""
        if (await self._source.cluster_map()).level < READ_ONLY_PREFIXES:
            raise InvalidArgument("finish the upgrade of all its nodes to 0.4.0")
        if (state := await load_state(self._source, self._prefix)) is not None:
            if state.source == target_id and state.is_former_source and not state.is_promoting:
                return True
            raise InvalidArgument(
                f"it is a standby of cluster {state.source}: switch over from that cluster, or run"
                " `kvstore promote` here first"
            )
        await require_no_other_owner(self._source, self._prefix)
        await require_no_wider_mirror(self._source, self._prefix)
        await self._require_write_permission()
        return False

    async def _require_write_permission(self) -> None:
        """Refuses a user who may only read, such as a mirror's, before a running mirror stops."""
        try:
            with suppress(ReadOnly):
                await self._source.delete(self._owner + b"/0")  # never exists
        except PermissionDenied:
            raise PermissionDenied(
                "this user may not write the keys, and so may not make them read-only"
            ) from None

    async def _come_close(self) -> None:
        previous_s = float("inf")
        await self.mirror.catch_up()
        while True:
            began_s = self._now_s()
            await self.mirror.catch_up()
            taken_s = self._now_s() - began_s
            if not CLOSE_S < taken_s < previous_s:
                return
            previous_s = taken_s

    async def _copy_users(self) -> tuple[int, int]:
        """Adds the source's users and roles to the target, and returns how many of each."""
        try:
            with label_errors("source"):
                original = await UserManager(self._source).export()
            if not (original.users or original.roles):
                return 0, 0
            with label_errors("target"):
                own = await UserManager(self._target).restore(original)
        except PermissionDenied:
            self._warn("users and roles were not copied: that needs an admin of both clusters")
            return 0, 0
        self._warn_of_differences("users", original.users, own.users)
        self._warn_of_differences("roles", original.roles, own.roles)
        return len(original.users.keys() - own.users), len(original.roles.keys() - own.roles)

    def _warn_of_differences(
        self, kind: str, original: Mapping[str, object], own: Mapping[str, object]
    ) -> None:
        if names := [name for name, each in own.items() if original.get(name) != each]:
            self._warn(
                f"the target keeps {kind} that differ or are absent in the source:"
                f" {', '.join(names)}"
            )

    async def _apply_last_mark(self) -> None:
        """Makes the source read-only and the target equal, or else leaves the source writable."""
        try:
            await self._set_read_only(f"{self._name} to {await self._endpoints()} is in progress")
            try:
                async with asyncio.timeout(READ_ONLY_S_MAX):
                    await self.mirror.catch_up(always_mark=True)
            except TimeoutError:
                raise Unavailable(
                    f"the last changes did not reach the target within {READ_ONLY_S_MAX:g} s"
                ) from None
        except BaseException:
            await self._cancel()
            raise

    async def _cancel(self) -> None:
        """Makes the source writable again, unless another process relies on the opposite."""
        is_lifted = False
        try:
            with suppress(KVStoreError):
                if not await self._has_successor():
                    await lift_read_only(self._source, self._prefix)
                    is_lifted = True
        finally:
            if not is_lifted:
                option = prefix_option(self._prefix)
                self._warn(
                    "the source may still be read-only: repeat the command or, unless the target"
                    f" has taken over, run `kvstore promote --force{option}` on the source"
                )

    async def _read_only_by_this_run(self) -> set[bool]:
        """Returns, for each read-only state of the prefix, whether this run has set it."""
        found = await read_only_prefixes(self._source)
        return {e.reason.startswith(self._name) for e in found if e.prefix == self._prefix}

    async def _has_successor(self) -> bool:
        """Returns whether another switchover or a promotion is known to have taken over."""
        if await load_state(self._source, self._prefix) is not None:
            return True
        if await self._read_only_by_this_run() == {False}:
            return True
        try:
            found = await load_state(self._target, self._prefix)
        except Unavailable:
            return False
        if found is None or found.is_promoting:
            return True
        return found.is_switching and found.owner != self.mirror.target.state.owner

    async def _make_source_a_standby(self) -> None:
        with label_errors("target"):
            cluster = await self._target.cluster_map()
            revisions = await current_revisions(self._target, self._prefix)
        state = MirrorState(
            owner=secrets.token_hex(16),
            source=cluster.cluster_id,
            position=Position(cluster.cluster_id, cluster.recovery_index, revisions),
            copy_from=None,
            mark=revisions,
            complete_ms=time.time_ns() // 1_000_000,
            expiries_since=self.mirror.target.state.mark,
            is_former_source=True,
        )

        async def choose(record: Record | None) -> MirrorState:
            if record is not None:
                raise _Overtaken("another switchover or a mirror has claimed it")
            if await self._read_only_by_this_run() != {True}:
                raise _Overtaken(
                    "another command has lifted or taken over its read-only state, so the target"
                    " may lack writes, and this run has not switched over"
                )
            return state.for_target(await self._source.cluster_map())

        await MirrorTarget(self._source, self._prefix, "source").claim(choose)

    async def _finish(self, source_id: str, *, refuse_older_tokens: bool) -> float:
        """Promotes the target if necessary, and returns the time from which it takes writes."""
        with label_errors("target"):
            state = await load_state(self._target, self._prefix)
            if state is not None and state.source == source_id:
                await promote(
                    self._target, self._prefix, self._warn, refuse_older_tokens=refuse_older_tokens
                )
        promoted_s = self._now_s()
        await self._set_read_only(f"a switchover has moved the keys to {await self._endpoints()}")
        return promoted_s

    async def _endpoints(self) -> str:
        with label_errors("target"):
            return ",".join(node.address for node in (await self._target.cluster_map()).nodes)

    async def _set_read_only(self, reason: str) -> None:
        with label_errors("source"):
            await set_read_only(self._source, self._prefix, owner=self._owner, reason=reason)
