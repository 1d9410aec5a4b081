"""The client sends no write that the cluster's feature level does not allow."""

from dataclasses import replace

import pytest

from kvstore import Client, Touch, Unavailable
from kvstore.cluster.levels import LEVEL
from kvstore.codec.change import ACTIONS, Action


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
async def test_an_action_waits_for_the_level_in_its_row(kv, cluster, monkeypatch, write):
    monkeypatch.setitem(ACTIONS, Action.TOUCH, replace(ACTIONS[Action.TOUCH], level=LEVEL))
    await kv.put("k", "v")
    calls = cluster.calls
    with pytest.raises(Unavailable, match="touch needs a newer release on all nodes"):
        await write(kv)
    assert cluster.calls == calls

    cluster.level = LEVEL
    cluster.epoch += 1
    await write(kv)
    assert cluster.calls > calls


def test_a_blocking_transaction_waits_for_the_level_too(background, monkeypatch):
    """Its commit begins in the caller's thread, which has no event loop to fetch the map."""
    monkeypatch.setitem(ACTIONS, Action.TOUCH, replace(ACTIONS[Action.TOUCH], level=LEVEL))
    cluster = background.cluster
    cluster.level = LEVEL - 1
    with Client(cluster.endpoints) as kv:
        kv.put("k", "v")
        with pytest.raises(Unavailable, match="touch needs a newer release on all nodes"):
            kv.run(lambda txn: txn.touch("k", 5), timeout_s=1)
        cluster.level, cluster.epoch = LEVEL, cluster.epoch + 1
        kv.run(lambda txn: txn.touch("k", 5))
