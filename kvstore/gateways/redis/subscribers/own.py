"""Stores how many subscribers one login of this gateway has, and renews its lease.

One task does all the writing, so the subscriptions that arrive during one write share the next. A
login without subscribers has no lease, and writes nothing.
"""

import asyncio
import secrets
from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from itertools import islice
from typing import Final

from kvstore import (
    KVStoreError,
    Outcome,
    PermissionDenied,
    TransactionConflict,
    Unauthenticated,
    Unavailable,
)
from kvstore.gateways.redis.subscribers.stored import BATCH_TOPICS, OWNER_BYTES, StoredCounts

GATEWAY_BYTES: Final = 16
"""So many bytes of an owner name its gateway."""
RENEW_S: Final = 5.0
_RETRY_S: Final = 1.0
_DENIED_S: Final = 30.0
"""The pause after a refusal that the nodes record in their audit log."""
_CLOSE_S: Final = 1.0


class OwnCounts:
    """The counts of one login. Call `aclose` at its end."""

    def __init__(self, stored: StoredCounts, gateway: bytes) -> None:
        self.stored = stored
        self.owner = (
            gateway + secrets.token_bytes((OWNER_BYTES - GATEWAY_BYTES) // 2).hex().encode()
        )
        self._counts: Counter[bytes] = Counter()
        self._unsaved: dict[bytes, int] = {}
        """The topics whose stored count may be wrong, with the number of their first change."""
        self._changes = 0
        self._lease: bytes | None = None
        """The value that was last stored, or None without a lease."""
        self._is_in_doubt = False
        """Whether the cluster may hold other counts than were last stored."""
        self.is_stuck = False
        """Whether the last write has failed, or was not allowed."""
        self._is_due = asyncio.Event()
        self._write_end: asyncio.Future[KVStoreError | None] = asyncio.Future()
        self._writer = asyncio.create_task(self._write_forever())

    def change(self, topic: bytes, change: int) -> None:
        """Adds `change` to the number of subscribers of `topic`. It is stored in the background."""
        if not self.stored.fits(topic):
            return
        if count := self._counts.pop(topic, 0) + change:
            self._counts[topic] = count
        self._changes += 1
        self._unsaved.setdefault(topic, self._changes)
        if self.is_stuck and len(self._unsaved) > 2 * len(self._counts) + BATCH_TOPICS:
            self._forget_ended_topics()
        self._is_due.set()

    async def wait_stored(self, topics: Iterable[bytes]) -> None:
        """Waits until other gateways count exactly the current subscribers of `topics`.

        Raises the error of a write. Returns at once if the user may not store counts.
        """
        last = self._changes
        for topic in topics:
            while self._unsaved.get(topic, last + 1) <= last and self.stored.may_write:
                self._is_due.set()
                if (problem := await asyncio.shield(self._write_end)) is None:
                    continue
                if isinstance(problem, PermissionDenied):
                    return
                if problem.outcome is Outcome.UNKNOWN:  # the caller's command has changed nothing
                    raise Unavailable(f"subscribers cannot be counted: {problem}")
                raise problem.with_traceback(None)

    async def aclose(self) -> None:
        """Stops writing, and removes the counts if the cluster allows that at once."""
        self._writer.cancel()
        await asyncio.wait([self._writer])
        if self._lease is not None or self._is_in_doubt:
            with suppress(KVStoreError, TimeoutError):
                async with asyncio.timeout(_CLOSE_S):
                    if lease := await self.stored.lease_of(self.owner):
                        await self.stored.remove(self.owner, lease)

    def _forget_ended_topics(self) -> None:
        """Bounds the memory while writes fail. The next write looks up what there is to delete."""
        self._unsaved = {topic: n for topic, n in self._unsaved.items() if topic in self._counts}
        self._is_in_doubt = True

    async def _write_forever(self) -> None:
        pause_s: float | None = None
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(pause_s):
                    await self._is_due.wait()
            self._is_due.clear()
            problem = None
            try:
                if self.stored.may_write:
                    await self._write()
            except KVStoreError as error:
                problem = error
            self.is_stuck = problem is not None or not self.stored.may_write
            self._write_end.set_result(problem)
            self._write_end = asyncio.Future()
            pause_s = self._pause_after(problem)

    def _pause_after(self, problem: KVStoreError | None) -> float | None:
        if isinstance(problem, PermissionDenied | Unauthenticated):
            return _DENIED_S
        if problem is not None:
            return _RETRY_S
        if (self._unsaved or self._is_in_doubt) and self.stored.may_write:
            return 0
        return RENEW_S if self._counts else None

    async def _write(self) -> None:
        """Stores a batch of changes, and renews the lease, or ends it with the last subscriber."""
        if self._is_in_doubt:
            await self._start_over()
        # Half are the newest changes, so that a SUBSCRIBE need not wait for a long backlog.
        ends = self._unsaved, reversed(self._unsaved)
        counts = {x: self._counts[x] for end in ends for x in islice(end, BATCH_TOPICS // 2)}
        is_last, next_change = (
            not self._counts and len(counts) == len(self._unsaved),
            self._changes + 1,
        )
        if is_last and self._lease is None:
            self._unsaved.clear()
            return
        lease = None if is_last else self._new_lease()
        try:
            await self.stored.change(self.owner, self._lease, lease, counts)
        except TransactionConflict:
            self._is_in_doubt = True
            return
        except KVStoreError as problem:
            self._is_in_doubt |= problem.outcome is Outcome.UNKNOWN
            raise
        self._lease = lease
        for topic, count in counts.items():
            self._unsaved.pop(topic, None)
            if self._counts[topic] != count:
                self._unsaved[topic] = next_change

    async def _start_over(self) -> None:
        """Takes the lease back, and marks every count as unsaved, whether stored or current."""
        lease = self._new_lease()
        await self.stored.store.client.put(self.stored.leases_prefix + self.owner, lease)
        topics = await self.stored.topics(self.owner)
        self._unsaved = dict.fromkeys([*self._unsaved, *self._counts, *topics], 0)
        self._lease, self._is_in_doubt = lease, False

    def _new_lease(self) -> bytes:
        return self.stored.lease_start + secrets.token_bytes(8).hex().encode()
