"""Receipts, which tell a caller which node served an operation, and from which state."""

import asyncio
from typing import Any

import pytest

from kvstore import AsyncClient, Client, Consistency, Get, Put, Receipt, Stale
from kvstore.errors import ConditionFailed, InvalidArgument
from kvstore.generated.kvstore.v1 import kv_pb2
from tests.client import fake_cluster as fake
from tests.client.background import BackgroundCluster
from tests.client.fake_cluster import FakeCluster, dispatcher_of

pytestmark = pytest.mark.usefixtures("scans_by_leaders")

WRITES: dict[str, tuple[tuple[Any, ...], dict[str, Any]]] = {
    "put": (("key", "1"), {}),
    "put with conditions": (("key", "1"), {"if_absent": True, "return_previous": True}),
    "delete": (("key",), {}),
    "delete with conditions": (("key",), {"return_previous": True}),
    "increment": (("key",), {}),
    "append": (("key", "1"), {}),
    "touch": (("key", 5), {}),
    "put_many": (({"key": "1"},), {}),
    "put_many with a lifetime": (({"key": "1"},), {"ttl": 5}),
    "transaction": (([], [Put("key", "1"), Get("key")]), {}),
}


def current_receipt(cluster: FakeCluster, key: bytes) -> Receipt:
    """Returns the receipt that a linearizable operation on `key` would get now."""
    number = cluster.partition_of(key)
    partition = cluster.partitions[number]
    leader, revision = cluster.nodes[partition.leader].name, partition.revision
    return Receipt(leader, number, 7, revision, revision + 1, Consistency.LINEARIZABLE)


@pytest.mark.parametrize("name", WRITES)
async def test_every_kind_of_write_returns_a_receipt(
    kv: AsyncClient, cluster: FakeCluster, name: str
) -> None:
    arguments, options = WRITES[name]
    receipts: list[Receipt] = []
    await getattr(kv, name.split(maxsplit=1)[0])(*arguments, **options, receipts=receipts)
    assert receipts == [current_receipt(cluster, b"key")]


@pytest.mark.parametrize("name", WRITES)
def test_the_sync_client_returns_the_same_receipts(
    background: BackgroundCluster, name: str
) -> None:
    arguments, options = WRITES[name]
    receipts: list[Receipt] = []
    with Client(background.cluster.endpoints) as kv:
        getattr(kv, name.split(maxsplit=1)[0])(*arguments, **options, receipts=receipts)
    assert receipts == [current_receipt(background.cluster, b"key")]


async def test_a_write_whose_condition_fails_returns_a_receipt_too(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    receipts: list[Receipt] = []
    with pytest.raises(ConditionFailed):
        await kv.put("key", "1", if_revision=5, receipts=receipts)
    assert receipts == [current_receipt(cluster, b"key")]


async def test_batched_writes_add_their_receipt_once_to_each_list(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    await kv.put("key", "0")
    asked: list[list[Receipt]] = [[], []]
    writes = [kv.put("key", str(i), receipts=asked[i % 2] if i < 4 else None) for i in range(9)]
    await asyncio.gather(*writes)
    assert asked == [[current_receipt(cluster, b"key")]] * 2, "a list is given the receipt once"


async def test_a_retried_write_returns_only_the_receipt_of_the_final_response(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    await kv.put("key", "0")
    receipts: list[Receipt] = []
    cluster.leader_of(b"key").faults += [fake.apply_then_abort, fake.apply_then_abort]
    await kv.put("key", "1", receipts=receipts)
    assert receipts == [current_receipt(cluster, b"key")]


async def test_a_write_rejected_as_invalid_returns_no_receipt(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    for node in cluster.nodes.values():
        node.always = fake.every_section(kv_pb2.SECTION_STATUS_INVALID, "a rule")
    receipts: list[Receipt] = []
    with pytest.raises(InvalidArgument, match="a rule"):
        await kv.put("key", "1", receipts=receipts)
    assert receipts == []


async def test_writes_split_over_several_sections_each_get_their_own_receipt(
    kv: AsyncClient, cluster: FakeCluster, patient: None
) -> None:
    """Each write fills most of a section, so they are split up and sent one after another."""
    receipts: list[list[Receipt]] = [[] for _ in range(5)]
    values = [bytes((1 << 20) - 1)] * 5
    await asyncio.gather(
        *(kv.put("key", value, receipts=each) for value, each in zip(values, receipts, strict=True))
    )
    revisions = [each.revision for (each,) in receipts]
    assert revisions == sorted(revisions)
    assert len(set(revisions)) > 1


@pytest.mark.parametrize("level", [Consistency.LINEARIZABLE, Consistency.SESSION, Stale(5.0)])
async def test_multi_key_operations_return_one_receipt_per_partition(
    kv: AsyncClient, cluster: FakeCluster, level: Any
) -> None:
    keys = [f"key-{number}" for number in range(40)]
    written: list[Receipt] = []
    await kv.put_many(dict.fromkeys(keys, "v"), receipts=written)
    assert sorted(each.partition for each in written) == [0, 1, 2, 3]
    read: list[Receipt] = []
    assert len(await kv.get_many(keys, consistency=level, receipts=read)) == 40
    assert sorted(each.partition for each in read) == [0, 1, 2, 3]
    for before in written:
        (after,) = (each for each in read if each.partition == before.partition)
        assert (after.revision, after.index) == (before.revision, before.index)
        assert after.level == ("stale" if isinstance(level, Stale) else level)
        assert after.age_s == (0.007 if isinstance(level, Stale) else None)


@pytest.mark.parametrize("scan", ["scan", "scan_keys", "scan_records"])
@pytest.mark.parametrize("level", ["linearizable", "session", Stale(5.0)])
async def test_a_scan_returns_one_receipt_per_page(
    kv: AsyncClient, cluster: FakeCluster, scan: str, level: Any
) -> None:
    await kv.put_many({f"key-{number}": "v" for number in range(40)})
    cluster.page_keys_max = 5
    receipts: list[Receipt] = []
    found = [e async for e in getattr(kv, scan)(consistency=level, receipts=receipts)]
    pages = [-(-len(partition.data) // 5) for partition in cluster.partitions]
    assert len(found) == 40
    given = [sum(each.partition == number for each in receipts) for number in range(4)]
    assert given == pages
    assert {each.level for each in receipts} == {"stale" if isinstance(level, Stale) else level}


async def test_a_consistent_scan_and_a_count_return_receipts_too(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    await kv.put_many({f"key-{number}": "v" for number in range(40)})
    scanned: list[Receipt] = []
    scan = kv.scan(consistent=True, receipts=scanned)
    assert len([entry async for entry in scan]) == 40
    assert {each.partition: each.revision for each in scanned} == scan.revisions
    counted: list[Receipt] = []
    assert await kv.count(receipts=counted) == 40
    assert sorted(each.partition for each in counted) == [0, 1, 2, 3]


async def test_the_receipts_argument_must_be_a_list(kv: AsyncClient, cluster: FakeCluster) -> None:
    bad: Any = ()
    words = "receipts must be a list to append to, or None, not tuple"
    for name, (arguments, options) in WRITES.items():
        with pytest.raises(InvalidArgument, match=words):
            await getattr(kv, name.split()[0])(*arguments, **options, receipts=bad)
    with pytest.raises(InvalidArgument, match=words):
        await kv.get_many(["key"], receipts=bad)
    with pytest.raises(InvalidArgument, match=words):
        kv.scan(receipts=bad)
    with pytest.raises(InvalidArgument, match=words):
        await kv.count(receipts=bad)
    assert cluster.calls == 0


async def test_the_next_section_does_not_inherit_the_request_for_a_receipt(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    """The hot path does not decode the position in a response unless a receipt is requested."""
    await asyncio.gather(*(kv.put("key", str(number)) for number in range(9)))
    await kv.put("key", "last", receipts=[])
    queue = dispatcher_of(kv).writes.queues[cluster.partition_of(b"key")]
    assert not queue.section.wants_receipt
