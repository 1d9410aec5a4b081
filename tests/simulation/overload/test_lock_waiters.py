"""A long queue for a lock costs little, keeps its order, and outlasts the death of its waiters."""

import asyncio

from tests.simulation.overload.load import a_load

WAITERS = 100
TTL_S = 10


def queue_up(load, order):
    """Lets each client of `load` wait for a lock. Returns a function that releases the lock."""

    async def wait(number, kv):
        await asyncio.sleep(number / 50)
        async with kv.lock("lock", ttl=TTL_S, timeout_s=120):
            order.append(number)

    holder = load.stage.program()
    held = holder.kv.lock("lock", ttl=TTL_S)
    holder.run(held.acquire())
    for number, kv in enumerate(load.clients):
        load.loop.spawn(wait(number, kv))
    load.stage.wait(TTL_S)
    return lambda: holder.run(held.release())


def test_waiters_write_about_once_in_a_ttl_and_keep_their_turns():
    with a_load(WAITERS, partitions=2) as load:
        release = queue_up(load, order := [])
        entries = load.entries()
        load.stage.wait(2 * TTL_S)
        assert load.entries() - entries < 3 * WAITERS
        release()
        load.stage.until(lambda: len(order) == WAITERS)
        assert order == sorted(order)


def test_waiters_that_die_together_hold_up_the_next_for_one_ttl():
    with a_load(WAITERS, partitions=2) as load:
        release, last = queue_up(load, []), load.stage.program()
        waiting = last.start(last.kv.lock("lock", ttl=TTL_S, timeout_s=120).acquire())
        load.stage.wait(TTL_S)
        load.loop.kill()
        release()
        died_s = load.now_s
        load.stage.result(waiting)
        assert load.now_s - died_s < TTL_S + 3
