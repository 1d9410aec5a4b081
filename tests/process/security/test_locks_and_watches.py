"""Locks and watches on a cluster that requires authentication."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from kvstore import Fenced, PermissionDenied, Unauthenticated
from kvstore.client.admin.access import UserManager
from kvstore.security import wrong_tokens
from kvstore.security.access import Role
from tests.support.guarded import AuthCluster, auth_cluster

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]

LOCK = b"{jobs}lock"


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[AuthCluster]:
    """Alice has only the rights that docs/operate/security.md names for a lock."""
    async with auth_cluster(tmp_path) as running:
        await running.create_user("alice", Role("locker", read=(LOCK,), write=(LOCK,)))
        yield running


async def test_the_permissions_for_a_lock_suffice_to_wait_for_it_and_to_fence(
    cluster: AuthCluster,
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


async def test_waiting_calls_with_a_revoked_token_fail_as_unauthenticated_despite_throttling(
    cluster: AuthCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(wrong_tokens, "DELAY_S_MIN", wrong_tokens.DELAY_S_MAX)
    await cluster.create_user("root", Role("admin", is_admin=True))
    async with (
        cluster.client("root") as root,
        cluster.client("alice") as kv,
        kv.watch(LOCK + b"/watched") as changes,
    ):
        await kv.put(LOCK, "another holder", ttl=3600)
        waits = [
            asyncio.ensure_future(changes.take()),
            asyncio.ensure_future(kv.wait_for(LOCK, "gone", timeout_s=60)),
            asyncio.ensure_future(kv.lock(LOCK, timeout_s=60).acquire()),
        ]
        while not await kv.count(prefix=LOCK + b"/queue/"):
            await asyncio.sleep(0.01)
        await UserManager(root).revoke_token("alice")
        ends = await asyncio.wait_for(asyncio.gather(*waits, return_exceptions=True), 90)
        assert [type(end) for end in ends] == [Unauthenticated] * 3
        with pytest.raises(Unauthenticated):
            await kv.get(LOCK)


async def test_a_near_cache_serves_a_user_with_many_prefixes_even_after_one_is_revoked(
    cluster: AuthCluster,
) -> None:
    async def until_cached(keys: list[bytes]) -> None:
        hits = 0
        while hits < len(keys):
            before = kv.near_cache_status().hits
            for key in keys:
                await kv.get(key, consistency="session")
            hits = kv.near_cache_status().hits - before
            await asyncio.sleep(0.05)

    tenants = tuple(b"tenant/%02d/" % number for number in range(40))
    keys = [tenant + name for tenant in tenants for name in (b"a", b"b")]
    await cluster.create_user("root", Role("admin", write=tenants, is_admin=True))
    await cluster.create_user("app", Role("tenants", read=tenants))
    async with (
        asyncio.timeout(120),
        cluster.client("root") as root,
        cluster.client("app", near_cache_bytes=1 << 20) as kv,
    ):
        await until_cached(keys)
        await UserManager(root).set_role(Role("tenants", read=tenants[1:]))
        with pytest.raises(PermissionDenied):  # noqa: PT012 - until the cache has noticed
            while True:
                await kv.get(keys[0], consistency="session")
                await asyncio.sleep(0.05)
        await until_cached(keys[2:])
        await root.put(keys[2], "new")
        while await kv.get(keys[2], consistency="session") != b"new":
            await asyncio.sleep(0.05)
