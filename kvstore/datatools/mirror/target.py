"""Gives one process exclusive access to a standby, and stores the mirror's state there.

To *claim* the target, a process writes the key that holds the state. The revision of that write
becomes the fencing token for all of its later writes. Every partition is shown the token before the
process writes any data. So neither an earlier mirror nor a delayed write from before the claim can
overwrite newer data. The fence is named after the state key, and so passes the read-only state that
a switchover leaves.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any, Final

from kvstore import (
    AsyncClient,
    ConditionFailed,
    Delete,
    Fence,
    Fenced,
    InvalidArgument,
    Put,
    Receipt,
    Record,
)
from kvstore.client.outcomes import gather_all
from kvstore.datatools.bulk.rows import STATE_KEY_SUFFIX, Update
from kvstore.datatools.bulk.writer import write_in_order
from kvstore.datatools.mirror.sides import absent_keys, label_errors
from kvstore.datatools.mirror.state import MirrorState

Write = Put | Delete
_SLOW_COMMIT_S: Final = 2.0
"""After this long, a commit may have given up waiting for a partition to apply its writes."""


class Superseded(Fenced):
    """Another mirror has claimed the target, or the target is no longer a standby."""


class MirrorTarget:
    """Exclusive write access to the keys with one prefix in the target cluster.

    Call `claim` first. After any failed write, call `confirm` before the next one.
    """

    def __init__(self, client: AsyncClient, prefix: bytes) -> None:
        self.client: Final = client
        self.prefix: Final = prefix
        self.key: Final = prefix + STATE_KEY_SUFFIX
        self.state: MirrorState
        """The state that was last stored."""
        self.on_write: Callable[[Write], None] = lambda _write: None
        """Gets each write of data before it is sent."""
        self._fence: Fence | None = None
        self._revision = 0
        """The revision of the state key when `state` was stored."""
        self._is_in_doubt = False
        """Whether a write has failed, and may still be applied."""

    async def claim(self, choose: Callable[[Record | None], Awaitable[MirrorState]]) -> None:
        """Fences out all earlier owners, and stores the state that `choose` returns.

        `choose` gets the record of the state key, and raises an error to leave the target alone.
        """
        with self._writing():
            while not await self._try_claim(choose):
                pass  # the earlier owner has just saved its progress
            await gather_all(
                map(self._apply, map(Delete, await absent_keys(self.client, self.prefix)))
            )

    async def confirm(self, choose: Callable[[Record | None], Awaitable[MirrorState]]) -> bool:
        """Claims the target again if a write has failed or the state key has changed.

        Returns whether it did. A new fencing token makes the target refuse delayed writes.
        """
        if not self._is_in_doubt and await self._is_unchanged():
            return False
        await self.claim(choose)
        return True

    async def require_claim(self) -> None:
        """Raises Superseded if another process has changed the state key."""
        if not await self._is_unchanged():
            raise self.superseded()

    async def save(self, state: MirrorState) -> None:
        """Stores `state`. Raises Fenced or ConditionFailed if the claim is no longer valid."""
        with self._writing():
            await self._put_state(state, self._revision, self._fence)

    async def commit(self, writes: Sequence[Write], state: MirrorState) -> None:
        """Applies `writes` and stores `state` in one transaction.

        The writes have their revisions when this returns, or else after the next `confirm`.
        """
        now_s = asyncio.get_running_loop().time
        began_s = now_s()
        with self._writing():
            put = Put(self.key, state.encode(), if_revision=self._revision)
            for each in writes:
                self.on_write(each)
            await self.client.transaction(then=[*writes, put], fence=self._fence, receipts=[])
            record = await self.client.get_record(self.key)
            if record is None or record.value != put.value:
                raise Fenced("the state has changed")
            self.state, self._revision = state, record.mod_revision
        self._is_in_doubt = now_s() - began_s > _SLOW_COMMIT_S

    async def write(self, writes: Iterable[Write]) -> None:
        """Applies writes to distinct keys, in any order."""
        with self._writing():
            await gather_all(map(self._apply, writes))

    async def apply(self, batches: Callable[[], AsyncIterator[Sequence[Update]]]) -> None:
        """Applies the updates that `batches` yields at each call, batch after batch."""
        await write_in_order(batches, lambda rows: self.write(row.as_write() for row in rows))

    async def release(self) -> None:
        """Deletes the state key, so that no mirror continues without --overwrite."""
        with self._writing():
            await self.client.delete(self.key, if_revision=self._revision)

    def superseded(self) -> Superseded:
        """Returns the error for a process that has lost its claim."""
        return Superseded(
            f"another mirror has taken over, the standby was promoted, or key {self.key!r} was"
            " changed"
        )

    async def _is_unchanged(self) -> bool:
        with label_errors("target"):
            record = await self.client.get_record(self.key)
        return record is not None and record.mod_revision == self._revision

    @contextmanager
    def _writing(self) -> Iterator[None]:
        self._is_in_doubt = True
        with label_errors("target"):
            yield
        self._is_in_doubt = False

    async def _apply(self, write: Any) -> None:
        self.on_write(write)
        try:
            await self.client.apply(write, fence=self._fence)
        except InvalidArgument as problem:
            raise InvalidArgument(f"key {write.key[:100]!r}: {problem}") from problem

    async def _try_claim(self, choose: Callable[[Record | None], Awaitable[MirrorState]]) -> bool:
        receipts: list[Receipt] = []
        record = (await self.client.get_many_records([self.key], receipts=receipts)).get(self.key)
        state = await choose(record)
        # No earlier token exceeds the revision of the state key's partition.
        fence = Fence(self.key, max(1, receipts[0].revision))
        with suppress(ConditionFailed):
            await self._put_state(state, 0 if record is None else record.mod_revision, fence)
            self._fence = Fence(self.key, self._revision)
            return True
        return False

    async def _put_state(self, state: MirrorState, if_revision: int, fence: Fence | None) -> None:
        value = state.encode()
        self._revision = await self.client.put(
            self.key, value, if_revision=if_revision, fence=fence
        )
        self.state = state
