"""The client sends no write that the cluster's feature level does not allow."""

import asyncio
from dataclasses import replace

import pytest

from kvstore import AsyncClient, Client, Touch, Unavailable
from kvstore.client.dispatch.levels import require_level
from kvstore.cluster.levels import BASE_LEVEL, LEVEL
from kvstore.codec.change import ACTIONS, Action

NEXT_LEVEL = LEVEL + 1


@pytest.fixture
def touch_is_new(monkeypatch):
    """Makes the client one of a later release, which adds `touch`."""
    monkeypatch.setitem(ACTIONS, Action.TOUCH, replace(ACTIONS[Action.TOUCH], level=NEXT_LEVEL))
    for module in ("async_keys", "async_client", "txn.state"):
        monkeypatch.setattr(f"kvstore.client.{module}.LEVEL", NEXT_LEVEL)
    monkeypatch.setattr("kvstore.client.dispatch.dispatcher._LEVEL_WAIT_S", 0)


async def in_run(kv):
    async def touch(txn):
        txn.touch("k", 5)

    await kv.run(touch, timeout_s=0.5)


WRITES = {
    "alone": lambda kv: kv.touch("k", 5),
    "transaction": lambda kv: kv.transaction([], [Touch("k", 5)]),
    "run": in_run,
}


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
async def test_an_action_waits_for_the_level_in_its_row(kv, cluster, touch_is_new, write):
    await kv.put("k", "v")
    calls = cluster.calls
    with pytest.raises(Unavailable, match=r"touch needs release .* on all nodes"):
        await write(kv)
    assert cluster.calls == calls

    cluster.level = NEXT_LEVEL
    cluster.epoch += 1
    await write(kv)
    assert cluster.calls > calls


def test_a_blocking_transaction_waits_for_the_level_too(background, touch_is_new):
    """Its commit begins in the caller's thread, which has no event loop to fetch the map."""
    cluster = background.cluster
    with Client(cluster.endpoints) as kv:
        kv.put("k", "v")
        with pytest.raises(Unavailable, match=r"touch needs release .* on all nodes"):
            kv.run(lambda txn: txn.touch("k", 5), timeout_s=1)
        cluster.level, cluster.epoch = NEXT_LEVEL, cluster.epoch + 1
        kv.run(lambda txn: txn.touch("k", 5))


async def test_a_client_refuses_a_cluster_below_the_base_level_and_says_what_to_do(cluster):
    cluster.level = BASE_LEVEL - 1
    async with AsyncClient(cluster.endpoints) as kv:
        with pytest.raises(Unavailable, match=r"level 8, and this client needs 9: upgrade the"):
            await kv.put("k", "v", timeout_s=0.5)
        assert cluster.calls == 0
        cluster.level = BASE_LEVEL
        await kv.put("k", "v")


async def test_a_call_waits_for_a_level_that_is_about_to_rise(
    kv, cluster, touch_is_new, monkeypatch
):
    """A new cluster is founded at the base level."""
    monkeypatch.setattr("kvstore.client.dispatch.dispatcher._LEVEL_WAIT_S", 5)
    await kv.put("k", "v")
    touch = asyncio.create_task(kv.touch("k", 5))
    assert not (await asyncio.wait([touch], timeout=0.2))[0]
    cluster.level, cluster.epoch = NEXT_LEVEL, cluster.epoch + 1
    assert await touch


async def test_a_feature_without_an_action_can_require_a_level(kv, cluster):
    dispatcher, deadline_s = await kv._core.begin(0.2)
    with pytest.raises(Unavailable, match=r"painting needs release .* finish the upgrade"):
        await require_level(dispatcher, deadline_s, NEXT_LEVEL, "painting")

    cluster.level, cluster.epoch = NEXT_LEVEL, cluster.epoch + 1
    await require_level(*await kv._core.begin(5), NEXT_LEVEL, "painting")
