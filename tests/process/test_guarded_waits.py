"""Locks and watches on a cluster that requires users."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from kvstore import Fenced
from kvstore.security.access import Role
from tests.support.guarded import Guarded, guarded

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]

LOCK = b"{jobs}lock"


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Guarded]:
    """Alice has only the rights that docs/security.md names for a lock."""
    async with guarded(tmp_path) as running:
        await running.make("alice", Role("locker", read=(LOCK,), write=(LOCK,)))
        yield running


async def test_the_rights_for_a_lock_are_enough_to_wait_for_it_and_to_fence(
    cluster: Guarded,
) -> None:
    async with cluster.client("alice") as kv:
        second = kv.lock(LOCK, timeout_s=60)
        async with kv.lock(LOCK) as first:
            fence, waiting = first.fence, asyncio.create_task(second.acquire())
            while not await kv.count(prefix=LOCK + b"/queue/"):
                await asyncio.sleep(0.01)
        await waiting
        with pytest.raises(Fenced):
            await kv.put(LOCK + b"/report", "late", fence=fence)
        await second.release()
