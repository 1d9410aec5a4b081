"""Copies the keys of a source cluster into a target cluster, and then applies every change.

Changes are applied in batches, and the watch cursor is saved only after its batch is applied.
So some changes may be applied twice. That is harmless, because all later changes of the same
key are applied after them. Every failure therefore has the same remedy: take ownership of the
target again (target.py), and continue from the saved cursor.

A disaster recovery of the source stops the mirror, because the source may have lost writes
whose only remaining copy is in the target.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, replace
from enum import StrEnum, unique
from typing import Final, NoReturn

from kvstore import (
    AsyncClient,
    AsyncWatch,
    Change,
    ClusterReplaced,
    Delete,
    HistoryGone,
    KVStoreError,
    OutcomeUnknown,
    Put,
    ResourceExhausted,
    Unavailable,
)
from kvstore.mirror.lag import LagTracker
from kvstore.mirror.sides import (
    current_revisions,
    gather_all,
    is_state_key,
    label_errors,
    require_distinct,
)
from kvstore.mirror.target import MirrorState, MirrorTarget

BATCH_CHANGES: Final = 2048
SWEEP_PAGE_KEYS: Final = 1024
"""How many keys of the target are checked for staleness between two batches."""
SAVE_INTERVAL_S: Final = 1.0
"""The interval at which the cursor is saved."""
SAMPLE_INTERVAL_S: Final = 0.2
"""The interval at which the source's revisions are read, for up to _SAMPLED_PARTITIONS."""
RETRY_S: Final = 0.5
_SAMPLED_PARTITIONS: Final = 128
_ABSENT_KEY_TTL: Final = 0.0
"""What `ttl` returns for a key that does not exist."""


@unique
class MirrorPhase(StrEnum):
    """The current phase of a mirror that copies one cluster to another."""

    COPYING = "copying"
    SWEEPING = "removing stale keys"
    FOLLOWING = "following"
    RETRYING = "retrying"


@dataclass(frozen=True, slots=True)
class MirrorStatus:
    """The progress of a running mirror."""

    phase: MirrorPhase
    changes: int
    """How many keys and changes this mirror has applied."""
    lag_s: float | None
    """The target has every write that is older than this. None until the mirror has caught up."""


class Mirror:
    """Keeps the keys with `prefix` in `target` equal to those in `source`.

    Call `start`, and then `run`. `warn` receives a message for each failure from which the mirror
    recovers.
    """

    def __init__(
        self,
        source: AsyncClient,
        target: AsyncClient,
        prefix: bytes = b"",
        warn: Callable[[str], None] = lambda _message: None,
    ) -> None:
        self._source = source
        self._target_client = target
        self._target = MirrorTarget(target, prefix)
        self._prefix = prefix
        self._warn = warn
        self._state: MirrorState
        self._phase = MirrorPhase.COPYING
        self._changes = 0
        self._lag = LagTracker()
        self._now_s = asyncio.get_running_loop().time

    @property
    def status(self) -> MirrorStatus:
        """The current progress."""
        return MirrorStatus(self._phase, self._changes, self._lag.seconds(self._now_s()))

    async def start(self, *, overwrite: bool = False) -> None:
        """Claims the target, which stops any other mirror that writes the same prefix there.

        Raises InvalidArgument if the target has keys that no mirror of this source wrote, or if the
        source has been through `kvstore recover` since they were written. `overwrite` accepts both,
        and copies everything again.
        """
        source_id = await require_distinct(self._source, self._target_client)
        with label_errors("source"):  # change nothing in the target if the keys cannot be read
            async with self._source.watch(prefix=self._prefix, keys_only=True):
                pass
        fresh = MirrorState(
            source_id, secrets.token_hex(16), recovery_index=await self._recovery_index()
        )
        self._state = await self._target.take_over(fresh, overwrite=overwrite)

    async def run(self) -> NoReturn:
        """Copies changes until cancelled, and waits out any outage of either cluster.

        Raises Fenced if another mirror takes over, and InvalidArgument if the source cluster
        has gone through a disaster recovery. Also raises ClusterReplaced, and the errors for a
        missing permission or an exceeded limit.
        """
        sampling = asyncio.create_task(self._sample_source())
        try:
            has_failed = False
            while True:
                try:
                    if has_failed:
                        await self._target.reclaim(self._state)
                    await self._follow_unless_recovered()
                except ClusterReplaced:
                    raise
                except HistoryGone as problem:
                    self._warn(f"{problem}; copying all keys again")
                    self._state = replace(self._state, cursor=None, has_stale_keys=True)
                except (Unavailable, OutcomeUnknown, ResourceExhausted) as problem:
                    self._warn(f"{problem}; trying again")
                has_failed, self._phase = True, MirrorPhase.RETRYING
                await asyncio.sleep(RETRY_S)
        finally:
            sampling.cancel()
            await asyncio.wait((sampling,))

    async def _follow_unless_recovered(self) -> NoReturn:
        """Applies the source's changes until an error is raised.

        HistoryGone becomes InvalidArgument if the source was recovered and may have lost writes.
        Copying again could then destroy their last copy.
        """
        try:
            await self._follow()
        except HistoryGone:
            await self._require_same_history()
            raise

    async def _follow(self) -> NoReturn:
        """Applies changes, starting at the saved cursor, until an error is raised."""
        cursor = self._state.cursor
        async with AsyncExitStack() as closing:
            with label_errors("source"):
                watch = await closing.enter_async_context(
                    self._source.snapshot_and_watch(prefix=self._prefix)
                    if cursor is None
                    else self._source.watch(cursor=cursor)
                )
            # An initial copy has no cursor whose rejection would reveal a recovery of the source.
            await self._require_same_history()
            sweep_from, saved_s = b"", self._now_s()
            while True:
                await self._apply_batch(watch)
                if self._phase is MirrorPhase.SWEEPING:
                    sweep_from = await self._sweep(sweep_from)
                if self._now_s() - saved_s >= SAVE_INTERVAL_S:
                    await self._target.save(self._state)
                    saved_s = self._now_s()

    async def _apply_batch(self, watch: AsyncWatch[bytes]) -> None:
        wait_s = 0.0 if self._phase is MirrorPhase.SWEEPING else SAMPLE_INTERVAL_S
        with label_errors("source"):
            changes = await watch.take(BATCH_CHANGES, wait_s=wait_s)
        cursor, revisions, is_copying = watch.cursor, watch.progress, watch.is_in_snapshot
        await self._target.write(await self._writes_of(changes))
        self._changes += len(changes)
        self._state = replace(self._state, cursor=cursor)
        if is_copying:
            self._phase = MirrorPhase.COPYING
        elif self._state.has_stale_keys:
            self._phase = MirrorPhase.SWEEPING
        else:
            self._phase = MirrorPhase.FOLLOWING
            self._lag.record_target(revisions)

    async def _writes_of(self, changes: Sequence[Change[bytes]]) -> list[Put | Delete]:
        """Returns one write to the target cluster for each changed key.

        Changes do not include TTLs, so this method reads the keys' current TTLs. If a key has
        changed again in the meantime, its TTL may be wrong, but the mirror corrects that when
        it copies the later change.
        """
        values = {each.key: each.value for each in changes if not is_state_key(each.key)}
        ttls = await self._ttls([key for key, value in values.items() if value is not None])
        return [
            Delete(key)
            if value is None or ttls[key] == _ABSENT_KEY_TTL
            else Put(key, value, ttls[key])
            for key, value in values.items()
        ]

    async def _sweep(self, start: bytes) -> bytes:
        """Scans one page of the target from `start`, and deletes the keys that the source lacks.

        Returns the start of the next page, or b"" after the last page. This must run after the
        initial copy: if a key is deleted in the source before the copy reaches it, no change
        reports that.
        """
        page = await self._target.keys(start, SWEEP_PAGE_KEYS)
        ttls = await self._ttls([key for key in page if not is_state_key(key)])
        await self._target.write(Delete(key) for key, ttl in ttls.items() if ttl == _ABSENT_KEY_TTL)
        if len(page) == SWEEP_PAGE_KEYS:
            return page[-1] + b"\0"
        self._state = replace(self._state, has_stale_keys=False)
        return b""

    async def _ttls(self, keys: Sequence[bytes]) -> dict[bytes, float | None]:
        with label_errors("source"):
            ttls = await gather_all(map(self._source.ttl, keys))
        # An absent key may have been lost in a recovery that the watch has not noticed yet.
        if _ABSENT_KEY_TTL in ttls:
            await self._require_same_history()
        return dict(zip(keys, ttls, strict=True))

    async def _require_same_history(self) -> None:
        self._state.require_same_history(await self._recovery_index())

    async def _recovery_index(self) -> int:
        with label_errors("source"):
            return (await self._source.cluster_map()).recovery_index

    async def _sample_source(self) -> NoReturn:
        while True:
            at_s, revisions = self._now_s(), dict[int, int]()
            with suppress(KVStoreError):  # a failure shows up as growing lag
                revisions = await current_revisions(self._source, self._prefix)
                self._lag.record_source(at_s, revisions)
            await asyncio.sleep(SAMPLE_INTERVAL_S * max(1, len(revisions) / _SAMPLED_PARTITIONS))
