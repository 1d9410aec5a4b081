"""Turns a standby into a cluster of its own, without its source. Every step is safe to repeat."""

import secrets
from collections.abc import Callable, Container
from contextlib import aclosing, closing, suppress
from typing import Final

from kvstore import AsyncClient, InvalidArgument, Record, ResourceExhausted, Unavailable
from kvstore.client.admin.read_only import (
    Check,
    ReadOnlyPrefix,
    change_read_only,
    read_only_prefixes,
)
from kvstore.client.admin.revisions import jump_revisions
from kvstore.codec.text import prefix_option
from kvstore.datatools.bulk.rows import STATE_KEY_SUFFIX
from kvstore.datatools.bulk.ttls import BackupAge
from kvstore.datatools.mirror.ownership import Ownership, Role
from kvstore.datatools.mirror.promotion_records import (
    has_other_keys,
    record_promotion,
    record_users,
)
from kvstore.datatools.mirror.sides import Warn
from kvstore.datatools.mirror.state import STRAYS_NAMED, MirrorState, decode_state
from kvstore.datatools.mirror.stored_increment import StoredIncrement
from kvstore.datatools.mirror.strays import StrayChanges
from kvstore.datatools.mirror.target import MirrorTarget
from kvstore.errors import CorruptionError

_FORCE_HINT: Final = "--force promotes it anyway, perhaps with missing keys and half a transaction"
_MAY_BE_LIVE: Final = (
    "the target of the switchover may be live, and neither cluster gets the other's writes: keep"
    " programs away from one of them"
)
_MAY_BE_HALF_RESTORED: Final = "the keys may be half restored"
_HAS_MOVED: Final = (
    "a switchover had moved the source's keys, and this cluster lacks the writes since"
)


async def overrule(client: AsyncClient, prefix: bytes, warn: Warn) -> bool:
    """Stops the command that has made `prefix` read-only, and warns of what that gives up.

    Makes the keys writable, unless the cluster is a standby, which `promote` then has to end.
    Returns whether it has made them writable.
    """

    async def warn_of_consequences(entries: list[ReadOnlyPrefix]) -> None:
        for role, message in consequences.copy():
            if any(e.prefix == prefix and (role.is_in(e) or Role.FORCE.is_in(e)) for e in entries):
                consequences.remove((role, message))
                warn(message)

    consequences = [(Role.DECISION, _MAY_BE_LIVE), (Role.RESTORE, _MAY_BE_HALF_RESTORED)]
    reason = f"kvstore promote --force{prefix_option(prefix)} is lifting that, or must be repeated"
    ownership = Ownership(client, Role.FORCE.entry(prefix, reason))
    await ownership.take(warn_of_consequences)
    if await load_state(client, prefix) is None:
        await ownership.release()
        return True
    await ownership.become(Role.STANDBY.entry(prefix, reason))
    await ownership.spread()
    return False


async def promote(
    client: AsyncClient,
    prefix: bytes,
    warn: Warn,
    *,
    force: bool = False,
    refuse_older_tokens: bool = True,
    require_decision: Check | None = None,
    before_release: Callable[[MirrorState], None] = lambda _state: None,
) -> MirrorState:
    """Ends the mirroring of `prefix` into the cluster, which then has the last complete mark.

    Returns the mirror's last state, whose `strays` name keys that other clients have changed.
    `before_release` gets it before it is deleted, after which no repetition could tell of it.

    Raises InvalidArgument, and changes nothing, if the cluster is no standby. Without `force`, it
    also does so if the standby has no mark, may have half a restore, or if a switchover has moved
    the keys to a cluster that may still serve them.

    A switchover gives `require_decision`. It runs before the claim, which then succeeds only if the
    standby's state has not changed.
    """
    try:
        target = await _claim(client, prefix, force=force, require_decision=require_decision)
        if force and target.state.is_former_source:
            warn(_MAY_BE_LIVE)
        if force and target.state.may_be_half_restored:
            warn(_MAY_BE_HALF_RESTORED)
        if target.state.has_source_moved:
            warn(_HAS_MOVED)
        strays = set() if require_decision else await _find_strays(target, warn)
        await _finish_increment(target, force=force, spared=strays)
        await _end_mirroring(target, warn, refuse_older_tokens=refuse_older_tokens)
        before_release(target.state)
        await target.release()
    except ResourceExhausted as problem:
        if require_decision is None:
            if force:
                await _allow_deletes(client, prefix, problem)
            advice = "Deletes are allowed now" if force else "--force allows deletes"
            warn(f"not promoted yet: if a disk is full, free space and repeat this. {advice}")
        raise
    return target.state


async def _allow_deletes(client: AsyncClient, prefix: bytes, problem: Exception) -> None:
    """Lifts the read-only state of a standby. Raises `problem` if a mirror may still rely on it."""

    async def check() -> None:
        state = await load_state(client, prefix)
        if state is None or (state.is_protected and not state.is_promoting):
            raise problem

    await change_read_only(client, ReadOnlyPrefix(prefix), check, lift=True)


async def _end_mirroring(target: MirrorTarget, warn: Warn, *, refuse_older_tokens: bool) -> None:
    """Raises the revisions of a claimed standby, lets programs write, and records that."""
    client, position = target.client, target.state.position
    highest = 0 if position is None else max(position.revisions.values(), default=0)
    if refuse_older_tokens and await has_other_keys(client, target.prefix):
        refuse_older_tokens = False
        warn(
            "a partition accepts old fences until a new holder writes to it, because the cluster"
            " also has other keys, whose locks must stay valid"
        )
    await jump_revisions(client, highest, warn, refuse_older_tokens=refuse_older_tokens)
    # The lift also voids the request of a stalled mirror that has yet to set the entry.
    owners = [each.owner for each in await read_only_prefixes(client)]
    if target.state.may_be_read_only or target.key in owners:
        await change_read_only(
            client, ReadOnlyPrefix(target.prefix), target.require_claim, lift=True
        )
    await record_promotion(client, target.prefix, target.state.source)
    if target.state.users is not None and not target.prefix:
        await record_users(client, target.state.source, target.state.users)


async def _find_strays(target: MirrorTarget, warn: Warn) -> set[bytes]:
    """Saves a few keys that other clients have written, and returns those to spare."""
    state, keys = target.state, set[bytes]()
    if state.checked is None:
        return keys
    with closing(StrayChanges(target, StoredIncrement(target), lambda _message: None)) as changes:
        try:
            await changes.start(state.checked)
            await changes.revisions()
        except Unavailable:  # a promotion must succeed even if the cluster refuses watches
            changes.do_without_history()
        with suppress(CorruptionError):  # the attempt to finish the increment reports that
            async with aclosing(changes.find()) as found:
                async for key, _record in found:
                    keys.add(key)
                    if len(keys) == STRAYS_NAMED and not state.has_whole_increment:
                        break
        if changes.has_gap and not (keys or state.strays or state.is_protected):
            warn("the history no longer shows whether other clients have deleted keys here")
    if keys:
        named = tuple(key[:100] for key in sorted(keys)[:STRAYS_NAMED])
        await target.save(state.changed(strays=named))
    return keys


async def finish_restored_standby(client: AsyncClient, warn: Warn, age: BackupAge) -> None:
    """Finishes the increments that a standby's backup has brought, and deletes the mirrors' states.

    Otherwise a mirror of the old source could overwrite the cluster.
    """
    for prefix in await mirrored_prefixes(client):
        if await load_state(client, prefix) is None:
            continue
        target = await _claim(client, prefix, force=True)
        await _finish_increment(target, force=True, age=age)
        if target.state.mark is None:
            warn("the backup is of a standby that had no complete copy of its source")
        await record_promotion(client, prefix, target.state.source)
        await target.release()


async def mirrored_prefixes(client: AsyncClient) -> list[bytes]:
    """Returns the prefixes that have a mirror's state key. The nodes read all keys for this."""
    async with aclosing(client.scan_keys(match=b"*" + STATE_KEY_SUFFIX)) as keys:
        return [key.removesuffix(STATE_KEY_SUFFIX) async for key in keys]


async def load_state(client: AsyncClient, prefix: bytes) -> MirrorState | None:
    """Returns the state of the mirror of `prefix` into the cluster, or None if there is none."""
    value = await client.get(prefix + STATE_KEY_SUFFIX)
    return None if value is None else decode_state(value)


async def _claim(
    client: AsyncClient, prefix: bytes, *, force: bool, require_decision: Check | None = None
) -> MirrorTarget:
    target, cluster = MirrorTarget(client, prefix), await client.cluster_map()

    async def choose(record: Record | None) -> MirrorState:
        state = None if record is None else decode_state(record.value)
        if state is None:
            raise InvalidArgument(f"it is no standby: key {target.key!r} has no mirror's state")
        state = state.for_target(cluster)
        if require_decision is not None:
            await require_decision()
            state = state.changed(may_be_half_restored=False)  # the switchover owns the source
        if not (force or state.is_promoting):
            _require_promotable(state)
        chunks = state.stored_chunks if state.has_whole_increment else 0
        if state.is_promoting:  # the earlier attempt may have lifted the read-only state
            state = state.changed(is_protected=False)
        # The owner is shorter than a mirror's, because a full disk accepts a put that shrinks.
        return state.changed(owner=secrets.token_hex(12), is_promoting=True, stored_chunks=chunks)

    await target.claim(choose)
    return target


def _require_promotable(state: MirrorState) -> None:
    if state.mark is None:
        raise InvalidArgument(
            "it has no state that the source had, because its full copy is incomplete, it was"
            f" recovered, or its mirror is of release 0.3.0; {_FORCE_HINT}"
        )
    if state.may_be_half_restored:
        raise InvalidArgument(
            "its last mark may have half of a `restore --replace` in the source. Let the mirror run"
            " until after that restore, or give --force, and then repeat the restore here"
        )
    if state.is_former_source:
        raise InvalidArgument(
            f"a switchover has moved its keys to cluster {state.source}, and no mirror has brought"
            " back the writes since then. Switch over in the other direction, or give --force if"
            " that cluster is lost"
        )


async def _finish_increment(
    target: MirrorTarget,
    *,
    force: bool,
    spared: Container[bytes] = (),
    age: BackupAge | None = None,
) -> None:
    """Applies a whole stored increment, and deletes an incomplete one."""

    async def unchecked() -> MirrorState:
        return target.state.changed(checked=None)  # nothing will explain these writes any more

    stored = StoredIncrement(target, age)
    try:
        await stored.finish(unchecked, spared)
    except CorruptionError as problem:
        if not force:
            raise InvalidArgument(f"{problem}; {_FORCE_HINT}") from None
        await target.save(target.state.changed(mark=None, stored_chunks=0))
    await stored.delete_leftovers()
