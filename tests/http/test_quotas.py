"""Requests take turns, and the gateway keeps a bounded number of clients."""

import asyncio
from contextlib import aclosing
from dataclasses import replace
from types import SimpleNamespace

import pytest

from kvstore import Change, ChangeKind, PermissionDenied, ResourceExhausted
from kvstore.gateways.http.backlog import Backlog, Backlogs
from kvstore.gateways.http.capacity import Quota, ReadQuota
from kvstore.gateways.http.limits import TOKENS_MAX
from kvstore.gateways.http.logins import Logins
from kvstore.security.access import new_token
from tests.http.support import basic
from tests.support.virtual_time import run
from tests.support.waiting import until


class OpenCluster:
    """A cluster without users, which counts its open clients."""

    def __init__(self) -> None:
        self.clients = self.opened = 0

    def connect(self, _token: str | None) -> OpenCluster:
        self.clients += 1
        self.opened += 1
        return self

    async def _needs_login(self) -> bool:
        return False

    async def cluster_map(self) -> SimpleNamespace:
        settings = SimpleNamespace(key_bytes_max=1, value_bytes_max=1)
        return SimpleNamespace(cluster_id="a", partitions=[0], settings=settings)

    async def aclose(self) -> None:
        self.clients -= 1

    def logins(self, *, allows_anonymous: bool = True) -> aclosing[Logins]:
        first_map = OpenCluster.cluster_map
        return aclosing(Logins(self.connect, first_map, 60, allows_anonymous=allows_anonymous))


async def nothing(_login: object) -> None:
    pass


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


@pytest.mark.parametrize("is_outage", [False, True])
def test_a_patient_read_waits_only_while_others_succeed(is_outage: bool) -> None:
    async def read(reads: ReadQuota) -> None:
        async with reads.turn(None, is_patient=True):
            await asyncio.sleep(1)
            if is_outage:
                raise TimeoutError

    async def refused() -> int:
        reads = ReadQuota(2, "reads", timeout_s=4.5)
        results = await asyncio.gather(*(read(reads) for _ in range(100)), return_exceptions=True)
        return sum(isinstance(each, ResourceExhausted) for each in results)

    assert run(refused()) == (90 if is_outage else 0)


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
    cluster, token = OpenCluster(), new_token()
    async with cluster.logins() as logins:
        headers = [f"bearer {token}", basic(token), basic(f"{token}\n")] * 3
        await asyncio.gather(*(logins.run(header, nothing) for header in headers))
        assert cluster.clients == 1
    assert cluster.clients == 0


async def test_a_further_token_replaces_only_an_idle_one() -> None:
    cluster, running = OpenCluster(), []

    async def hold(_login: object) -> None:
        running.append(asyncio.Event())
        await running[-1].wait()

    async with cluster.logins() as logins, asyncio.TaskGroup() as tasks:
        for _ in range(TOKENS_MAX):
            tasks.create_task(logins.run(f"Bearer {new_token()}", hold))
        await until(lambda: len(running) == TOKENS_MAX)
        with pytest.raises(ResourceExhausted, match="different tokens"):
            await logins.run(f"Bearer {new_token()}", nothing)
        running[7].set()
        await asyncio.sleep(0)
        await logins.run(f"Bearer {new_token()}", nothing)
        await until(lambda: cluster.clients == len(logins) == TOKENS_MAX)
        for each in running:
            each.set()


async def test_most_of_a_few_too_many_tokens_in_rotation_keep_their_clients() -> None:
    cluster, headers = OpenCluster(), [f"Bearer {new_token()}" for _ in range(TOKENS_MAX + 12)]
    async with cluster.logins() as logins:
        for header in headers * 10:
            await logins.run(header, nothing)
    assert cluster.opened < 5 * len(headers)


async def test_a_public_gateway_refuses_all_once_the_cluster_requires_no_login() -> None:
    async with OpenCluster().logins(allows_anonymous=False) as logins:
        for header in (None, f"Bearer {new_token()}", basic(new_token()), basic("secret")):
            with pytest.raises(PermissionDenied, match="--allow-anonymous"):
                await logins.run(header, nothing)
