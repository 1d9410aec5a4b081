"""Ranges in transactions on real nodes: what they return, and the anomalies that they rule out.

The anomalies are those of the Hermitage test suite, with predicates read by `txn.scan`.
"""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import dataclass
from random import Random

import pytest

from kvstore import (
    AsyncClient,
    AsyncTransaction,
    Client,
    Codec,
    Fence,
    Fenced,
    InvalidArgument,
    LocalCluster,
    TransactionConflict,
)
from kvstore.client.txn import range_reads
from kvstore.cluster.partition.ranges import partition_of_hash
from kvstore.codec.routing import key_hash

pytestmark = [pytest.mark.process, pytest.mark.timeout(120)]
Txn = AsyncTransaction[bytes]


@dataclass
class Table:
    """A client that sees only the test's keys, with x = 10 and y = 20, and free keys z and w."""

    kv: AsyncClient
    x: bytes
    y: bytes
    z: bytes
    w: bytes

    async def begin(self) -> Txn:
        return await self.kv.begin().__aenter__()


@pytest.fixture(params=["one partition", "ascending partitions", "descending partitions"])
async def table(cluster: LocalCluster, request: pytest.FixtureRequest) -> AsyncIterator[Table]:
    is_tagged = request.param == "one partition"
    prefix = f"ranges/{request.node.name}/" + "{tag}" * is_tagged
    async with AsyncClient(cluster.endpoints, timeout_s=30) as client:
        keys = [b"%02d" % number for number in range(40)]
        if not is_tagged:
            count = len((await client.cluster_map()).partitions)
            found = {partition_of_hash(key_hash(prefix.encode() + key), count): key for key in keys}
            keys = [found[each] for each in sorted(found, reverse="descending" in request.param)]
        kv = client.prefixed(prefix)
        await kv.put_many({keys[0]: "10", keys[1]: "20"})
        yield Table(kv, *keys[:4])


async def commits(txn: Txn) -> bool:
    try:
        await txn.commit()
    except TransactionConflict:
        return False
    return True


async def multiples_of_three(txn: Txn) -> list[bytes]:
    return [key for key, value in await txn.scan() if int(value) % 3 == 0]


@pytest.mark.parametrize("writes", [False, True])
async def test_predicate_many_preceders_cannot_happen(table: Table, writes: bool) -> None:
    txn = await table.begin()
    assert not await multiples_of_three(txn)
    await table.kv.put(table.z, "30")
    assert await multiples_of_three(txn) == [table.z]
    if writes:
        txn.put(table.w, "1")
    assert not await commits(txn)


@pytest.mark.parametrize("at_once", [False, True])
async def test_predicate_write_skew_cannot_happen(table: Table, at_once: bool) -> None:
    one, other = await table.begin(), await table.begin()
    assert await multiples_of_three(one) == await multiples_of_three(other) == []
    one.put(table.z, "30")
    other.put(table.w, "42")
    if at_once:
        assert not all(await asyncio.gather(commits(one), commits(other)))
    else:
        assert [await commits(one), await commits(other)] == [True, False]


async def test_read_skew_over_a_predicate_cannot_happen(table: Table) -> None:
    txn = await table.begin()
    assert await txn.count() == 2
    await table.kv.delete(table.x)
    await table.kv.put(table.z, "10")
    assert await txn.count() == 2
    assert not await commits(txn)


async def test_a_reader_does_not_close_a_cycle_of_two_writers(table: Table) -> None:
    writer, reader = await table.begin(), await table.begin()
    await writer.scan()
    await table.kv.increment(table.y, 5)
    assert dict(await reader.scan()) == {table.x: b"10", table.y: b"25"}
    assert await commits(reader)
    writer.put(table.x, "0")
    assert not await commits(writer)


async def test_only_one_concurrent_transaction_inserts_into_an_empty_range(
    table: Table, cluster: LocalCluster
) -> None:
    async def book(name: str) -> bool:
        async def if_free(txn: Txn) -> bool:
            if await txn.scan(prefix="room/"):
                return False
            txn.put(f"room/{name}", "9-10")
            return True

        async with AsyncClient(cluster.endpoints, timeout_s=60) as own:
            return await own.prefixed(table.kv._prefix).run(if_free)

    assert sum(await asyncio.gather(*(book(str(number)) for number in range(5)))) == 1
    assert await table.kv.count(prefix="room/") == 1


@pytest.mark.parametrize("reverse", [False, True])
async def test_a_scan_with_a_limit_conflicts_only_up_to_its_last_key(
    table: Table, reverse: bool
) -> None:
    await table.kv.put_many({"q/2": "", "q/4": "", "q/6": ""})
    before, behind = ("q/5", "q/3") if reverse else ("q/3", "q/5")
    for key, is_harmless in ((behind, True), ("q/4", False), (before, False)):
        txn = await table.begin()
        assert (await txn.scan(prefix="q/", limit=2, reverse=reverse))[-1] == (b"q/4", b"")
        await table.kv.put(key, "")
        assert await commits(txn) is is_harmless


async def test_scans_agree_with_a_dict(table: Table, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(range_reads, "PAGE_KEYS_MAX", 3)
    random, names = Random(1), [b"%02d" % number for number in range(40)]
    model = {table.x: b"10", table.y: b"20"} | dict.fromkeys(random.sample(names, 25), b"1")
    await table.kv.put_many(model)

    async def steps(txn: Txn, seed: int) -> dict[bytes, bytes]:
        random, mine = Random(seed), dict(model)
        for _ in range(6):
            key, (start, end) = random.choice(names), sorted(random.sample(names, 2))
            if random.random() < 0.2:
                txn.delete_range(start=start, end=end)
                mine = {key: value for key, value in mine.items() if not start <= key < end}
            txn.increment(key, 7)
            mine[key] = b"%d" % (int(mine.get(key, 0)) + 7)
            txn.delete(key := random.choice(names))
            mine.pop(key, None)
            start, limit, reverse = random.choice(names), random.choice([None, 1, 4]), seed % 2 > 0
            rows = sorted((each for each in mine.items() if each[0] >= start), reverse=reverse)
            assert await txn.scan(start=start, limit=limit, reverse=reverse) == rows[:limit]
            assert await txn.get(start) == mine.get(start)
        assert await txn.count() == len(mine)
        return mine

    for seed in range(4):
        model = await table.kv.run(lambda txn, seed=seed: steps(txn, seed))
        assert {key: value async for key, value in table.kv.scan()} == model


async def test_a_range_delete_in_a_transaction_is_fenced(table: Table) -> None:
    lock = table.kv._prefix + b"lock"
    await table.kv.put(table.y, "21", fence=Fence(lock, 2))

    async def clear(txn: Txn) -> None:
        txn.delete_range(start="")

    with pytest.raises(Fenced):
        await table.kv.run(clear, fence=Fence(lock, 1))
    assert await table.kv.count() == 2
    await table.kv.run(clear, fence=Fence(lock, 2))
    assert await table.kv.count() == 0


def test_the_blocking_client_applies_its_codec_to_ranges_in_transactions(
    cluster: LocalCluster,
) -> None:
    with Client(cluster.endpoints, timeout_s=30) as client:
        kv = client.prefixed("ranges/threads/").with_codec(Codec.JSON)
        kv.put_many({"a/1": [1], "a/2": [2], "b/1": [3]})
        with kv.begin() as txn:
            txn.delete_range(prefix="a/")
            txn.put("a/2", {"new": True})
            assert txn.scan(reverse=True) == [(b"b/1", [3]), (b"a/2", {"new": True})]
            assert (txn.count(prefix="a/"), txn.scan(limit=0), txn.count(end="")) == (1, [], 0)
            with pytest.raises(InvalidArgument, match="needs prefix, start or end"):
                txn.delete_range()
        assert list(kv.scan_keys()) == [b"a/2", b"b/1"]


def test_a_transactions_ranges_may_exceed_one_log_entry(cluster: LocalCluster) -> None:
    with Client(cluster.endpoints, timeout_s=60) as client:
        kv = client.prefixed("ranges/{limit}")
        kv.put_many({b"%05d" % number: b"" for number in range(10_001)})
        assert kv.run(lambda txn: txn.count(start="00001")) == 10_000
        assert kv.run(lambda txn: txn.count()) == 10_001
        kv.run(lambda txn: txn.delete_range(start=""))
        assert kv.count() == 0
