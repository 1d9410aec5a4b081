"""The calls on an overloaded key succeed or raise TransactionConflict. In virtual time."""

import asyncio
from collections import Counter
from random import Random

import pytest

from kvstore import Unavailable
from tests.client.thin_world import MIB, ThinWorld


def sell(calls, interval_s, work_s, call_s=0.002, timeout_s=5):
    """Returns how many calls ended in each way. `work_s` is the range of a function's duration."""
    world, random, ends = ThinWorld(1000 * MIB), Random(1), Counter()
    world.delay_s = lambda _request: random.expovariate(1 / call_s)

    async def sell_one(txn):
        sold = int(await txn.get("{t}sold") or 0)
        await asyncio.sleep(random.uniform(*work_s))
        await txn.get("{t}price")
        txn.put("{t}sold", str(sold + 1))

    async def test(kv):
        async def request(number):
            await asyncio.sleep(number * interval_s)
            await kv.run(sell_one, timeout_s=timeout_s)

        errors = await asyncio.gather(*map(request, range(calls)), return_exceptions=True)
        ends.update(type(each).__name__ if each else "sold" for each in errors)
        assert 0 <= int(await kv.get("{t}sold")) - ends["sold"] <= ends["OutcomeUnknown"]

    world.check(test)
    return ends


@pytest.mark.parametrize(
    "load",
    [
        pytest.param((0.04, (0.1, 0.1)), id="steady"),
        pytest.param((0, (0.1, 0.1)), id="burst"),
        pytest.param((0.05, (0.01, 0.8)), id="varying work"),
        pytest.param((0.02, (0, 0), 0.04), id="distant client"),
        pytest.param((0.02, (0.06, 0.06), 0.004, 0.5), id="short timeout"),
    ],
)
def test_the_calls_that_do_not_fit_raise_a_conflict(load):
    ends = sell(120, *load)
    assert min(ends["sold"], ends["TransactionConflict"]) > 10
    assert ends["sold"] + ends["TransactionConflict"] > 0.99 * 120, ends


@pytest.mark.parametrize(("calls", "work_s"), [(115, 0.03), (14, 0.3), (4, 1.1), (2, 2.2)])
def test_a_burst_that_fits_its_timeout_succeeds(calls, work_s):
    assert sell(calls, 0, (work_s, work_s)) == {"sold": calls}


def test_an_outage_is_not_called_a_conflict():
    world = ThinWorld()

    async def test(kv):
        world.paused.update(world.cluster.nodes)
        with pytest.raises(Unavailable):
            await kv.run(lambda txn: txn.get("key"))

    world.check(test)


@pytest.mark.parametrize("timeout_s", [0.5, 2, 5])
def test_calls_that_queue_for_a_key_during_an_outage_report_the_outage(timeout_s):
    world, calls_before = ThinWorld(), 20

    async def slowly(old):
        await asyncio.sleep(0.15)
        return (old or b"") + b"x"

    async def test(kv):
        async def request(number):
            await asyncio.sleep(number / 10)
            if number == calls_before:
                world.paused.update(world.cluster.nodes)
            await kv.update("key", slowly, timeout_s=timeout_s)

        errors = await asyncio.gather(*map(request, range(100)), return_exceptions=True)
        assert all(isinstance(each, Unavailable) for each in errors[calls_before:])

    world.check(test)
