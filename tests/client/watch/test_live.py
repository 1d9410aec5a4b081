"""`live` and `watch_holder` follow keys, and report only real changes."""

import asyncio
import gc
import os
import sys
import tracemalloc
from contextlib import AsyncExitStack, aclosing, suppress

import grpc
import pytest

from kvstore import (
    Client,
    ClientClosed,
    Codec,
    InvalidArgument,
    KVStoreError,
    PermissionDenied,
    ResourceExhausted,
    Unauthenticated,
    UndecodableValue,
)
from kvstore.client.watch import feed, listed_keys
from kvstore.net import status
from tests.client.fake_events import honest_events
from tests.client.lock.test_lock import expire
from tests.support.both_clients import run_program, with_both_clients
from tests.support.waiting import until


def refuse_polls(cluster, code=grpc.StatusCode.UNAVAILABLE, trailers=()):
    async def refuse(_node, _request, context):
        await context.abort(code, "as told", trailers)

    for node in cluster.nodes.values():
        node.on_events = refuse if code else honest_events
        node.release.set() if code else node.release.clear()


@with_both_clients
def test_a_mapping_is_loaded_on_entry_and_follows_changes(kind, background):
    async def program(kv):
        flags = kv.prefixed("app/").with_codec(Codec.JSON)
        await flags.put_many({"flag/b": [2], "flag/a": True, "other": 0})
        async with flags.live(prefix="flag/") as live:
            assert list(live.items()) == [(b"flag/a", True), (b"flag/b", [2])]
            assert (live["flag/a"], "flag/a" in live, live.get("flag/c", 7)) == (True, True, 7)
            live["flag/b"].append("changes nothing")
            assert not await live.wait_for_change(wait_s=0.01)
            version = live.version
            await flags.delete("flag/a")
            assert await live.wait_for_change()
            assert dict(live) == {b"flag/b": [2]}
            assert not await live.wait_for_change(wait_s=0.01)
            assert await live.wait_for_change(since=version)
        with pytest.raises(InvalidArgument, match="inside its `with` block"):
            live.get("flag/b")
        async with flags.live(prefix="absent/") as live:
            assert not live

    run_program(program, kind, background.cluster.endpoints)


async def test_a_mapping_of_many_pages_is_complete_on_entry(kv, cluster):
    cluster.page_keys_max = 50
    items = {b"key/%d" % number: b"x" for number in range(1500)}
    await kv.put_many(items)
    async with kv.live() as live:
        assert live.copy() == items


async def test_renewed_registrations_are_no_change_but_updates_and_expiries_are(kv, cluster):
    async with AsyncExitStack() as stack:
        for number in range(100):
            last = await stack.enter_async_context(kv.register(f"web/{number}", "up", ttl=1.5))
        await kv.put("web/dead", "up", ttl=0.1)
        live = await stack.enter_async_context(kv.live(prefix="web/"))
        before = (await kv.get_record("web/99")).version
        assert not await live.wait_for_change(wait_s=1.2)
        assert (await kv.get_record("web/99")).version > before
        await last.update("draining")
        assert await live.wait_for_change()
        assert live["web/99"] == b"draining"
        expire(cluster, 0.2)
        assert await live.wait_for_change()
        assert len(live) == 100


@pytest.mark.parametrize("has_changed", [False, True])
async def test_a_mapping_serves_through_an_outage_and_reloads_a_lost_history(
    kv, cluster, has_changed
):
    await kv.put_many({"web/1": "up", "web/2": "up"})
    async with kv.live(prefix="web/") as live:
        assert live.is_current
        refuse_polls(cluster)
        await until(lambda: not live.is_current)
        await kv.put_many({f"other/{number}": "" for number in range(20)})
        if has_changed:
            await kv.delete("web/1")
        for partition in cluster.partitions:
            partition.since = partition.revision
        assert len(live) == 2
        watch = live._watch
        refuse_polls(cluster, None)
        await until(lambda: live.is_current)
        assert live._watch is not watch
        assert live.copy() == {key: value async for key, value in kv.scan(prefix="web/")}
        assert await live.wait_for_change(wait_s=0) is has_changed


async def test_a_mapping_that_cannot_go_on_raises_at_every_read(kv, cluster):
    async with kv.live(bytes_max=1000) as live:
        await kv.put("large", bytes(1000))
        with pytest.raises(ResourceExhausted, match="raise bytes_max"):
            await live.wait_for_change()
        with pytest.raises(ResourceExhausted):
            live.get("large")
    with pytest.raises(ResourceExhausted):
        await kv.live(bytes_max=1000).__aenter__()


async def test_a_mapping_is_not_current_after_a_pause_of_the_process(kv, monkeypatch):
    async with kv.live() as live:
        loop = asyncio.get_running_loop()
        with monkeypatch.context() as patch:
            patch.setattr(loop, "time", lambda now_s=loop.time(): now_s + 30)  # noqa: B008
            assert not live.is_current


async def test_a_mapping_ends_with_its_client(kv):
    async with kv.live() as live:
        waiting = asyncio.create_task(live.wait_for_change())
        await kv.aclose()
        with pytest.raises(ClientClosed):
            await waiting
        assert not live.is_current


async def test_a_bad_value_is_never_left_out(kv):
    await kv.put_many({"bad": "{", "good": "1"})
    async with kv.with_codec(Codec.JSON).live() as live:
        assert live["good"] == 1
        with pytest.raises(InvalidArgument, match="not stored by this codec"):
            live["bad"]
        for listing in (live.values, live.items, live.copy):
            with pytest.raises(UndecodableValue, match="b'bad'"):
                listing()
    async with kv.with_codec(Codec.JSON.lenient()).live() as live:
        assert [key for key, _ in live.items()] == [b"bad", b"good"]


@pytest.mark.parametrize("look_up", ["get", "__contains__", "__getitem__"])
async def test_a_key_outside_the_prefix_is_refused_by_every_lookup(kv, look_up):
    await kv.put("app/flags/dark", "on")
    async with kv.prefixed("app/").live(prefix="flags/") as live:
        assert getattr(live, look_up)("flags/dark")
        for key in ("dark", b"dark", "app/flags/dark"):
            with pytest.raises(InvalidArgument, match="give the whole key"):
                getattr(live, look_up)(key)


async def test_a_listing_does_not_bring_back_a_key_that_was_deleted_before(kv):
    await kv.put_many({"a": "1", "b": "2", "c": "3"})
    async with kv.live() as live:
        await kv.delete("b")
        await live.wait_for_change()
        assert live[min(live.keys())] == b"1"
        with pytest.raises(KeyError):
            live[b"b"]


@pytest.mark.parametrize("listing", [sorted, lambda live: live.keys()], ids=["sorted", "keys"])
async def test_a_key_that_is_deleted_during_an_iteration_can_still_be_looked_up(kv, listing):
    await kv.put_many({"a": "1", "b": "2"})
    async with kv.live() as live:
        keys = list(listing(live))
        await kv.delete("b")
        await until(lambda: live.version == 2)
        assert [live[key] for key in keys] == [b"1", b"2"]
        assert keys[1] not in live
        with pytest.raises(KeyError):
            live[keys[1]]


async def test_a_loop_can_look_up_its_current_key_after_a_delete(kv):
    await kv.put_many({"a": "1", "b": "1"})
    async with kv.live() as live:
        for key in live:
            await kv.delete(key)
            await live.wait_for_change()
            sorted(live)
            assert [live[key.decode()], live[key], live[key]] == [b"1"] * 3
            with pytest.raises(KeyError):
                await asyncio.to_thread(live.__getitem__, key.decode())
        with pytest.raises(KeyError):
            live[key]


async def test_a_loop_never_sees_its_current_key_go_back(kv):
    await kv.put("a", "old")
    async with kv.live() as live:
        for key in live:
            await kv.put(key, "new")
            await until(lambda: live.get("a") == b"new")
            await kv.delete(key)
            await until(lambda: not live)
            assert live[key] == b"new"
            assert "a" not in live
            with pytest.raises(KeyError):
                live["a"]


async def test_copies_and_loops_that_were_left_keep_no_deleted_key(kv):
    await kv.put_many({"a": "1", "b": "1"})
    async with kv.live() as live:
        keys = [*live.copy(), *dict(live.items()), next(iter(live)).decode()]
        await kv.delete_many(["a", "b"])
        await until(lambda: not live)
        for key in keys:
            with pytest.raises(KeyError):
                live[key]


def test_a_miss_does_not_copy_the_listing():
    listed = listed_keys.ListedKeys()
    keys = list(listed.iterate({b"%d" % number: b"x" for number in range(5000)}))
    tracemalloc.start()
    for key in keys[:10]:
        listed.note_read(key.decode().encode(), None)
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert peak < 20_000


def test_misses_do_not_pile_up_and_withdrawn_keys_stay_so():
    listed = listed_keys.ListedKeys()
    withdrawn, kept = listed.iterate({b"0": b"x", b"kept": b"x"})
    for number in range(1000):
        listed.note_read(b"%d" % number, None)
    assert len(listed._missed) < 50
    assert [listed.look_up(key, None) for key in (withdrawn, kept)] == [None, b"x"]


async def test_a_dropped_listing_is_freed_without_another_read(kv, monkeypatch):
    def kept_bytes():
        traces = tracemalloc.take_snapshot().traces
        return sum(x.size for x in traces if x.traceback[0].filename == listed_keys.__file__)

    monkeypatch.setattr(listed_keys, "SWEEP_INTERVAL_S", 0.01)
    await kv.put_many({f"key/{number}": "x" for number in range(2000)})
    async with kv.live() as live:
        tracemalloc.start()
        try:
            chosen = list(live)[7]
            assert kept_bytes() > 200_000
            await asyncio.sleep(0.05)
            gc.collect()  # empties Python's lists of free tuples
            await until(lambda: kept_bytes() < 20_000)
        finally:
            tracemalloc.stop()
        await kv.delete(chosen)
        await live.wait_for_change()
        assert live[chosen] == b"x"


@pytest.mark.parametrize("listing", [iter, lambda live: live.keys()], ids=["mapping", "keys"])
async def test_a_listing_leaves_nothing_behind(kv, listing):
    await kv.put_many({f"key/{number}": "x" for number in range(2000)})
    async with kv.live() as live:
        tracemalloc.start()
        first = min(listing(live))
        traces = tracemalloc.take_snapshot().traces
        tracemalloc.stop()
        kept = sum(x.size for x in traces if x.traceback[0].filename == listed_keys.__file__)
        # All rows take 200 kB. In Python 3.15, the free list of dicts counts too.
        assert kept < (12_000 if sys.version_info >= (3, 15) else 4000)
        await kv.delete(first)
        await until(lambda: first not in live)
        with pytest.raises(KeyError):
            live[first]


LISTINGS = {
    "list": list,
    "set": lambda live: sorted(set(live)),
    "backwards": lambda live: sorted(live, reverse=True),
    "filtered": lambda live: [key for key in live.keys() if key != b"a"],  # noqa: SIM118
}


@pytest.mark.parametrize("listing", LISTINGS)
async def test_a_listed_key_can_be_looked_up_once_whatever_else_the_loop_reads(kv, listing):
    await kv.put_many(dict.fromkeys(["a", "b", *map(str, range(40))], "1"))
    async with kv.live() as live:
        for key in LISTINGS[listing](live):
            assert type(key) is bytes
            assert (len(live), live.get("x"), "y" in live) == (len(dict(live)), None, False)
            await kv.delete(key)
            await live.wait_for_change()
            with pytest.raises(KeyError):
                live[key.decode().encode()]
            assert live[key] == b"1"
            with pytest.raises(KeyError):
                live[key]


async def test_only_the_reader_who_was_told_of_a_delete_loses_its_listed_key(kv):
    await kv.put_many({"a": "1", "b": "2"})
    async with kv.live() as live:
        first, second = live
        await kv.delete_many(["a", "b"])
        await until(lambda: not live)
        assert await asyncio.to_thread(live.get, "a") is None
        assert "b" not in live
        assert live[first] == b"1"
        with pytest.raises(KeyError):
            live[second]


async def test_listings_that_were_dropped_do_not_pile_up(kv):
    await kv.put_many({f"key/{number}": "x" for number in range(100)})
    async with kv.live() as live:
        for _ in range(100):
            sorted(live)
        assert len(live._listed._rows) < 300


async def test_a_mapping_works_again_once_its_keys_fit(kv):
    await kv.put("small", "1")
    async with kv.live(bytes_max=1000) as live:
        await kv.put("large", bytes(1000))
        with pytest.raises(ResourceExhausted):
            await live.wait_for_change()
        await kv.delete("large")
        while True:
            with suppress(KVStoreError):
                assert await live.wait_for_change()
                break
        assert dict(live) == {b"small": b"1"}


@pytest.mark.parametrize(
    ("code", "reason", "error"),
    [
        (grpc.StatusCode.PERMISSION_DENIED, status.PERMISSION_DENIED_REASON, PermissionDenied),
        (grpc.StatusCode.UNAUTHENTICATED, status.UNAUTHENTICATED_REASON, Unauthenticated),
    ],
)
async def test_a_mapping_works_again_once_it_is_admitted_again(kv, cluster, code, reason, error):
    async with kv.live() as live:
        refuse_polls(cluster, code, ((status.OUTCOME_KEY, "definite"), (status.REASON_KEY, reason)))
        with pytest.raises(error):
            await live.wait_for_change()
        await kv.put("flag", "on")
        refuse_polls(cluster, None)
        await until(lambda: live.is_current)
        assert live["flag"] == b"on"


async def test_a_mapping_is_current_as_soon_as_a_node_responds_again(kv, cluster, monkeypatch):
    monkeypatch.setattr(feed, "WAIT_MS", 600_000)
    async with kv.live() as live:
        refuse_polls(cluster)
        await until(lambda: not live.is_current)
        refuse_polls(cluster, None)
        await until(lambda: live.is_current)


def test_a_forked_child_cannot_read_the_frozen_mapping_of_its_parent(background, monkeypatch):
    with (
        Client(background.cluster.endpoints) as kv,
        kv.live() as live,
        monkeypatch.context() as patch,
    ):
        patch.setattr(live._source, "_pid", os.getpid() + 1)
        assert not live.is_current
        with pytest.raises(RuntimeError, match="belongs to the parent"):
            live.get("key")


@with_both_clients
def test_watch_holder_yields_the_holder_and_each_change(kind, background):
    async def program(kv):
        jobs = kv.prefixed("jobs/")
        holders = jobs.lock("leader").watch_holder()
        assert await anext(holders) is None
        for name in ("ada", "bob"):
            async with jobs.lock("leader", holder=name):
                pass
        assert [await anext(holders) for _ in range(4)] == [b"ada", None, b"bob", None]

    run_program(program, kind, background.cluster.endpoints)


async def test_watch_holder_ignores_renewals(kv):
    async with kv.lock("leader", holder="ada", ttl=0.3) as lock:
        holders = lock.watch_holder()
        assert await anext(holders) == b"ada"
        change = asyncio.ensure_future(anext(holders))
        await kv.wait_for("leader", "changed")
        await kv.wait_for("leader", "changed")
        assert not change.done()
    async with aclosing(holders):
        assert await change is None
