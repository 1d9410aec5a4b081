"""Scans on real nodes: consistent scans during writes, and scans across a node failure."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from kvstore import AsyncClient, Client, LocalCluster
from kvstore.errors import ScanExpired, Unavailable

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]

KEYS = [b"scans/%05d" % number for number in range(3000)]
VALUE = b"v" * 400


@pytest.fixture
async def kv(cluster: LocalCluster) -> AsyncIterator[AsyncClient]:
    async with AsyncClient(cluster.endpoints, timeout_s=20) as client:
        yield client


async def fill(kv: AsyncClient) -> None:
    await asyncio.gather(*(kv.put(key, VALUE) for key in KEYS))


@pytest.mark.parametrize("reverse", [False, True])
async def test_a_consistent_scan_ignores_concurrent_writes(kv: AsyncClient, reverse: bool) -> None:
    await fill(kv)
    scan = kv.scan_records(prefix=b"scans/", consistent=True, reverse=reverse)
    found = [await anext(scan)]
    await asyncio.gather(
        *(kv.delete(key) for key in KEYS[::3]),
        *(kv.put(key, b"newer") for key in KEYS[1::3]),
        *(kv.put(key + b"x", b"new") for key in KEYS[2::3]),
    )
    found += [entry async for entry in scan]
    assert [key for key, _ in found] == sorted(KEYS, reverse=reverse)
    assert {record.value for _, record in found} == {VALUE}
    assert set(scan.revisions) == set(range(16))
    newest = max(record.mod_revision for _, record in found)
    assert newest <= max(scan.revisions.values())
    assert await kv.delete_range(prefix=b"scans/") == 3000


async def test_after_a_node_dies_a_cursor_resumes_and_a_consistent_scan_may_expire(
    kv: AsyncClient, cluster: LocalCluster
) -> None:
    await fill(kv)
    scan = kv.scan_keys(prefix=b"scans/", limit=1000)
    found = [key async for key in scan]
    consistent = kv.scan(prefix=b"scans/", consistent=True)
    seen = [(await anext(consistent))[0]]
    cluster.kill("n2")
    try:
        found += [key async for key in kv.scan_keys(cursor=scan.cursor)]
        assert found == KEYS
        # The new leaders lack n2's views, so the scan fails unless it already had all their pages.
        try:
            seen += [key async for key, _ in consistent]
        except ScanExpired, Unavailable:
            assert seen == KEYS[: len(seen)]
        else:
            assert seen == KEYS
        assert await kv.count(prefix=b"scans/") == 3000
        assert await kv.delete_range(prefix=b"scans/") == 3000
    finally:
        cluster.start("n2")
    assert await kv.count(prefix=b"scans/") == 0


def test_a_thread_reads_what_another_client_has_just_written(cluster: LocalCluster) -> None:
    with (
        Client(cluster.endpoints, timeout_s=20) as writer,
        Client(cluster.endpoints, timeout_s=20) as reader,
    ):
        written = {}
        for number in range(30):
            written[key := b"thread/%02d" % number] = VALUE
            writer.put(key, VALUE)
            assert list(reader.scan(prefix="thread/")) == list(written.items())
            assert reader.count(prefix="thread/") == len(written)
            assert reader.get_many(written) == written
