"""Prefixed clients, which add their prefix to keys and strip it from results."""

import pytest

from kvstore import (
    AsyncClient,
    BatchFailed,
    Client,
    Compare,
    Get,
    Increment,
    InvalidArgument,
    NotANumber,
    Put,
)
from tests.client import fake_cluster as fake
from tests.client.background import BackgroundCluster
from tests.client.fake_cluster import FakeCluster


@pytest.fixture
async def app(kv: AsyncClient) -> AsyncClient:
    """A client with the prefix {app}/, in a cluster that also has keys outside the prefix."""
    await kv.put_many({"a": "-", "{app}": "-", "{app}0": "-", "z": "-"})
    return kv.prefixed("{app}/")


async def test_single_key_operations_add_the_prefix(app: AsyncClient, cluster: FakeCluster) -> None:
    await app.put("name", "Ada")
    await app.put("count", "1", if_absent=True)
    assert await app.increment("count") == 2
    assert await app.append("name", "!") == 4
    assert cluster.data[b"{app}/name"] == b"Ada!"
    assert await app.get("name") == await app.get("name", consistency="session") == b"Ada!"
    answer = await app.read("name")
    assert answer.value == b"Ada!"
    assert app.index_of(b"name") == answer.receipt.index
    assert await app.ttl("name") is None
    assert (await app.locate("name")).key == b"name"
    assert await app.delete("name") is True
    assert b"{app}/name" not in cluster.data


async def test_multi_key_results_and_errors_omit_the_prefix(
    app: AsyncClient, cluster: FakeCluster
) -> None:
    assert set(await app.put_many({"x": "1", "y": "2"})) == {b"x", b"y"}
    assert set(await app.put_many({"z": "3"}, ttl=60)) == {b"z"}
    assert await app.get_many(["y", "x", "a"]) == {b"y": b"2", b"x": b"1"}
    assert set(await app.get_many_records(["x"], consistency="session")) == {b"x"}
    for node in cluster.nodes.values():
        node.always = fake.every_section(5, "as told")
    with pytest.raises(BatchFailed, match=r"b'x'") as caught:
        await app.put_many({"x": "1"})
    assert set(caught.value.failed) == {b"x"}


async def test_range_operations_stay_within_the_prefix(kv: AsyncClient, app: AsyncClient) -> None:
    keys = [b"%d" % number for number in range(8)]
    await app.put_many(dict.fromkeys(keys, b"v"))
    assert [key async for key in app.scan_keys()] == keys
    assert [key async for key in app.scan_keys(reverse=True, limit=2)] == [b"7", b"6"]
    assert [key async for key, _ in app.scan(start="2", end="4")] == [b"2", b"3"]
    assert [key async for key, _ in app.scan_records(prefix="5")] == [b"5"]
    assert await app.count() == 8
    assert await app.count(end="3") == 3
    assert await app.delete_range(start="") == 8
    assert await kv.count() == 4


async def test_a_cursor_resumes_in_a_client_with_the_same_prefix_or_none(
    kv: AsyncClient, app: AsyncClient
) -> None:
    await app.put_many(dict.fromkeys("abcd", b"v"))
    first = app.scan_keys(limit=2)
    assert [key async for key in first] == [b"a", b"b"]
    assert [key async for key in app.scan_keys(cursor=first.cursor)] == [b"c", b"d"]
    rest = [key async for key in kv.scan_keys(cursor=first.cursor)]
    assert rest == [b"{app}/c", b"{app}/d"]
    everything = kv.scan_keys(limit=1)
    assert [key async for key in everything] == [b"a"]
    with pytest.raises(InvalidArgument, match=r"covers keys outside the prefix b'{app}/'"):
        app.scan(cursor=everything.cursor)


async def test_a_transaction_adds_the_prefix_to_its_keys(kv: AsyncClient, app: AsyncClient) -> None:
    done = await app.transaction([Compare.absent("a")], [Put("a", "1"), Get("a")])
    assert done.succeeded
    assert await kv.get("{app}/a") == b"1"
    with pytest.raises(NotANumber, match="operation 1 of"):
        await app.transaction(then=[Put("a", "no number"), Increment("a")])


async def test_a_lock_uses_the_prefixed_key_for_its_record_and_its_fence(
    kv: AsyncClient, app: AsyncClient
) -> None:
    async with app.lock("nightly") as lock:
        assert lock.name == b"nightly"
        assert await kv.exists("{app}/nightly")
        assert lock.fence.lock == b"{app}/nightly"
        await app.put("report", "done", fence=lock.fence)
    assert await kv.get("{app}/nightly") is None


async def test_prefixed_clients_nest_and_closing_one_leaves_the_parent_open(
    kv: AsyncClient,
) -> None:
    async with kv.prefixed("a/").prefixed(b"b/") as inner:
        await inner.put("c", "1")
    assert "prefix b'a/b/'" in repr(inner)
    assert await kv.get("a/b/c") == b"1"
    with pytest.raises(InvalidArgument, match="prefix must be bytes or str, not int"):
        kv.prefixed(5)  # type: ignore[arg-type]


def test_the_sync_client_supports_prefixes(background: BackgroundCluster) -> None:
    app = Client(background.cluster.endpoints, timeout_s=20).prefixed("app/")
    with app:
        app.put_many(dict.fromkeys("abc", b"v"))
    scan = app.scan_keys(limit=2)
    assert list(scan) == [b"a", b"b"]
    assert list(app.scan_keys(cursor=scan.cursor)) == [b"c"]
    with app.lock("nightly") as lock:
        assert lock.fence.lock == b"app/nightly"
