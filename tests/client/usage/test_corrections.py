"""Programs written from habit get the result that they expect, or an error."""

import asyncio
import json
import math
from dataclasses import replace

import pytest

from kvstore import (
    BatchFailed,
    Client,
    Codec,
    Compare,
    ConditionFailed,
    Fence,
    Fenced,
    InvalidArgument,
    Put,
    ScanExpired,
    Unavailable,
)
from kvstore.client.values import ByKey
from kvstore.codec.tokens import decode_cursor, encode_cursor
from kvstore.generated.kvstore.v1 import kv_pb2
from tests.client.fake_cluster import every_section
from tests.support.both_clients import run_program, with_both_clients
from tests.support.waiting import until


@pytest.fixture(params=with_both_clients.args[1])
def run(request, background):
    """Runs a program with each of the two clients."""
    return lambda program: run_program(program, request.param, background.cluster.endpoints)


def test_results_are_true_only_if_the_call_succeeded_or_found_the_key(run):
    async def program(kv):
        claim = [Compare.absent("name")], [Put("name", "ada")]
        assert not await kv.read("name")
        assert await kv.transaction(*claim)
        assert not await kv.transaction(*claim)
        assert await kv.read("name")
        assert await kv.delete("name", return_previous=True)
        assert not await kv.delete("name", return_previous=True)

    run(program)


def test_a_blocking_scan_is_a_condition_and_a_container_like_a_list(background):
    with Client(background.cluster.endpoints) as kv:
        kv.put_many({"a": "1", "b": "2"})
        assert not kv.scan(prefix="absent")
        scan = kv.scan_keys()
        assert scan
        assert list(kv.scan_keys(cursor=scan.cursor)) == list(scan) == [b"a", b"b"]
        assert scan
        assert "b" in kv.scan_keys()
        assert "b" in kv.scan()
        assert (b"b", b"2") in kv.scan()
        assert "c" not in kv.scan_keys()


def test_a_scan_that_has_failed_does_not_look_complete(run):
    async def program(kv):
        await kv.put_many({"a": "not JSON", "b": "2"})
        scan = kv.with_codec(Codec.JSON).scan()
        with pytest.raises(InvalidArgument):
            await anext(scan)
        with pytest.raises(ScanExpired):
            await anext(scan, None)

    run(program)


def test_a_cursor_continues_only_the_range_that_the_caller_names(run):
    async def program(kv):
        await kv.put_many({f"{user}/{n}": user for user in ("ada", "bob") for n in range(3)})
        first = kv.scan_keys(prefix="bob/", cursor=None, limit=1)
        assert [key async for key in first] == [b"bob/0"]
        rest = kv.scan_keys(prefix="bob/", cursor=first.cursor)
        assert [key async for key in rest] == [b"bob/1", b"bob/2"]
        with pytest.raises(InvalidArgument, match="another range"):
            kv.scan(prefix="ada/", cursor=first.cursor)
        forged = encode_cursor(replace(decode_cursor(first.cursor), last=b"a"))
        assert {value async for _, value in kv.scan(prefix="bob/", cursor=forged)} == {b"bob"}

        async with kv.watch(prefix="bob/") as changes:
            cursor = changes.cursor
        await kv.put("bob/3", "bob")
        async with kv.watch(prefix="bob/", cursor=cursor) as changes:
            assert (await anext(changes)).key == b"bob/3"
        with pytest.raises(InvalidArgument, match="other keys"):
            kv.watch(prefix="ada/", cursor=cursor)

    run(program)


def test_a_blocking_watch_starts_with_the_call(background):
    with Client(background.cluster.endpoints) as kv:
        changes = kv.watch("config")
        kv.put("config", "new")
        assert [each.value for each in changes.take(wait_s=30)] == [b"new"]


def test_take_refuses_arguments_with_which_it_would_hang_or_spin(run):
    async def program(kv):
        async with kv.watch("key") as changes:
            for options in ({"limit": 0}, {"wait_s": math.nan}, {"wait_s": "1"}):
                with pytest.raises(InvalidArgument):
                    await changes.take(**options)
            assert await changes.take(wait_s=-1) == []

    run(program)


def test_run_returns_none_for_the_results_of_writes(run):
    async def program(kv):
        async def nested(txn):
            return {"done": [txn.delete("{t}absent")], "put": txn.put("{t}", "") or "chained"}

        async def count(txn):
            return txn.increment("number")

        assert await kv.run(count) is None
        assert await kv.get("number") == b"1"
        assert json.dumps(await kv.run(nested)) == '{"done": [null], "put": "chained"}'

    run(program)


def test_a_stored_null_is_a_value_in_a_transaction_too(run):
    async def program(kv):
        documents = kv.with_codec(Codec.JSON)
        await documents.put("null", None)
        async with documents.begin() as txn:
            assert (
                await txn.get_many(["null"])
                == await documents.get_many(["null"])
                == {b"null": None}
            )

    run(program)


def test_a_result_by_key_takes_str_keys_everywhere():
    found = ByKey({b"a": 1, b"b": 2})
    assert found.copy()["a"] == 1
    assert {"a": 0, "c": 0} | found == {b"a": 1, b"b": 2, "c": 0}
    assert (found | {"a": 5})["a"] == 5
    assert {"a", "c"} - found.keys() == {"c"}
    assert list(reversed(found.keys())) == [b"b", b"a"]
    assert (found.setdefault("a", 0), found.pop("a"), found.pop("a", None)) == (1, 1, None)
    found["b"] += 1
    found |= {"c": 4}
    del found["c"]
    assert found == {b"b": 3}
    del found["b"]
    assert not found


def test_calls_on_many_keys_take_a_fence(run):
    async def program(kv):
        former, holder = Fence(b"lock", 1), Fence(b"lock", 2)
        await kv.put_many({"{t}a": "1", "{t}b": "2", "{t}c": "3"}, fence=holder)
        for write, keys in ((kv.put_many, {"{t}a": "late"}), (kv.delete_many, ["{t}a"])):
            with pytest.raises(BatchFailed) as failed:
                await write(keys, fence=former)
            assert isinstance(failed.value.failed["{t}a"], Fenced)
        with pytest.raises(Fenced):
            await kv.delete_range(prefix="{t}", fence=former)
        assert await kv.get("{t}a") == b"1"
        assert await kv.delete_many(["{t}a", "{t}absent"], fence=holder) == 1
        assert await kv.delete_range(prefix="{t}", fence=holder) == 2

    run(program)


def test_if_exists_writes_only_an_existing_key(run):
    async def program(kv):
        for _ in range(10):  # the later calls of a blocking client take its direct sockets
            with pytest.raises(ConditionFailed, match="does not exist"):
                await kv.put("key", "new", if_exists=True)
        first = await kv.put("key", "", ttl=500)
        replaced = await kv.put("key", "new", if_exists=True, keep_ttl=True, return_previous=True)
        assert (replaced.previous.value, replaced.previous.mod_revision) == (b"", first)
        assert await kv.ttl("key")
        with pytest.raises(ConditionFailed):
            await kv.put("key", "newer", if_exists=True, if_revision=first)
        assert await kv.put("key", "newer", if_exists=True) == replaced.revision + 1

    run(program)


def test_update_stores_and_returns_the_result_of_its_function(run):
    async def program(kv):
        carts = kv.with_codec(Codec.JSON)
        assert await carts.update("cart", lambda old: [old], ttl=500) == [None]
        assert await carts.update("cart", lambda old: [*old, "tea"], ttl=5) == [None, "tea"]
        assert await kv.ttl("cart") > 400
        await carts.update("cart", list, ttl=900, keep_ttl=False)
        assert await kv.ttl("cart") > 800
        await carts.update("cart", list, keep_ttl=False)
        assert await kv.ttl("cart") is None
        with pytest.raises(InvalidArgument, match="returned None"):
            await carts.update("cart", lambda old: old.append("in place"))
        with pytest.raises(ZeroDivisionError):
            await carts.update("cart", lambda _: 1 / 0)
        await kv.put("cart", '[null,   "tea"]', fence=Fence(b"lock", 2))  # another encoding
        with pytest.raises(Fenced):
            await carts.update("cart", len, fence=Fence(b"lock", 1))
        assert await carts.update("cart", len) == 2
        assert await kv.update("cart", lambda old: old.decode() + "0") == b"20"

    run(program)


async def test_update_awaits_an_async_function(kv, cluster):

    async def double(old):
        await asyncio.sleep(0)
        return old * 2 if old else "x"

    await asyncio.gather(*(kv.update("key", double) for _ in range(4)))
    assert await kv.get("key") == b"x" * 8


async def test_locks_and_their_queues_neither_reach_a_codec_nor_fall_to_their_holder(kv, cluster):
    invoices = kv.prefixed("{invoices}").with_codec(Codec.JSON)
    await invoices.put("row", {"sum": 5})

    async def wait_for_lock():
        async with invoices.lock("lock", holder="waiter"):
            pass

    async with invoices.watch() as changes, invoices.live() as live:
        async with invoices.lock("lock") as lock:
            waiter = asyncio.create_task(wait_for_lock())
            await until(lambda: len(cluster.data) == 4)
            assert [row async for row in invoices.scan(limit=1)] == [(b"row", {"sum": 5})]
            assert not [row async for row in invoices.prefixed("lock/queue/").scan()]
            assert await invoices.delete_range(start=b"") == 1
            assert len(cluster.data) == 3
            assert await lock.holder()
        await waiter
        await invoices.put("last", 1)
        assert [(await anext(changes)).key for _ in range(2)] == [b"row", b"last"]
        await until(lambda: live.copy() == {b"last": 1})


async def test_data_that_resembles_the_queue_of_a_lock_is_not_skipped(kv):
    jobs = {b"mail/queue/": "", b"mail/queue/%016d/%s" % (7, b"ab" * 16): "10000"}
    async with kv.lock("nightly") as lock:
        holder = await lock.holder()
    jobs[b"runs/" + holder] = jobs[b"mail/queue/%016d/%s" % (7, holder)] = "10000"
    jobs[b"{mail}/queue/" + holder] = jobs[b"{mail}/queue/%016d/%s" % (7, holder)] = "sent"
    texts = kv.with_codec(Codec.TEXT)
    await texts.put_many(jobs)
    assert {key: value async for key, value in texts.scan()} == jobs
    async with texts.live() as live, texts.snapshot_and_watch() as changes:
        assert live.copy() == jobs
        assert [(await anext(changes)).key for _ in jobs] == sorted(jobs)


@pytest.mark.parametrize("use", ["__enter__", "__next__", "take"])
def test_a_blocking_watch_that_could_not_start_never_starts_late(background, use):
    nodes = background.cluster.nodes.values()
    with Client(background.cluster.endpoints) as kv:
        for node in nodes:
            node.always = every_section(kv_pb2.SECTION_STATUS_NOT_LEADER)
        changes = kv.watch("key", timeout_s=0.3)
        for node in nodes:
            node.always = None
        kv.put("key", "missed")
        for _ in range(2):
            with pytest.raises(Unavailable):
                getattr(changes, use)()
