"""A call that is provably a mistake is refused, before it has any effect."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest

from kvstore import UNSET, AsyncClient, Client, Codec, InvalidArgument, Put
from tests.support.both_clients import run_program, with_both_clients

TRAPS = []
DATA = {b"{t}/a": b"1", b"{t}/b": b"2"}


def trap(words):
    """Registers a program that must be refused with these words."""
    return lambda program: TRAPS.append(pytest.param(program, words, id=program.__name__))


@trap("None requires an absent key; for no condition, pass UNSET")
async def none_stands_for_no_condition_beside_another_one(kv):
    await kv.put("{t}/a", "new", if_value="1", if_revision=None)


@trap("an empty prefix matches all keys")
async def the_prefix_of_a_range_delete_is_empty(kv):
    await kv.prefixed("{t}").delete_range(prefix="")


@trap("a bound is None.*UNSET")
async def the_end_of_a_range_delete_was_not_found(kv):
    await kv.delete_range(start="{t}/", end=await kv.get("cut-off"))


@trap("does not begin with the prefix")
async def the_start_of_a_range_delete_is_relative(kv):
    await kv.delete_range(prefix="{t}/", start="b")


@trap("an empty prefix")
async def the_prefix_of_a_range_delete_in_a_transaction_is_empty(kv):
    async with kv.begin() as txn:
        txn.delete_range(prefix="")


@trap("does not begin with the prefix")
async def the_end_of_a_count_is_relative(kv):
    await kv.count(prefix="{t}/", end="~")


@trap("get.*is a lock that the client holds")
async def a_holder_reads_its_lock_as_data(kv):
    async with kv.prefixed("page/").lock("1"):
        await kv.get("page/1")


@trap("put_many.*is a lock that the client holds")
async def a_holder_overwrites_its_lock(kv):
    async with kv.lock("page/1"):
        await kv.prefixed("page/").put_many({"1": "html"})


@trap("update.*is a lock that the client holds")
async def a_holder_updates_its_lock(kv):
    async with kv.lock("page/1"):
        await kv.update("page/1", lambda _: "html")


@trap("Registration.update")
async def a_registered_key_is_put(kv):
    async with kv.register("service/1", "up"):
        await kv.put("service/1", "draining")


@trap("delete.*is a lock that the client holds")
async def a_holder_deletes_its_lock(kv):
    async with kv.lock("page/1"):
        await kv.delete("page/1")


@trap("get.*is a lock that the client holds")
async def a_holder_reads_its_lock_in_a_transaction(kv):
    async with kv.lock("page/1"), kv.begin() as txn:
        await txn.get("page/1")


@trap("covers the whole cluster")
async def a_view_asks_for_the_hot_keys_of_all_views(kv):
    await kv.prefixed("shop/").hot_keys()


@trap("this watch is closed")
async def a_watch_is_entered_again(kv):
    async with kv.watch("key") as changes:
        pass
    async with changes:
        pass


@trap("delete_many.*is a lock that the client holds")
async def a_holder_deletes_the_keys_of_an_iterator(kv):
    async with kv.lock("{t}/lock"):
        await kv.delete_many(iter(["{t}/a", "{t}/lock"]))


@trap("be applied again with each attempt")
async def a_nested_run_writes_what_the_outer_one_has_read(kv):
    attempts = []

    async def inner(txn):
        txn.increment("{t}/a")

    async def outer(txn):
        attempts.append(await txn.get("{t}/a"))
        if len(attempts) == 1:
            await kv.run(inner)

    await kv.run(outer)


@trap("increment.*applied again with each attempt.*use another client")
async def a_function_writes_through_the_client_what_it_has_read(kv):
    async def sell(txn):
        if int(await txn.get("{t}/a")) > 0:
            await kv.increment("{t}/a", -1)
            txn.put("{t}/order", "tea")

    await kv.run(sell)


@trap("no final separator.*end the path with a slash")
async def the_prefix_of_a_url_covers_other_names(kv):
    type(kv).from_url("kvstore://127.0.0.1:1/shop")


@pytest.fixture
def endpoints(background):
    with Client(background.cluster.endpoints) as kv:
        kv.put_many(DATA)
    return background.cluster.endpoints


@with_both_clients
@pytest.mark.parametrize(("program", "words"), TRAPS)
def test_a_trap_is_refused_and_changes_nothing(kind, background, endpoints, program, words):
    with pytest.raises(InvalidArgument, match=words):
        run_program(program, kind, endpoints)
    assert background.cluster.data == DATA


@with_both_clients
def test_the_calls_that_refusals_advise_work(kind, background, endpoints):
    async def program(kv):
        await kv.put("{t}/a", "new", if_value=UNSET, if_revision=UNSET)
        await kv.apply(replace(Put("{t}/a", "old"), value="newer"))
        assert await kv.count(prefix="{t}/", start="{t}/b", end=b"{t}0") == 1
        async with kv.lock("nightly") as lock:
            assert await kv.exists("nightly")
            assert await lock.holder()
            assert "nightly" in await kv.get_many([key async for key in kv.scan_keys()])
        await kv.put("nightly", "no lock any more")
        await kv.with_codec(Codec.TEXT).append("{t}/a", "text")
        await kv.delete_range(start=b"", end=UNSET)

    run_program(program, kind, endpoints)
    assert not background.cluster.data


@pytest.mark.parametrize("kind", [AsyncClient, Client])
def test_an_empty_variable_for_the_endpoints_selects_no_cluster(kind, monkeypatch):
    monkeypatch.setenv("KVSTORE_ENDPOINTS", "")
    with pytest.raises(InvalidArgument, match="KVSTORE_ENDPOINTS is empty"):
        kind.from_env()
    assert "127.0.0.1:1" in repr(kind.from_env(endpoints="127.0.0.1:1"))


@pytest.mark.parametrize("kind", [AsyncClient, Client])
@pytest.mark.parametrize(
    ("misspelt", "settling"),
    [("KVSTORE_ENDPOINT", {"endpoints": "127.0.0.1:1"}), ("KVSTORE_TLSCA", {"tls": None})],
)
def test_a_misspelt_variable_selects_no_cluster(kind, monkeypatch, misspelt, settling):
    monkeypatch.delenv("KVSTORE_ENDPOINTS", raising=False)
    monkeypatch.setenv("KVSTORE_TIMEOUTS", "1")  # which selects nothing
    monkeypatch.setenv(misspelt, "other")
    with pytest.raises(InvalidArgument, match=f"{misspelt} is not a setting: did you mean"):
        kind.from_env()
    assert kind.from_env(**settling)


async def test_an_async_scan_does_not_claim_to_have_entries(kv):
    with pytest.raises(TypeError, match=r"await anext\(scan, None\)"):
        bool(kv.scan(prefix="none/"))
    assert await anext(kv.scan(prefix="none/"), None) is None


async def test_a_function_may_write_outside_what_it_has_not_read(kv):
    async def work(txn):
        await txn.get("{t}/a")
        txn.put("{t}/a", str(await kv.increment("{t}/ids")))

    await kv.run(work)
    assert not kv._core.keys_in_use.attempts


async def test_a_task_that_was_refused_a_shared_lock_object_cannot_release_it(kv):
    async def intrude():
        try:
            await lock.acquire()
        finally:
            await lock.release()

    async with kv.lock("nightly") as lock:
        with pytest.raises(RuntimeError, match="is in use"):
            await asyncio.create_task(intrude())
        lock.check()
        assert await lock.holder()


def test_another_thread_may_release_a_lock(endpoints):
    with Client(endpoints) as kv, ThreadPoolExecutor(1) as pool:
        lock = kv.lock("nightly")
        pool.submit(lock.acquire).result()
        lock.release()
        assert not lock.holder()
