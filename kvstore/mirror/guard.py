"""Keeps a mirror from erasing other clients' writes: by refusing them, or by stopping first."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import aclosing

from kvstore import AsyncClient
from kvstore.bulk.pairs import difference
from kvstore.bulk.rows import Update
from kvstore.client.admin.read_only import change_read_only
from kvstore.mirror.claims import Diverged
from kvstore.mirror.overlaps import require_no_other_owner
from kvstore.mirror.ownership import Role
from kvstore.mirror.sides import label_errors
from kvstore.mirror.state import STRAYS_NAMED, MirrorState
from kvstore.mirror.strays import StrayChanges, digests
from kvstore.mirror.target import MirrorTarget


class Guard:
    """Judges the stray writes in a claimed target. One that the source has too is harmless."""

    def __init__(self, source: AsyncClient, target: MirrorTarget, strays: StrayChanges) -> None:
        self._source, self._target, self._strays = source, target, strays

    async def protect(self) -> None:
        """Makes the target's prefix read-only, unless programs have already moved there."""
        target, prefix = self._target, self._target.prefix

        async def check() -> None:
            await target.require_claim()
            await require_no_other_owner(target.client, prefix)

        await self.require_no_stray_write()
        await target.save(target.state.changed(may_be_read_only=True))
        with label_errors("source"):
            endpoints = ",".join(each.address for each in (await self._source.cluster_map()).nodes)
        reason = f"until `kvstore promote`, this cluster is a standby of {endpoints}"
        with label_errors("target"):
            await change_read_only(target.client, Role.STANDBY.entry(prefix, reason), check)
        await target.save((await self.checked(target.state)).changed(is_protected=True))

    async def checked(self, state: MirrorState, updates: Sequence[Update] = ()) -> MirrorState:
        """Returns the `state` to save before `updates` are sent, or with them. Raises Diverged."""
        revisions = await self.require_no_stray_write()
        return state.changed(checked=revisions, unfinished=digests(updates))

    async def require_no_stray_write(self) -> dict[int, int]:
        """Returns the target's revisions. Raises Diverged if only the target has a write."""
        revisions, keys = await self._strays.revisions(), []
        async with aclosing(self._strays.find()) as found:
            async for key, copy in found:
                with label_errors("source"):
                    original = await self._source.get_record(key)
                if difference(original, copy) or (copy and copy.expiry_ms):  # it may be renewed
                    keys.append(key)
                if len(keys) == STRAYS_NAMED:
                    break
        if keys:
            named = ", ".join(repr(key[:100]) for key in keys)
            raise Diverged(f"another client has written to the target, such as to {named}", keys)
        return revisions
