"""`CallLimiter` admits only a few calls in each turn of the event loop."""

import asyncio

from kvstore.server.service.kv.call_limiter import CallLimiter


async def test_calls_are_admitted_in_order_and_a_cancelled_one_takes_no_slot() -> None:
    limiter = CallLimiter(per_turn=2)
    passed: list[int] = []

    async def call(number: int) -> None:
        await limiter.enter()
        passed.append(number)

    calls = [asyncio.create_task(call(number)) for number in range(7)]
    await asyncio.sleep(0)
    assert passed == [0, 1]
    calls[4].cancel()
    await asyncio.wait(calls)
    assert passed == [0, 1, 2, 3, 5, 6]
