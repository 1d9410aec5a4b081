"""Finds out which keys expire, by watching the databases.

Every gateway that needs the expiries watches for itself. So no gateway must be elected to publish
them, and none is reported twice.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from typing import Final

from kvstore import AsyncClient, AsyncWatch, ChangeKind, KVStoreError, PermissionDenied
from kvstore.redis.core.layout import DATABASES, KeyLayout

_DATABASE: Final = re.compile(rb"(%b)/" % b"|".join(b"%d" % each for each in range(DATABASES)))


class ExpiryWatch:
    """Reports the keys that expire in the databases that the client may read, while it runs."""

    def __init__(
        self,
        client: AsyncClient,
        layout: KeyLayout,
        on_expired: Callable[[int, bytes], None],
        on_lost: Callable[[KVStoreError], None],
    ) -> None:
        """`on_expired` takes a database and a key. After `on_lost`, the watch has stopped."""
        self.is_watching = False
        self._client = client
        self._layout = layout
        self._on_expired = on_expired
        self._on_lost = on_lost
        self._started: asyncio.Future[KVStoreError | None] | None = None
        self._tasks: set[asyncio.Task[None]] = set()

    def start(self) -> asyncio.Future[KVStoreError | None]:
        """Starts unless running. The result is None once the watch runs, or why it does not."""
        if self._started is None:
            self._started = asyncio.get_running_loop().create_future()
            task = asyncio.create_task(self._run(self._started))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
        return self._started

    def stop(self) -> None:
        """Stops, if the watch runs."""
        if self._started is not None:
            if not self._started.done():
                self._started.set_result(None)
            self._started, self.is_watching = None, False
            for task in self._tasks:
                task.cancel()

    async def aclose(self) -> None:
        """Stops, and waits until the watch has closed."""
        self.stop()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _run(self, started: asyncio.Future[KVStoreError | None]) -> None:
        try:
            async with AsyncExitStack() as stack:
                watches = await self._open(stack)
                self.is_watching = bool(watches)
                started.set_result(None)
                async with asyncio.TaskGroup() as followers:
                    for watch in watches:
                        followers.create_task(self._follow(watch))
        except* KVStoreError as problems:
            problem = problems.exceptions[0]
            if self._started is started and isinstance(problem, KVStoreError):
                if not started.done():
                    started.set_result(problem)
                self._started, self.is_watching = None, False
                self._on_lost(problem)

    async def _open(self, stack: AsyncExitStack) -> list[AsyncWatch[bytes]]:
        """Opens one watch of the gateway's prefix, or else one for each readable database."""

        async def watch(prefix: bytes) -> AsyncWatch[bytes]:
            await self._client.get(prefix)  # a watch may report a denial only after its start
            return await stack.enter_async_context(
                self._client.watch(prefix=prefix, keys_only=True)
            )

        with suppress(PermissionDenied):
            return [await watch(self._layout.prefix)]
        watches = []
        for database in range(DATABASES):
            with suppress(PermissionDenied):
                watches.append(await watch(self._layout.key(database, b"")))
        return watches

    async def _follow(self, watch: AsyncWatch[bytes]) -> None:
        layout = self._layout
        while changes := await watch.take():
            for change in changes:
                if change.kind is ChangeKind.EXPIRY and (
                    match := _DATABASE.match(change.key, len(layout.prefix))
                ):
                    database = int(match[1])
                    if change.key < layout.key_range(database)[1]:
                        self._on_expired(database, layout.name(database, change.key))
