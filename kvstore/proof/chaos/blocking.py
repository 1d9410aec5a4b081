"""Runs workloads on the blocking `Client`, whose calls on single keys have a path of their own."""

import asyncio
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, Final, Self

from kvstore import Client, Consistency
from kvstore.client.consistency import Level
from kvstore.codec.record import Record
from kvstore.proof.workloads.session import WorkloadSession

BLOCKING_WORKLOADS: Final = frozenset({"register", "counter", "append", "revision"})
"""The workloads that only call methods on single keys."""
_READS: Final = frozenset({"get", "read"})


class BlockingCaller:
    """Stands in for an AsyncClient, and makes each call on a `Client` in a thread of its own."""

    def __init__(self, open_client: Callable[[], Client], *, client_per_write: bool) -> None:
        """With `client_per_write`, each write opens and closes a client, as a cron job does."""
        self._open_client = open_client
        self._client_per_write = client_per_write
        self._client = open_client()
        self._thread = ThreadPoolExecutor(1, "kvstore-chaos-caller")

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_problem: object) -> None:
        with self._thread:
            await asyncio.wrap_future(self._thread.submit(self._client.close))

    def __getattr__(self, method: str) -> Callable[..., Awaitable[Any]]:
        call = partial(self._call, method)
        return lambda *args, **options: asyncio.wrap_future(
            self._thread.submit(call, *args, **options)
        )

    def _call(self, method: str, *args: Any, **options: Any) -> Any:
        if method in _READS or not self._client_per_write:
            return getattr(self._client, method)(*args, **options)
        with self._open_client() as client:
            return getattr(client, method)(*args, **options)


class SessionOfManyClients(WorkloadSession):
    """A session whose writes use new clients. Its reading client knows nothing of those writes."""

    async def get_record(
        self, key: bytes, level: Level = Consistency.LINEARIZABLE
    ) -> Record | None:
        """Reads a key. A session read becomes linearizable."""
        is_session = level is Consistency.SESSION
        return await super().get_record(key, Consistency.LINEARIZABLE if is_session else level)
