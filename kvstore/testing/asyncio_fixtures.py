"""The fixture for async tests. Loaded only if pytest-asyncio is active."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import TYPE_CHECKING

import pytest_asyncio

from kvstore.testing.freshness import CLIENT_TIMEOUT_S, EVERYTHING, Freshness

if TYPE_CHECKING:
    from kvstore import AsyncClient
    from kvstore.local import LocalCluster


@pytest_asyncio.fixture
async def kvstore_async_client(
    kvstore_cluster: LocalCluster, kvstore_freshness: Freshness
) -> AsyncIterator[AsyncClient]:
    """An AsyncClient of `kvstore_cluster`, which is empty when the test begins.

    The client runs on pytest-asyncio's event loop for function-scoped fixtures.
    """
    from kvstore import AsyncClient  # noqa: PLC0415 - not before a test asks for it

    async with AsyncClient(
        kvstore_cluster.endpoints, timeout_s=CLIENT_TIMEOUT_S, tls=kvstore_cluster.tls
    ) as client:
        if not kvstore_freshness.done:
            await client.delete_range(start=EVERYTHING)
            kvstore_freshness.done = True
        yield client
