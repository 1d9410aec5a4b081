"""Moves a standby from one state of its source to the next.

Each step takes a mark of the source (client/admin/increments.py), and brings the mark's increment
to the target. A small increment is one transaction. A larger one is stored whole in the target
before it is applied, so that `promote` can finish it without the source.

A *full copy* compares all keys, over as many marks as that takes. The first one writes straight
into the target, which has no mark to lose. A later one, after a gap in the changes, becomes one
stored increment.

Every failure has the same remedy: claim the target again (target.py), and continue from the stored
state. But a source that may have lost writes stops the mirror for good, because their only copy may
be in the target.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, aclosing, suppress
from dataclasses import dataclass
from enum import StrEnum, unique
from typing import Final, NoReturn

from kvstore import (
    AsyncClient,
    ClusterReplaced,
    ConditionFailed,
    Fenced,
    HistoryGone,
    InvalidArgument,
    KVStoreError,
    OutcomeUnknown,
    Record,
    ResourceExhausted,
    ScanExpired,
    TransactionConflict,
    Unavailable,
)
from kvstore.client.admin.increments import Increments, Mark
from kvstore.client.admin.positions import Position, SourceWentBack
from kvstore.cluster.levels import VERSIONED_RULES
from kvstore.cluster.partition.map import ClusterMap
from kvstore.mirror.claims import find_upstream, refusal, state_to_resume
from kvstore.mirror.expiries import TargetExpiries
from kvstore.mirror.overlaps import (
    end_narrower_mirrors,
    require_no_other_owner,
    require_no_wider_mirror,
)
from kvstore.mirror.sides import Warn, label_errors, require_distinct
from kvstore.mirror.state import MirrorState, decode_state
from kvstore.mirror.stored_increment import StoredIncrement, Update, apply_updates
from kvstore.mirror.target import MirrorTarget, Superseded
from kvstore.mirror.updates import MarkUpdates

MARK_INTERVAL_S: Final = 1.0
SAVE_INTERVAL_S: Final = 60.0
"""How often an idle mirror saves its position, so that the histories reach back to it."""
RETRY_S: Final = 0.5
TRANSACTION_KEYS: Final = 1000
TRANSACTION_BYTES: Final = 2 << 20
"""An increment up to these limits is applied by one transaction."""

_TEMPORARY: Final = (Unavailable, OutcomeUnknown, ResourceExhausted, ScanExpired)
_CLAIM_IN_DOUBT: Final = (Fenced, ConditionFailed, TransactionConflict)


@unique
class MirrorPhase(StrEnum):
    """The current phase of a mirror that copies one cluster to another."""

    COPYING = "copying"
    FOLLOWING = "following"
    RETRYING = "retrying"


@dataclass(frozen=True, slots=True)
class MirrorStatus:
    """The progress of a running mirror."""

    phase: MirrorPhase = MirrorPhase.COPYING
    changes: int = 0
    """How many keys this mirror has written or deleted."""
    lag_s: float | None = None
    """The target has every write that is older than this. None until the mirror has caught up."""
    failures: int = 0
    has_mark: bool = False
    """Whether a promotion would give a state that the source had."""


class Mirror:
    """Keeps the keys with `prefix` in `target` at a recent state of those in `source`.

    Call `start`, then `run` or `catch_up`, and finally `close`. `warn` receives a message for each
    failure from which the mirror recovers.
    """

    def __init__(
        self,
        source: AsyncClient,
        target: AsyncClient,
        prefix: bytes = b"",
        warn: Warn = lambda _message: None,
    ) -> None:
        self.target: Final = MirrorTarget(target, prefix)
        self._source = source
        self._warn = warn
        self._increments = Increments(source, prefix)
        self._expiries = TargetExpiries(target, prefix, warn)
        self._stored: StoredIncrement
        self._cluster: ClusterMap
        """The target's map at the latest claim."""
        self._owner = secrets.token_hex(16)
        self._now_s = asyncio.get_running_loop().time
        self._is_started = self._is_watching = self._has_gap = self._has_failed = False
        self._changes = self._failures = 0
        self._complete_s: float | None = None
        self._saved_s = self._now_s()

    @property
    def status(self) -> MirrorStatus:
        """The current progress."""
        if not self._is_started:
            return MirrorStatus()
        state = self.target.state
        phase = MirrorPhase.FOLLOWING if state.copy_from is None else MirrorPhase.COPYING
        return MirrorStatus(
            MirrorPhase.RETRYING if self._has_failed else phase,
            self._changes,
            None if self._complete_s is None else self._now_s() - self._complete_s,
            self._failures,
            has_mark=state.mark is not None,
        )

    async def start(self, *, overwrite: bool = False, is_switching: bool = False) -> None:
        """Claims the target, which stops any other mirror that writes the same prefix there.

        Raises InvalidArgument if the target may have keys that the source lacks, unless `overwrite`
        is set, which also stops the mirrors of longer prefixes. Always raises it if the source is a
        standby of the target, or if the target is a standby for a shorter prefix.
        """
        source, target, prefix = self._source, self.target, self.target.prefix
        source_id, target_id = await require_distinct(source, target.client)
        with label_errors("target"):
            # Below that level, deleting an absent key does not fence out an earlier mirror.
            if (await target.client.cluster_map()).level < VERSIONED_RULES:
                raise InvalidArgument("finish the upgrade of all its nodes to 0.3.0")
        with label_errors("source"):  # change nothing in the target if the keys cannot be read
            async with source.watch(prefix=prefix, keys_only=True):
                pass
        upstream = await find_upstream(source, prefix, target_id, scan=overwrite)
        await self._clear_the_way(overwrite=overwrite)

        async def choose(record: Record | None) -> MirrorState:
            self._cluster = await target.client.cluster_map()
            fresh = MirrorState(
                owner=self._owner, source=source_id, upstream=upstream, is_switching=is_switching
            )
            fresh = fresh.changed(may_have_had_ttls=False).for_target(self._cluster)
            state = fresh if overwrite else await state_to_resume(target, record, fresh)
            return state.for_target(self._cluster)

        await target.claim(choose)
        self._stored = StoredIncrement(target, self._cluster.settings.value_bytes_max)
        self._is_started = True
        await find_upstream(source, prefix, target_id)  # two mirrors may have started at once
        await self._stored.delete_leftovers()

    async def _clear_the_way(self, *, overwrite: bool) -> None:
        """Makes sure that no other prefix's mirror shares keys with a new mirror."""
        client, prefix = self.target.client, self.target.prefix
        with label_errors("target"):
            if overwrite or await client.get(self.target.key) is None:
                await require_no_wider_mirror(client, prefix)
                await require_no_other_owner(client, prefix)
            if overwrite:
                await end_narrower_mirrors(client, prefix)

    def close(self) -> None:
        """Stops watching both clusters."""
        self._increments.close()
        self._expiries.close()

    async def finish_increment(self) -> None:
        """Applies the stored increment that a cancelled `run` has left half applied, if it can."""
        if self._is_started:
            with suppress(KVStoreError):
                await self._confirm_claim()
                await self._stored.finish()

    async def run(self) -> NoReturn:
        """Follows the source until cancelled, and waits out any outage of either cluster.

        Raises Fenced if another process takes over, and InvalidArgument if the source may have lost
        writes. Also raises ClusterReplaced, and the errors for a missing permission or an exceeded
        limit.
        """
        while True:
            due_s = await self.catch_up() + MARK_INTERVAL_S
            await asyncio.sleep(max(0.0, due_s - self._now_s()))

    async def catch_up(self, *, always_mark: bool = False) -> float:
        """Brings the target to a state of the source from after the call. Raises as `run` does.

        Returns the time of that state on the event loop's clock. Without `always_mark`, the state
        may lack a transaction that has committed in the last moments.
        """
        while True:
            began_s = self._now_s()
            try:
                await self._step(always_mark=always_mark)
            except SourceWentBack as problem:
                await self._stop_for_good(str(problem).removeprefix("source: "))
            except (ClusterReplaced, Superseded):
                raise
            except HistoryGone as problem:
                self._warn(f"{problem}; comparing all keys")
                self._has_gap = True
                await asyncio.sleep(RETRY_S)
            except (*_TEMPORARY, *_CLAIM_IN_DOUBT) as problem:
                if isinstance(problem, _TEMPORARY):
                    self._warn(f"{problem}; trying again")
                self._has_failed, self._failures = True, self._failures + 1
                await asyncio.sleep(RETRY_S)
            else:
                self._has_failed = False
                if self.target.state.copy_from is None:
                    self._complete_s = began_s
                    return began_s

    async def _stop_for_good(self, reason: str) -> NoReturn:
        """Records `reason` in the target, because new writes in the source could soon hide it."""
        with suppress(KVStoreError):
            await self._confirm_claim()
            await self.target.save(self.target.state.changed(refusal=reason))
        raise refusal(reason)

    async def _step(self, *, always_mark: bool) -> None:
        """Takes the target to the next mark, or continues a full copy."""
        complete_ms = time.time_ns() // 1_000_000
        await self._confirm_claim()
        await self._stored.finish()
        await self._watch()
        expired, expiries_since = await self._expiries.collect()
        state = self.target.state.changed(expiries_since=expiries_since)
        is_idle = not (always_mark or expired or state.copy_from is not None or state.mark is None)
        with label_errors("source"):
            is_idle = is_idle and not await self._increments.has_changes()
        if is_idle:
            if self._now_s() - self._saved_s >= SAVE_INTERVAL_S:
                await self.target.save(_at_mark(state, self._increments.position, complete_ms))
                self._saved_s = self._now_s()
            return
        async with AsyncExitStack() as closing:
            with label_errors("source"):
                mark = await closing.enter_async_context(self._increments.mark())
            await self._transfer(mark, expired, state, complete_ms)
            self._increments.advance(mark)
        self._expiries.forget(expiries_since)
        self._saved_s = self._now_s()
        await self._stored.finish()

    async def _confirm_claim(self) -> None:
        target, before = self.target, self.target.state

        async def choose(record: Record | None) -> MirrorState:
            found = None if record is None else decode_state(record.value)
            if found is None or found.owner != self._owner:
                raise target.superseded()
            self._cluster = await target.client.cluster_map()
            return found.for_target(self._cluster)

        try:
            if await target.confirm(choose):
                await self._stored.delete_leftovers()
        finally:
            # The last write was applied after all, or the target has lost writes.
            self._is_watching &= target.state == before

    async def _watch(self) -> None:
        """Makes sure that the changes of both clusters after the stored state are being noted."""
        state = self.target.state
        if self._has_gap or state.position is None or not state.position.revisions:
            await self._begin_full_copy(state)
        elif not self._is_watching:
            with label_errors("source"):
                await self._increments.start(state.position)
            await self._expiries.start(state.expiries_since)
        self._is_watching, self._has_gap = True, False

    async def _begin_full_copy(self, state: MirrorState) -> None:
        self._is_watching = False
        with label_errors("source"):
            if state.position is None:
                await self._increments.start()
            else:
                await self._increments.restart(state.position)
        since = await self._expiries.start(None)
        with label_errors("target"):
            state = state.for_target(await self.target.client.cluster_map())
        position = self._increments.position
        await self.target.save(
            state.changed(position=position, copy_from=b"", stored_chunks=0, expiries_since=since)
        )
        await self._stored.delete_leftovers()

    async def _transfer(
        self, mark: Mark, expired: Sequence[bytes], state: MirrorState, complete_ms: int
    ) -> None:
        """Brings the updates of `mark` to the target, and saves `state` at the mark's position."""
        updates = MarkUpdates(mark, self.target, self._cluster)
        held: list[Update] = []
        chunks = state.stored_chunks
        # A transaction over many partitions may be too slow for a busy target.
        may_commit = state.copy_from is None and not self._has_failed
        async with aclosing(updates.batches(expired)) as batches:
            async for batch in batches:
                held += batch
                if any(each.ttl_ms for each in batch):
                    state = state.changed(may_have_had_ttls=True)
                may_commit = may_commit and _fits_into_transaction(held)
                if not may_commit:
                    chunks, held = await self._send(held, chunks), []
        state = state.changed(
            position=mark.position, copy_from=updates.copy_from, stored_chunks=chunks
        )
        if updates.copy_from is None:
            state = _at_mark(state, mark.position, complete_ms)
        if held:
            await self.target.commit([each.as_write() for each in held], state)
            self._changes += len(held)
        else:
            await self.target.save(state)

    async def _send(self, updates: Sequence[Update], chunks: int) -> int:
        """Appends `updates` to the stored increment, or applies them if the target has no mark."""
        self._changes += len(updates)
        if self.target.state.mark is not None:
            return await self._stored.append(chunks, updates)

        async def one_batch() -> AsyncIterator[Sequence[Update]]:
            yield updates

        await apply_updates(self.target, one_batch)
        return chunks


def _at_mark(state: MirrorState, position: Position, complete_ms: int) -> MirrorState:
    return state.changed(
        position=position, mark=position.revisions, complete_ms=complete_ms, is_former_source=False
    )


def _fits_into_transaction(updates: Sequence[Update]) -> bool:
    return len(updates) <= TRANSACTION_KEYS and sum(e.size for e in updates) <= TRANSACTION_BYTES
