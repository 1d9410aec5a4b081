"""A call that is probably a mistake warns at the caller's line, before it has any effect."""

import asyncio
import linecache
import warnings
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace

import pytest

from kvstore import (
    UNSET,
    AsyncClient,
    Client,
    ClientMetrics,
    Codec,
    DeadlineExceeded,
    Put,
    TransactionConflict,
    UsageWarning,
)
from kvstore.cluster.levels import LEVEL
from tests.support.both_clients import run_program, with_both_clients
from tests.support.usage import ignores_usage_warnings

TRAPS = []
DATA = {b"{t}/a": b"1", b"{t}/b": b"2"}


def trap(words):
    """Registers a program whose line with the comment `# warns` must warn with these words."""
    return lambda program: TRAPS.append(pytest.param(program, words, id=program.__name__))


@trap(r"put\('{t}/a'\): if_value=None means no condition.*`update`.*UNSET")
async def a_value_that_was_not_found_is_a_condition(kv):
    await kv.put("{t}/a", "new", if_value=await kv.get("absent"))  # warns


@trap("delete.*if_revision=None")
async def a_revision_of_none_is_a_condition(kv):
    await kv.delete("{t}/a", if_revision=None)  # warns


@trap("touch.*if_value=None")
async def none_is_the_condition_of_a_touch(kv):
    await kv.touch("{t}/a", 500, if_value=None)  # warns


@trap("Put.*if_value=None")
async def none_is_the_condition_of_an_operation(kv):
    await kv.transaction(then=[Put("{t}/a", "new", if_value=None)])  # warns


@trap("put.*if_revision=None")
async def none_is_a_condition_in_a_transaction(kv):
    async with kv.begin() as txn:
        txn.put("{t}/a", "new", if_revision=None)  # warns


@trap("an empty prefix matches all keys")
async def the_prefix_of_a_range_delete_is_empty(kv):
    await kv.prefixed("{t}").delete_range(prefix="")  # warns


@trap("None means no bound")
async def the_end_of_a_range_delete_was_not_found(kv):
    await kv.delete_range(start="{t}/", end=await kv.get("cut-off"))  # warns


@trap("does not begin with the prefix")
async def the_start_of_a_range_delete_is_relative(kv):
    await kv.delete_range(prefix="{t}/", start="b")  # warns


@trap("an empty prefix")
async def the_prefix_of_a_range_delete_in_a_transaction_is_empty(kv):
    with suppress(LookupError):
        async with kv.begin() as txn:
            txn.delete_range(prefix="")  # warns
            raise LookupError


@trap("does not begin with the prefix")
async def the_end_of_a_count_is_relative(kv):
    await kv.count(prefix="{t}/", end="~")  # warns


@trap("get.*is a lock that the client holds")
async def a_holder_reads_its_lock_as_data(kv):
    async with kv.prefixed("page/").lock("1"):
        await kv.get("page/1")  # warns


@trap("put_many.*is a lock that the client holds")
async def a_holder_overwrites_its_lock(kv):
    async with kv.lock("page/1"):
        await kv.prefixed("page/").put_many({"1": "html"})  # warns


@trap("update.*is a lock that the client holds")
async def a_holder_updates_its_lock(kv):
    async with kv.lock("page/1"):
        await kv.update("page/1", lambda _: "html")  # warns


@trap("Registration.update")
async def a_registered_key_is_put(kv):
    async with kv.register("service/1", "up"):
        await kv.put("service/1", "draining")  # warns


@trap("runs without being elected")
async def the_block_of_a_campaign_ends_without_a_loop(kv):
    async with kv.campaign("leader", "me") as _term:  # warns
        pass


@trap("this campaign is over")
async def a_campaign_is_entered_again(kv):
    terms = kv.campaign("leader", "me")
    async with terms:
        await anext(terms)
    async with terms:  # warns
        pass


@trap("this watch is closed")
async def a_watch_is_entered_again(kv):
    async with kv.watch("key") as changes:
        pass
    async with changes:  # warns
        pass


@trap("delete_many.*is a lock that the client holds")
async def a_holder_deletes_the_keys_of_an_iterator(kv):
    async with kv.lock("{t}/lock"):
        await kv.delete_many(iter(["{t}/a", "{t}/lock"]))  # warns


@trap("is applied again with each attempt")
async def a_nested_run_writes_what_the_outer_one_has_read(kv):
    attempts = []

    async def inner(txn):
        txn.increment("{t}/a")  # warns

    async def outer(txn):
        attempts.append(await txn.get("{t}/a"))
        if len(attempts) == 1:
            await kv.run(inner)

    await kv.run(outer)


@trap(r"run\(b'a'\).*has read it only through the client.*txn.using")
async def a_transaction_reads_through_a_view_of_the_client(kv):
    numbers = kv.prefixed("{t}/").with_codec(Codec.JSON)

    async def double(txn):
        txn.put("a", 2 * await numbers.get("a"))

    await numbers.run(double)  # warns


@trap("has read it only through the client")
async def a_transaction_deletes_what_the_client_has_read(kv):
    async def take(txn):
        for key in await kv.get_many_records(["{t}/a", "absent"]):
            txn.delete(key)

    await kv.run(take)  # warns


@trap("without a final separator")
async def the_prefix_of_a_url_covers_other_names(kv):
    type(kv).from_url("kvstore://127.0.0.1:1/shop")  # warns


@pytest.fixture
def endpoints(background):
    background.cluster.level = LEVEL
    with Client(background.cluster.endpoints) as kv:
        kv.put_many(DATA)
    return background.cluster.endpoints


@with_both_clients
@pytest.mark.parametrize(("program", "words"), TRAPS)
def test_a_trap_warns_once_at_its_line(kind, endpoints, program, words):
    with pytest.warns(UsageWarning, match=words) as caught:
        run_program(program, kind, endpoints)
    (warning,) = caught
    assert linecache.getline(warning.filename, warning.lineno).endswith("# warns\n")


@with_both_clients
@pytest.mark.parametrize(("program", "words"), TRAPS)
def test_a_trap_changes_nothing_if_warnings_are_errors(kind, background, endpoints, program, words):
    with pytest.raises(UsageWarning, match=words):
        run_program(program, kind, endpoints)
    assert background.cluster.data == DATA


@with_both_clients
def test_the_calls_that_warnings_advise_do_not_warn(kind, background, endpoints):
    async def program(kv):
        await kv.put("{t}/a", "new", if_value=UNSET, if_revision=UNSET)
        await kv.apply(replace(Put("{t}/a", "old"), value="newer"))
        assert await kv.count(prefix="{t}/", start="{t}/b", end=b"{t}0") == 1
        async with kv.lock("nightly") as lock:
            assert await kv.exists("nightly")
            assert await lock.holder()
        await kv.put("nightly", "no lock any more")
        await kv.with_codec(Codec.TEXT).append("{t}/a", "text")
        await kv.delete_range(start=b"", end=UNSET)

    run_program(program, kind, endpoints)
    assert not background.cluster.data


@ignores_usage_warnings
async def test_none_is_still_no_condition_and_no_bound(kv):
    await kv.put("key", "old")
    await kv.put("key", "new", if_value=None, if_revision=None)
    assert Put("key", "new").if_value is None
    assert await kv.delete_range(prefix="k", start=None, end=None) == 1


def test_a_client_that_runs_calls_in_its_thread_warns_in_the_calling_thread(endpoints):
    with Client(endpoints, metrics=ClientMetrics()) as kv, pytest.warns(UsageWarning) as caught:
        kv.put("key", "value", if_value=None)
    assert [each.filename for each in caught] == [__file__]


async def test_a_line_warns_once_however_many_keys_it_writes(kv):
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("default")
        for number in range(20):
            await kv.put(f"key/{number}", "value", if_value=None)
    assert len(caught) == 1


def test_an_empty_variable_for_the_endpoints_warns(monkeypatch):
    monkeypatch.setenv("KVSTORE_ENDPOINTS", "")
    with pytest.raises(UsageWarning, match="the variable is empty"):
        AsyncClient.from_env()


@ignores_usage_warnings
async def test_the_conflict_of_a_function_that_writes_outside_says_what_was_applied(kv):
    async def work(txn):
        txn.put("{t}/b", await txn.get("{t}/a") or "")
        await kv.increment("{t}/a")

    # The timeout may pass between two attempts, or during the last one.
    errors = TransactionConflict, DeadlineExceeded
    with pytest.raises(errors, match="inside the function took effect in every attempt"):
        await kv.run(work, timeout_s=0.5)


@ignores_usage_warnings
async def test_the_timeout_of_a_retry_says_that_there_were_conflicts(kv):
    async def work(txn):
        txn.put("{t}/b", await txn.get("{t}/a") or "")
        if await kv.increment("{t}/a") == 2:
            await asyncio.sleep(1.1)

    with pytest.raises(DeadlineExceeded, match=r"attempt 2\. Calls of the client inside"):
        await kv.run(work, timeout_s=1)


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
