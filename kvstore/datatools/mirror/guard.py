"""Keeps a mirror from erasing other clients' writes: by refusing them, or by stopping first.

A standby is read-only by default. With `--writable`, a stray write stops the mirror, unless the
mirror is copying that key at the same moment.
"""

from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import aclosing, closing, suppress

from kvstore import AsyncClient, HistoryGone
from kvstore.client.admin.following.changed_keys import ChangedKeys
from kvstore.client.admin.following.positions import Position, SourceWentBack
from kvstore.client.admin.read_only import ReadOnlyPrefix, change_read_only, read_only_prefixes
from kvstore.datatools.bulk.pairs import difference
from kvstore.datatools.bulk.rows import Update, is_state_key
from kvstore.datatools.bulk.special_keys import is_gateway_key
from kvstore.datatools.mirror.claims import Diverged
from kvstore.datatools.mirror.overlaps import require_no_other_owner
from kvstore.datatools.mirror.ownership import Role
from kvstore.datatools.mirror.sides import label_errors
from kvstore.datatools.mirror.state import STRAYS_NAMED, MirrorState
from kvstore.datatools.mirror.strays import KEYS_AT_ONCE, StrayChanges, digests
from kvstore.datatools.mirror.target import MirrorTarget


class Guard:
    """Judges the stray writes in a claimed target. One that the source has too is harmless."""

    def __init__(self, source: AsyncClient, target: MirrorTarget, strays: StrayChanges) -> None:
        self._source, self._target, self._strays = source, target, strays

    async def protect(self) -> None:
        """Makes the target's prefix read-only, unless programs have already moved there."""
        target, prefix = self._target, self._target.prefix
        await self.require_no_stray_write()
        await target.save(target.state.changed(may_be_read_only=True))
        with label_errors("source"):
            endpoints = ",".join(each.address for each in (await self._source.cluster_map()).nodes)
        reason = f"until `kvstore promote`, this cluster is a standby of {endpoints}"
        with label_errors("target"):
            await change_read_only(
                target.client, Role.STANDBY.entry(prefix, reason), self._require_sole_owner
            )
        await target.save((await self.checked(target.state)).changed(is_protected=True))

    async def unprotect(self) -> None:
        """Lifts the read-only state that an earlier mirror or a switchover has left."""
        target, prefix = self._target, self._target.prefix
        if target.state.is_protected:  # first, so that every later mirror looks for stray writes
            await target.save((await self.checked(target.state)).changed(is_protected=False))
        with label_errors("target"):
            if any(each.owner == target.key for each in await read_only_prefixes(target.client)):
                await change_read_only(
                    target.client, ReadOnlyPrefix(prefix), self._require_sole_owner, lift=True
                )

    async def _require_sole_owner(self) -> None:
        await self._target.require_claim()
        await require_no_other_owner(self._target.client, self._target.prefix)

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
        _stop_for(keys)
        return revisions

    async def take_baseline(self) -> None:
        """Saves the first `checked`. Raises Diverged on proof of an earlier stray write."""
        revisions, state = await self._strays.revisions(), self._target.state
        is_at_mark = state.copy_from is None and not (state.stored_chunks or state.is_former_source)
        if is_at_mark and state.position and state.expiries_since:
            with suppress(HistoryGone, SourceWentBack):  # the first increment deals with these
                await self._require_changed_in_both(state.position, state.expiries_since)
        await self._target.save(state.changed(checked=revisions))

    async def _require_changed_in_both(self, position: Position, since: Mapping[int, int]) -> None:
        """Raises Diverged for the keys that differ because only the target has changed them.

        Release 0.5.0 has not recorded its own writes, so any other key may have one of those.
        """
        source, target = self._source, self._target
        position.require_same_cluster(await source.cluster_map())
        with (
            closing(ChangedKeys(source, target.prefix)) as in_source,
            closing(ChangedKeys(target.client, target.prefix)) as in_target,
        ):
            await in_source.start(position.revisions)
            await in_target.start(since)
            await in_target.catch_up(await in_target.current_revisions())
            keys = [key for each in in_target.by_partition.values() for key in each]
            differing = [key async for key in self._differing(keys)]
            witnesses = await source.get_many_records(each.key for each in position.witnesses)
            await in_source.catch_up(await in_source.current_revisions())
            for each in position.witnesses:
                each.require_intact(witnesses.get(each.key), may_have_changed=each.key in in_source)
            _stop_for([key for key in differing if key not in in_source][:STRAYS_NAMED])

    async def _differing(self, keys: Sequence[bytes]) -> AsyncIterator[bytes]:
        """Yields the `keys` that differ between the clusters, other than by an expiry."""
        for start in range(0, len(keys), KEYS_AT_ONCE):
            some = [key for key in keys[start : start + KEYS_AT_ONCE] if not is_state_key(key)]
            copies = await self._target.client.get_many_records(some)
            originals = await self._source.get_many_records(some)
            for key in some:
                original, copy = originals.get(key), copies.get(key)
                only = None if original and copy else original or copy
                is_exempt = (only and only.expiry_ms) or is_gateway_key(key, copy)
                if difference(original, copy) and not is_exempt:
                    yield key


def _stop_for(keys: Sequence[bytes]) -> None:
    if keys:
        named = ", ".join(repr(key[:100]) for key in keys)
        raise Diverged(f"another client has written to the target, such as to {named}", keys)
