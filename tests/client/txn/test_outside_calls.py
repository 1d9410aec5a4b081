"""A function of `run` that mixes its client and its `txn` loses no update."""

import asyncio

import pytest

from kvstore import AsyncClient, Client, Codec, DeadlineExceeded, Stale, TransactionConflict
from kvstore.codec.record import encode_record
from tests.support.both_clients import blocking, run_program, with_both_clients
from tests.support.usage import another_client

KEY = "{t}balance"


async def by_get(kv):
    return await kv.get(KEY)


async def by_get_at_another_level(kv):
    return await kv.get(KEY, consistency=Stale(60))


async def by_get_record(kv):
    return getattr(await kv.get_record(KEY), "value", None)


async def by_read(kv):
    return getattr((await kv.read(KEY)).record, "value", None)


async def by_get_many(kv):
    return (await kv.get_many(key for key in (KEY, "other"))).get(KEY)


async def by_get_many_records(kv):
    return getattr((await kv.get_many_records([KEY])).get(KEY), "value", None)


async def by_a_view(kv):
    return await kv.prefixed("{t}").with_codec(Codec.JSON).get("balance")


READS = [
    *(by_get, by_get_at_another_level, by_get_record, by_read),
    *(by_get_many, by_get_many_records, by_a_view),
]


@pytest.fixture
def endpoints(background):
    return background.cluster.endpoints


@with_both_clients
@pytest.mark.parametrize("read", READS)
@pytest.mark.parametrize("before", [None, 100])
def test_a_key_that_is_read_outside_and_then_written_is_validated(kind, endpoints, read, before):
    async def program(kv, read, before):
        async def withdraw(txn):
            seen.append(int(await read(kv) or 0))
            if len(seen) == 1:
                await another_client(kv).increment(KEY, 50)
            txn.put(KEY, str(seen[-1] - 30))

        seen = []
        if before:
            await kv.put(KEY, str(before))
        await kv.run(withdraw)
        return int(await kv.get(KEY))

    read = blocking(read) if kind is Client else read
    assert run_program(program, kind, endpoints, read, before) == (before or 0) + 50 - 30


async def by_scan(kv):
    return {key: int(value) async for key, value in kv.scan(prefix="{t}")}


async def by_scan_records(kv):
    return {key: int(record.value) async for key, record in kv.scan_records(prefix="{t}")}


async def by_a_scan_of_a_view(kv):
    view = kv.prefixed("{t}").with_codec(Codec.JSON)
    return {b"{t}" + key: value async for key, value in view.scan()}


@with_both_clients
@pytest.mark.parametrize("scan", [by_scan, by_scan_records, by_a_scan_of_a_view])
def test_a_key_that_is_scanned_outside_and_then_written_is_validated(kind, endpoints, scan):
    async def program(kv, scan):
        async def withdraw(txn):
            seen.append(await scan(kv))
            await another_client(kv).increment("{t}unwritten")
            if len(seen) == 1:
                await another_client(kv).increment(KEY, 50)
            await kv.put("{t}own", "1")
            txn.put("{t}own", "2")
            txn.put(KEY, str(seen[-1][KEY.encode()] - 30))

        seen = []
        await kv.put_many({KEY: "100", "{t}own": "0", "{t}unwritten": "0"})
        await kv.run(withdraw)
        return int(await kv.get(KEY)), len(seen)

    scan = blocking(scan) if kind is Client else scan
    assert run_program(program, kind, endpoints, scan) == (100 + 50 - 30, 2)


@with_both_clients
def test_neither_a_lock_nor_another_validated_key_hides_a_lost_update(kind, endpoints):
    async def program(kv):
        async def transfer(txn):
            seen.append(int(await kv.get("{t}bob")))
            if len(seen) == 1:
                await another_client(kv).increment("{t}bob", 50)
            txn.put("{t}ada", str(int(await txn.get("{t}ada")) - 30))
            txn.put("{t}bob", str(seen[-1] + 30))

        seen = []
        await kv.put_many({"{t}ada": "100", "{t}bob": "0"})
        async with kv.lock("nightly"):
            await kv.run(transfer)
        return list((await kv.get_many(["{t}ada", "{t}bob"])).values())

    assert run_program(program, kind, endpoints) == [b"70", b"80"]


@pytest.mark.parametrize(
    "write",
    [
        lambda txn: txn.put(KEY, "-1"),
        lambda txn: txn.delete(KEY),
        lambda txn: txn.delete_range(prefix="{t}"),
    ],
)
async def test_each_put_or_delete_relies_on_a_read_by_a_task_of_the_function(cluster, kv, write):
    async def take_the_last(txn):
        seen.extend(await asyncio.gather(kv.get(KEY)))
        if seen[-1] == b"1":
            await another_client(kv).put(KEY, "0")
            write(txn)

    seen = []
    await kv.put(KEY, "1")
    await kv.run(take_the_last)
    assert (seen, await kv.get(KEY)) == ([b"1", b"0"], b"0")


@with_both_clients
def test_the_function_runs_once_unless_a_key_that_it_writes_has_changed(kind, endpoints):
    async def program(kv):
        async def work(txn):
            calls.append(await kv.get_many(["{t}copy", "{t}own", "{t}rate"]))
            await another_client(kv).increment("{t}rate")
            await kv.put("{t}own", "outside")
            txn.put("{t}own", "inside")
            txn.put("{t}copy", "1")
            txn.increment("{t}hits")
            await kv.get("{t}hits")
            await another_client(kv).increment("{t}hits")

        calls = []
        await kv.run(work)
        return len(calls)

    assert run_program(program, kind, endpoints) == 1


async def test_a_write_by_a_task_of_the_function_causes_no_conflict(kv):
    async def work(txn):
        await asyncio.gather(kv.get(KEY))
        calls.extend(await asyncio.gather(kv.increment(KEY)))
        txn.increment(KEY, 10)

    calls = []
    await kv.run(work)
    assert (calls, await kv.get(KEY)) == ([1], b"11")


@with_both_clients
@pytest.mark.parametrize("next_step", ["touch", "get"])
@pytest.mark.parametrize("before", [None, 100])
def test_neither_a_touch_nor_a_second_read_hides_a_lost_update(kind, endpoints, next_step, before):
    async def program(kv, next_step, before):
        async def withdraw(txn):
            seen.append(int(await kv.get(KEY) or 0))
            if len(seen) == 1:
                await another_client(kv).increment(KEY, 50)
            await (kv.touch(KEY, 60) if next_step == "touch" else kv.get(KEY))
            txn.put(KEY, str(seen[-1] - 30))

        seen = []
        if before:
            await kv.put(KEY, str(before))
        await kv.run(withdraw)
        return int(await kv.get(KEY))

    assert run_program(program, kind, endpoints, next_step, before) == (before or 0) + 50 - 30


async def test_the_reads_of_other_tasks_and_clients_are_not_validated(cluster, kv):
    async def work(txn):
        calls.append(await stranger.get(KEY))
        has_begun.set()
        await reader
        await stranger.put(KEY, "changed")
        txn.put(KEY, "blind")

    async def read():
        await has_begun.wait()
        await kv.get(KEY)

    calls, has_begun = [], asyncio.Event()
    reader = asyncio.create_task(read())
    async with AsyncClient(cluster.endpoints) as stranger:
        await kv.run(work)
    assert len(calls) == 1


def test_a_read_from_the_near_cache_is_validated(endpoints):
    def withdraw(txn):
        seen.append(int(kv.get(KEY, consistency="session")))
        if len(seen) == 1:
            rival.increment(KEY, 50)
        txn.put(KEY, str(seen[-1] - 30))

    seen = []
    with (
        Client(endpoints, near_cache_bytes=1 << 20, timeout_s=30) as kv,
        Client(endpoints) as rival,
    ):
        kv.put(KEY, "100")
        while not kv.near_cache_status().hits:
            kv.get(KEY, consistency="session")
        kv.run(withdraw)
        assert kv.get(KEY) == b"120"


async def test_a_stale_read_that_misses_the_functions_own_write_causes_no_conflict(cluster, kv):
    async def work(txn):
        calls.append(await kv.put(KEY, "new"))
        kv._core.keys_in_use.note_read(KEY.encode(), encode_record(b"old", 1, 1, 1), Stale(60))
        txn.put(KEY, "last")

    calls = []
    await kv.put(KEY, "old")
    await kv.run(work)
    assert len(calls) == 1


@pytest.mark.parametrize("writes_outside", [False, True])
async def test_a_conflict_mentions_other_effects_only_if_there_were_any(kv, writes_outside):
    async def pay(txn):
        txn.put(KEY, await txn.get(KEY) or "0")
        await another_client(kv).increment(KEY)
        if writes_outside:
            await kv.increment("{t}ids")

    # The timeout may pass between two attempts, or during the last one.
    with pytest.raises((TransactionConflict, DeadlineExceeded)) as caught:
        await kv.run(pay, timeout_s=0.5)
    text = " ".join([str(caught.value), *getattr(caught.value, "__notes__", ())])
    assert ("wrote through the client" in text) == writes_outside


async def test_the_timeout_of_a_retry_says_that_there_were_conflicts(kv):
    async def work(txn):
        txn.put("{t}copy", await txn.get(KEY) or "")
        if await another_client(kv).increment(KEY) == 2:
            await asyncio.sleep(1.1)

    with pytest.raises(DeadlineExceeded, match=r"This was attempt 2\."):
        await kv.run(work, timeout_s=1)
