"""Requests take turns, and the gateway keeps a bounded number of clients."""

from __future__ import annotations

import asyncio
from contextlib import aclosing
from dataclasses import replace
from types import SimpleNamespace

import pytest

from kvstore import Change, ChangeKind, PermissionDenied, ResourceExhausted
from kvstore.http.backlog import Backlog, Backlogs
from kvstore.http.capacity import Quota, ReadQuota
from kvstore.http.limits import TOKENS_MAX
from kvstore.http.logins import Logins
from kvstore.security.login import new_token
from tests.support.waiting import until


class OpenCluster:
    """A cluster without users, which counts its open clients."""

    def __init__(self) -> None:
        self.clients = 0

    def connect(self, _token: str | None) -> OpenCluster:
        self.clients += 1
        return self

    async def cluster_map(self) -> SimpleNamespace:
        settings = SimpleNamespace(value_bytes_max=1)
        return SimpleNamespace(cluster_id="a", partitions=[0], settings=settings)

    async def aclose(self) -> None:
        self.clients -= 1


async def test_small_amounts_do_not_overtake_a_large_one() -> None:
    quota = Quota(10, "tests", 60)
    await quota.acquire(5)
    large = asyncio.create_task(quota.acquire(20))
    await until(lambda: quota.waiting)
    assert not quota.try_acquire(1)
    quota.release(5)
    await large
    assert quota.used == 20


async def test_reads_of_an_unavailable_partition_leave_room_for_other_partitions() -> None:
    reads = ReadQuota(2, "reads", timeout_s=0)
    async with reads.turn(None), reads.turn(0), reads.turn(0), reads.turn(1):
        with pytest.raises(ResourceExhausted, match="too many reads"):
            await reads.turn(None).__aenter__()


def test_watches_share_changes_and_the_slowest_is_dropped() -> None:
    shared = Backlogs(25_000)
    slow, *fast = (Backlog(shared) for _ in range(10))
    for second in range(4):
        changes = [Change(ChangeKind.PUT, b"a", bytes(10_000), second, 0)]
        for backlog in (slow, *fast):
            backlog.add([replace(changes[0])], second)
        assert slow.dropped.is_set() == (second >= 2)
        for backlog in fast:
            assert backlog.peek() == changes
            backlog.remove(1)
    assert (slow.peek(), shared.size_bytes, shared.members) == ([], 0, set())


async def test_concurrent_requests_with_one_token_share_a_client() -> None:
    cluster, header = OpenCluster(), f"bearer {new_token()}"
    async with aclosing(Logins(cluster.connect, 60, allows_anonymous=True)) as logins:
        await asyncio.gather(*(logins.acquire(header) for _ in range(10)))
        assert cluster.clients == 1
    assert cluster.clients == 0


async def test_a_further_token_replaces_only_an_idle_one() -> None:
    cluster = OpenCluster()
    async with aclosing(Logins(cluster.connect, 60, allows_anonymous=True)) as logins:
        busy = [await logins.acquire(f"Bearer {new_token()}") for _ in range(TOKENS_MAX)]
        with pytest.raises(ResourceExhausted, match="different tokens"):
            await logins.acquire(f"Bearer {new_token()}")
        logins.release(busy[7])
        await logins.acquire(f"Bearer {new_token()}")
        await until(lambda: cluster.clients == len(logins) == TOKENS_MAX)


async def test_a_public_gateway_refuses_all_once_the_cluster_requires_no_login() -> None:
    async with aclosing(Logins(OpenCluster().connect, 60, allows_anonymous=False)) as logins:
        for header in (None, f"Bearer {new_token()}"):
            with pytest.raises(PermissionDenied, match="--allow-anonymous"):
                await logins.acquire(header)
