"""The mixed workload's watches, and the recording of the change stream used for judging."""

import asyncio
from collections.abc import Iterable, Mapping
from contextlib import aclosing
from typing import Final

from kvstore import Receipt
from kvstore.client.watch.change import Change
from kvstore.client.watch.watch import AsyncWatch
from kvstore.errors import HistoryGone
from kvstore.proof.judge.call import AccessAction, AtomicScope, Feature, KeyAccess, MixedCall
from kvstore.proof.judge.operation import OpKind
from kvstore.proof.judge.stream import RecordedStream
from kvstore.proof.workloads.mixed.actor import Actor
from kvstore.proof.workloads.mixed.reads import draw_prefix
from kvstore.proof.workloads.mixed.state import MixedState
from kvstore.proof.workloads.session import WorkloadSession
from kvstore.proof.workloads.watch import is_in_snapshot, recorded_change

_WATCH_S_MEAN: Final = 0.1
_POLL_S: Final = 0.05
_CATCH_UP_S_MAX: Final = 2.0


async def watch(actor: Actor) -> None:
    """Watches some keys for a while, with an initial snapshot, without one, or through `live`."""
    random, prefix = actor.random, draw_prefix(actor)
    keys, seconds = actor.shared.keys_under(prefix), random.expovariate(1 / _WATCH_S_MEAN)
    if (draw := random.random()) < 0.3:
        await (_mirror if draw < 0.15 else _follow_live)(actor, prefix, seconds)
        return
    call = MixedCall((Feature.WATCH,), [KeyAccess(AccessAction.WATCH, key) for key in keys])
    async with actor.client.watch(prefix=prefix, previous=random.random() < 0.3) as changes:
        with actor.recording(call):
            after = changes.progress
            delivered = await _collect_changes(changes, seconds)
            call.stream = RecordedStream(
                after, changes.progress, tuple(map(recorded_change, delivered))
            )


async def _mirror(actor: Actor, prefix: bytes, seconds: float) -> None:
    """Keeps a local copy of the keys with `prefix` for a while, using `snapshot_and_watch`.

    Records the final copy as a read of all these keys, at the revisions that the watch reached.
    """
    call = MixedCall((Feature.WATCH,), scope=AtomicScope.KEY)
    with actor.recording(call):
        async with actor.client.snapshot_and_watch(prefix=prefix) as changes:
            copy = {each.key: each.value for each in await _collect_changes(changes, seconds)}
            if not is_in_snapshot(changes):
                _record_copy(call, actor.shared.keys_under(prefix), copy, changes)


async def _follow_live(actor: Actor, prefix: bytes, seconds: float) -> None:
    """Follows the keys with `prefix` for a while with `live`, and records the final copy."""
    call = MixedCall((Feature.WATCH,), scope=AtomicScope.KEY)
    with actor.recording(call):
        async with actor.client.live(prefix=prefix) as live:
            await asyncio.sleep(seconds)
            copy = live.copy()
            if live._watch is not None:  # otherwise it is reloading
                _record_copy(call, actor.shared.keys_under(prefix), copy, live._watch)


def _record_copy(
    call: MixedCall,
    keys: Iterable[bytes],
    copy: Mapping[bytes, bytes | None],
    changes: AsyncWatch[bytes],
) -> None:
    read = dict.fromkeys([*keys, *copy])
    call.accesses = [KeyAccess(AccessAction.GET, key, copy.get(key)) for key in read]
    call.revisions = changes.progress


async def _collect_changes(changes: AsyncWatch[bytes], seconds: float) -> list[Change[bytes]]:
    loop, delivered = asyncio.get_running_loop(), []
    until_s = loop.time() + seconds
    while (left_s := until_s - loop.time()) > 0:
        delivered += await changes.take(wait_s=left_s)
    return delivered


class ReferenceRecorder:
    """Records the complete change stream, which the history checker compares with all calls.

    The stream is recorded in parts. Any client can record the next part, so the recording
    continues even if a client dies.
    """

    def __init__(self, shared: MixedState) -> None:
        self._shared = shared
        self._cursor: str | None = None

    @property
    def has_begun(self) -> bool:
        """Whether the cluster has begun to keep the keys' changes. No write may happen earlier."""
        return self._cursor is not None

    async def begin(self, session: WorkloadSession) -> None:
        """Fixes the start position of the recording. Raises KVStoreError."""
        async with session.client.watch(prefix=self._shared.prefix) as changes:
            self._cursor = self._cursor or changes.cursor

    async def record(self, session: WorkloadSession) -> bool:
        """Records all changes up to now. Returns False on a timeout; raises KVStoreError."""
        try:
            async with asyncio.timeout(_CATCH_UP_S_MAX):
                await self._record(session)
        except TimeoutError:
            return False
        except HistoryGone:
            # The judge reports the calls that the recorded stream does not cover.
            pass
        return True

    async def _record(self, session: WorkloadSession) -> None:
        call, prefix = MixedCall(is_reference=True), self._shared.prefix
        with session.recording(OpKind.MIXED, prefix, call=call):
            # A scan waits for committed transactions, so its revisions include all their parts.
            receipts: list[Receipt] = []
            async with aclosing(session.client.scan_keys(prefix=prefix, receipts=receipts)) as keys:
                async for _key in keys:
                    pass
            async with session.client.watch(cursor=self._cursor) as changes:
                after, delivered = changes.progress, []
                while any(changes.progress[each.partition] < each.revision for each in receipts):
                    delivered += await changes.take(wait_s=_POLL_S)
                call.stream = RecordedStream(
                    after, changes.progress, tuple(map(recorded_change, delivered))
                )
                cursor = changes.cursor
        self._cursor = cursor
