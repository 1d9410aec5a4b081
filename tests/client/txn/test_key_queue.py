"""Transactions of one client that contend for the same keys make their attempts in turn."""

import asyncio

import pytest

from kvstore import AsyncClient, AsyncTransaction
from kvstore.client.txn import key_queue as turns
from kvstore.client.txn.key_queue import KeyQueues, KeyQueueTurn
from tests.support.turns import settled
from tests.support.usage import another_client


def later() -> float:
    return asyncio.get_running_loop().time() + 60


def soon() -> float:
    return asyncio.get_running_loop().time() + 0.01


async def test_transactions_get_their_turn_in_fifo_order() -> None:
    queues = KeyQueues()
    order: list[int] = []

    async def work(number: int) -> None:
        turn = KeyQueueTurn(queues)
        await turn.wait_for_turn({b"a", b"%d" % number}, later())
        order.append(number)
        await settled()
        turn.leave()

    await asyncio.gather(*(work(number) for number in range(6)))
    assert order == [0, 1, 2, 3, 4, 5]
    assert not queues


async def test_waiters_wake_in_the_order_of_the_keys_so_that_a_seed_replays() -> None:
    queues, keys = KeyQueues(), [b"%d" % number for number in range(20)]
    first = KeyQueueTurn(queues)
    await first.wait_for_turn(keys, later())
    woken: list[bytes] = []

    async def wait(key: bytes) -> None:
        await KeyQueueTurn(queues).wait_for_turn([key], later())
        woken.append(key)

    waiting = asyncio.gather(*map(wait, keys))
    await settled()
    first.leave()
    await waiting
    assert woken == keys


async def test_a_cancelled_waiter_is_skipped() -> None:
    queues = KeyQueues()
    first, second, third = KeyQueueTurn(queues), KeyQueueTurn(queues), KeyQueueTurn(queues)
    await first.wait_for_turn({b"a"}, later())
    waits = asyncio.create_task(second.wait_for_turn({b"a"}, later()))
    last = asyncio.create_task(third.wait_for_turn({b"a"}, later()))
    await settled()
    waits.cancel()
    await settled()
    assert not second
    assert not last.done()
    first.leave()
    await last
    third.leave()
    assert not queues


async def test_the_wait_for_a_turn_ends_at_the_deadline() -> None:
    queues = KeyQueues()
    first, second = KeyQueueTurn(queues), KeyQueueTurn(queues)
    await first.wait_for_turn({b"a"}, later())
    await second.wait_for_turn({b"a", b"b"}, soon())
    assert not second
    assert queues.keys() == {b"a"}


async def test_a_nested_transaction_on_the_same_key_does_not_deadlock(
    kv: AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(turns, "STALL_TIMEOUT_S", 0.01)
    await kv.put("{t}n", "1")
    attempts = 0

    async def more(txn: AsyncTransaction[bytes]) -> None:
        txn.put("{t}n", str(int(await txn.get("{t}n") or 0) + 1))

    async def work(txn: AsyncTransaction[bytes]) -> None:
        nonlocal attempts
        attempts += 1
        number = int(await txn.get("{t}n") or 0)
        if attempts < 3:
            await another_client(kv).run(more)
        txn.put("{t}n", str(10 * number))

    await kv.run(work)
    assert await kv.get("{t}n") == b"30"
    assert not kv._core.shared(KeyQueues)


async def test_transactions_that_contend_for_a_key_average_at_most_two_attempts(
    kv: AsyncClient,
) -> None:
    await kv.put("{t}n", "0")
    attempts = 0

    async def count(txn: AsyncTransaction[bytes]) -> None:
        nonlocal attempts
        attempts += 1
        txn.put("{t}n", str(int(await txn.get("{t}n") or 0) + 1))

    await asyncio.gather(*(kv.run(count) for _ in range(20)))
    assert await kv.get("{t}n") == b"20"
    assert attempts <= 40
