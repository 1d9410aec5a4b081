"""An overloaded cluster keeps serving, refuses the excess at its start, and recovers at once."""

import asyncio
import re

import pytest

from kvstore import OutcomeUnknown, Unavailable
from kvstore.client.admin.health import summarize_health
from tests.simulation.overload.load import (
    CALLS,
    FEW_CALLERS,
    TIMEOUT_S,
    a_load,
    hot_update,
    listing_at_leaders,
    on_both_listing_paths,
)

pytestmark = pytest.mark.timeout(900)

FEW_CLIENTS, MANY_CLIENTS = 4, 300
BURST_S = 10


@pytest.mark.parametrize("clients", [FEW_CLIENTS, MANY_CLIENTS])
@pytest.mark.parametrize("kind", CALLS)
def test_most_of_the_capacity_is_served_in_a_burst_and_all_calls_after_it(kind, clients):
    call = CALLS[kind]
    with a_load(clients) as load:
        load.limit()
        terms, capacity = load.terms(), load.repeat(call, FEW_CALLERS, 4)

        assert load.offer(call, 2 * capacity, BURST_S) >= 0.8 * capacity
        assert load.offer(call, 5 * capacity, BURST_S) >= 0.5 * capacity

        recovered_s = load.now_s + TIMEOUT_S + 2
        load.offer(call, 0.6 * capacity, TIMEOUT_S + 4)
        load.stage.wait(TIMEOUT_S)
        assert load.errors(since_s=recovered_s) == []
        assert load.terms() == terms
        errors = load.errors()
        if kind != "put":  # puts are not held back
            assert sum(isinstance(each, OutcomeUnknown) for each in errors) <= 0.05 * len(errors)
        messages = {str(each) for each in errors if isinstance(each, Unavailable)}
        assert [each for each in messages if not re.search("overloaded|was sent", each)] == []


@pytest.mark.parametrize("kind", ["listing", "count"])
def test_a_single_client_refuses_the_listings_that_would_expire_in_its_own_queue(kind):
    with a_load(1) as load:
        load.limit()
        capacity = load.repeat(CALLS[kind], FEW_CALLERS, 3)
        assert load.offer(CALLS[kind], 3 * capacity, 14) >= 0.7 * capacity


def test_a_listing_behind_too_many_others_of_its_client_is_refused_at_once():
    with a_load(1) as load:
        load.limit()
        load.offer(listing_at_leaders, 1500, 3)
        refused = [each for each in load.calls if "overloaded" in str(each.error)]
        assert any(each.ended_s == each.began_s for each in refused)


@pytest.mark.parametrize("clients", ["shared", "own"])
def test_callers_that_await_their_transfers_keep_their_rate_and_their_cost(clients):
    rates = []
    for callers in (48, 144, 400):
        with a_load(FEW_CLIENTS if clients == "shared" else callers, timeout_s=30) as load:
            load.limit()
            entries = load.entries()
            rates.append(load.repeat(CALLS["transfer"], callers, 12))
            load.limit(None)
            load.stage.wait(6)
            assert load.entries() - entries <= 5 * (len(load.calls) - len(load.errors()))
        assert rates[-1] >= 0.8 * max(rates)  # callers that share a client gain by batching


def test_a_refused_transaction_has_changed_nothing_and_says_why():
    async def mark(kv, pick):
        async def both(txn):
            txn.increment(f"a/{pick(1 << 30)}")
            txn.increment(f"b/{pick(1 << 30)}")

        await kv.run(both)

    with a_load(FEW_CLIENTS) as load:
        load.limit(0.03)
        load.offer(mark, 200, 6)
        load.limit(None)
        load.stage.wait(2 * TIMEOUT_S)
        refused = [each for each in load.errors() if type(each) is Unavailable]
        unknown = sum(isinstance(each, OutcomeUnknown) for each in load.errors())
        assert len(refused) > 100
        assert "the cluster is overloaded" in str(refused[-1])
        assert "nothing was applied" in str(refused[-1])
        committed = len(load.calls) - len(load.errors())
        assert committed <= load.run(load.clients[0].count(prefix="a/")) <= committed + unknown


@on_both_listing_paths
def test_a_holder_keeps_and_releases_its_lock_and_the_status_names_the_overload(call, factor):
    async def hold(kv):
        async with kv.lock("kept", ttl=3) as lock:
            await asyncio.sleep(8)
            lock.check()
            status = await kv.status()
        return status, await kv.get("kept")

    with a_load(32) as load:
        load.limit()
        holding = load.loop.create_task(hold(load.clients[0]))
        load.stage.wait(1)
        load.start_arrivals(call, 250 * factor, 10)
        status, value = load.stage.result(holding)
        assert value is None
        assert summarize_health(status).sentence.endswith(" overloaded")

        load.stage.wait(TIMEOUT_S + 2)
        status = load.run(load.clients[0].status())
        assert (status.overloaded_nodes, summarize_health(status).sentence) == ((), "All is well")


@pytest.mark.parametrize("clients", [FEW_CLIENTS, 100])
def test_a_hot_partition_is_served_in_a_sudden_burst(clients):
    with a_load(clients, partitions=6) as load:
        load.limit(0.04)
        capacity = load.repeat(hot_update, FEW_CALLERS, 4)
        assert load.offer(hot_update, 5 * capacity, BURST_S) >= 0.5 * capacity


def test_new_clients_are_served_in_a_burst():
    with a_load(FEW_CLIENTS) as load:
        load.limit()
        capacity = load.repeat(CALLS["transfer"], FEW_CALLERS, 4)
        load.clients = [load.new_client() for _ in range(MANY_CLIENTS)]
        assert load.offer(CALLS["transfer"], 5 * capacity, 16) >= 0.5 * capacity


def test_clients_with_a_short_timeout_are_served_in_a_burst():
    with a_load(32, timeout_s=2) as load:
        load.limit(0.16)
        capacity = load.repeat(CALLS["transfer"], FEW_CALLERS, 3)
        assert load.offer(CALLS["transfer"], 3 * capacity, 12) >= 0.5 * capacity


@on_both_listing_paths
def test_work_goes_on_when_an_overloaded_node_hangs(call, factor):
    with a_load(32) as load:
        load.limit()
        load.offer(call, 150 * factor, 5)
        load.cluster.nodes[0].pause()
        assert load.offer(call, 150 * factor, 16) > 10


def test_closing_a_client_ends_its_waits_for_tickets():
    with a_load(1) as load:
        load.limit(0.02)
        load.offer(CALLS["transfer"], 200, 4)
        assert load.clients[0]._core.dispatcher.tickets._requests
        load.run(load.clients[0].aclose())
        load.stage.wait(1)
        began = sum(each.began_s < load.now_s for each in load.calls)
        load.stage.wait(TIMEOUT_S)
        assert len(load.calls) == began


@on_both_listing_paths
def test_a_failover_soon_after_an_overload_fails_no_call_of_a_client_that_was_idle(call, factor):
    with a_load(4) as load:
        idle = load.clients.pop()
        load.limit()
        load.offer(call, 300 * factor, 3)
        assert idle._is_overloaded()
        load.limit(None)
        load.stage.wait(8)
        assert not idle._is_overloaded()
        load.cluster.nodes[2].pause()
        paused_s = load.now_s
        load.offer(CALLS["transfer"], 20, 1, lambda: idle)
        load.stage.wait(TIMEOUT_S)
        assert load.errors(since_s=paused_s) == []
