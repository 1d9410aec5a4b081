"""Correct programs get plain values and no warning, however much they resemble a mistake."""

import asyncio
import gc
import json
from collections import UserList

import pytest

from kvstore import Client, Codec, Compare, Put
from tests.support.both_clients import run_program, with_both_clients

PROGRAMS = []


def correct(program):
    PROGRAMS.append(program)
    return program


@correct
async def raw_bytes_never_reach_the_decoder(kv):
    decoded = []
    users = kv.with_codec(Codec(json.dumps, decoded.append))
    await users.apply(Put("{t}token", b"secret"))
    await users.transaction([Compare.value("{t}token", "==", b"secret")], [Put("{t}file", b"raw")])
    await users.append("{t}file", b" bytes")
    await users.increment("{t}uploads")
    async with users.begin() as txn:
        txn.do(Put("{t}token", b"used", if_value=b"secret"))
        txn.increment("{t}uploads")
    assert not decoded
    assert await kv.get("{t}file") == b"raw bytes"


@correct
async def a_whole_key_outside_the_prefix_bounds_a_range(kv):
    await kv.put("{t}log/2026-02/01", "1")
    assert await kv.count(prefix="{t}log/2026-02/", start="{t}log/2026-01/10") == 1
    assert await kv.count(prefix="{t}log/2026-02/", end="{t}log/2026-01/10") == 0


@correct
async def a_read_outside_the_transaction_is_checked_in_another_way(kv):
    keys = [f"{{t}}{name}" for name in ("revision", "value", "expected", "read", "counted", "left")]
    await kv.put_many(dict.fromkeys(keys, "1"))

    async def write(txn):
        records = await kv.get_many_records(keys)
        txn.put("{t}revision", "2", if_revision=records["{t}revision"].mod_revision)
        txn.delete("{t}value", if_value="1")
        txn.put("{t}expected", "2")
        txn.expect("{t}expected", b"1")
        txn.put("{t}read", await txn.get("{t}read") + b"0")
        txn.increment("{t}counted")
        txn.put("{t}copy", records["{t}left"].value)

    async def write_under_a_lock(txn):
        txn.put("{t}left", await kv.get("{t}left") + b"0")

    async def count(txn):
        txn.increment("{t}counted", int(await kv.get("{t}counted")))

    await kv.run(write)
    await kv.run(count)
    async with kv.lock("{t}lock"):
        await kv.run(write_under_a_lock)
    assert await kv.get("{t}left") == b"10"


@correct
async def a_test_checks_that_a_write_is_invisible_before_the_commit(kv):
    async def write(txn):
        txn.put("{t}new", "1")
        assert await kv.get("{t}new") is None

    await kv.run(write)


@correct
async def a_version_guards_a_key_that_is_read_outside_the_transaction(kv):
    async def by_read(txn):
        txn.put("{t}version", await txn.get("{t}version") + b"0")

    async def by_expectation(txn):
        txn.expect("{t}version", await kv.get("{t}version"))
        txn.increment("{t}version")

    async def by_condition(txn):
        txn.put("{t}version", "2", if_value=await kv.get("{t}version"))

    await kv.put_many({"{t}version": "1", "{t}text": ""})
    for guard in (by_read, by_expectation, by_condition):

        async def edit(txn, guard=guard):
            await guard(txn)
            txn.put("{t}text", await kv.get("{t}text") + b"x")

        await kv.run(edit)
    assert await kv.get("{t}text") == b"xxx"


@correct
async def a_collection_of_keys_is_iterated_once(kv):
    iterations = []

    class Query(UserList):
        def __iter__(self):
            iterations.append(self)
            return super().__iter__()

    async with kv.lock("nightly"):
        await kv.get_many(Query(["a"]))
    assert len(iterations) == 1


@correct
async def writes_in_a_transaction_return_none(kv):
    async with kv.begin() as txn:
        results = [txn.increment("a"), txn.append("a", "0"), txn.touch("a", 9), txn.delete("a")]
    assert json.dumps(results) == "[null, null, null, null]"


@correct
async def the_keys_of_a_result_are_renamed(kv):
    await kv.put_many({"a": "1", "b": "2", "c": "3"})
    found = await kv.get_many(["a", "b", "c"])
    found["a"] = found[b"a"]
    found.update(b=found[b"b"])
    found |= {"c": found[b"c"]}
    del found[b"a"], found[b"b"], found[b"c"]
    assert found == {"a": b"1", "b": b"2", "c": b"3"}


@correct
async def a_result_is_changed_and_stored_again(kv):
    await kv.put("a", "1")
    found = await kv.get_many(["a"])
    found["a"] += b"0"
    await kv.put_many(found)
    assert await kv.get("a") == b"10"


@correct
async def objects_are_made_in_case_they_are_needed(kv):
    for _ in range(2):
        spares = kv.lock("job"), kv.campaign("job", "me"), kv.register("job", "up")
    await spares[0].release()
    del spares
    gc.collect(0)
    assert not await kv.exists("job")


@correct
async def two_watches_are_made_before_their_block(kv):
    users, orders = kv.watch("user"), kv.watch("order")
    async with users, orders:
        await kv.put("order", "tea")
        assert (await anext(orders)).value == b"tea"


@correct
async def optional_objects_are_told_from_none(kv):
    async with kv.campaign("leader", "me") as terms:
        term = await anext(terms)
        assert (term.lost or None) is term.lost


@with_both_clients
@pytest.mark.parametrize("program", PROGRAMS)
def test_a_correct_program_runs_with_warnings_as_errors(kind, background, program):
    run_program(program, kind, background.cluster.endpoints)


def test_one_scan_is_searched_for_keys_in_order(background):
    with Client(background.cluster.endpoints) as kv:
        kv.put_many({"a": "", "b": ""})
        scan = kv.scan_keys()
        assert all(key in scan for key in (b"a", b"b"))


async def test_a_candidate_may_prepare_before_its_loop(kv):
    async with kv.campaign("leader", "me") as terms:
        await asyncio.sleep(0.6)
        assert not (await anext(terms)).lost.is_set()


async def test_a_worker_releases_the_lock_that_its_dispatcher_acquired(kv):
    async def work():
        await lock.release()

    lock = kv.lock("job")
    await lock.acquire()
    await asyncio.create_task(work())
    assert not await lock.holder()


async def test_a_holder_releases_its_lock_while_it_handles_the_refusal_of_a_worker(kv):
    lock = kv.lock("job")
    await lock.acquire()
    try:
        await asyncio.create_task(lock.acquire())
    except RuntimeError:
        await lock.release()
    assert not await lock.holder()
