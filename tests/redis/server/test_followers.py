"""`Followers` repeats a watch that fails, gives it up, and stops it at any moment."""

import asyncio

import pytest
from structlog.testing import capture_logs

from kvstore import PermissionDenied, Unavailable
from kvstore.gateways.redis.core.followers import Followers

PAUSE_S = 3


def pause_after(problem):
    return PAUSE_S if isinstance(problem, Unavailable) else None


async def turns(count):
    for _ in range(count):
        await asyncio.sleep(0)


async def test_a_watch_is_repeated_after_each_pause_until_an_error_has_none():
    problems = [Unavailable("down"), Unavailable("still down"), PermissionDenied("refused")]
    clock, lost = asyncio.get_running_loop().time, []

    async def watch(_name, _on_start):
        raise problems[len(lost)]

    def on_lost(name, problem):
        lost.append((round(clock() - began_s), problem, name in followers))

    followers, began_s = Followers(watch, on_lost, pause_after), clock()
    followers.add("key")
    await followers.wait_started()
    assert len(lost) == 1, "a caller waits only for the first attempt"
    await asyncio.sleep(10 * PAUSE_S)
    assert lost == list(zip((0, PAUSE_S, 2 * PAUSE_S), problems, (True, True, False), strict=True))


async def test_all_callers_get_the_error_of_a_start_and_a_later_one_can_succeed():
    problems = [PermissionDenied("refused")]

    async def watch(_name, on_start):
        await asyncio.sleep(1)
        if problems:
            raise problems.pop()
        on_start()
        await asyncio.Event().wait()

    followers = Followers(watch, lambda name, _problem: followers.add(name))
    followers.add("key")
    waits = (followers.wait_started() for _ in range(2))
    results = await asyncio.gather(*waits, return_exceptions=True)
    assert [type(each) for each in results] == [PermissionDenied] * 2
    await followers.wait_started()
    assert "key" in followers
    await followers.aclose()


async def test_a_bug_in_a_watch_is_logged_and_counts_as_a_loss():
    async def watch(_name, _on_start):
        raise KeyError

    lost = []
    followers = Followers(watch, lambda name, _problem: lost.append(name))
    followers.add("key")
    with capture_logs() as logs, pytest.raises(KeyError):
        await followers.wait_started()
    assert (lost, [each["log_level"] for each in logs]) == (["key"], ["error"])


async def fail_soon():
    await turns(2)
    raise Unavailable("down")


async def fail_in_a_group():
    async with asyncio.TaskGroup() as group:
        group.create_task(fail_soon())
        await asyncio.Event().wait()


async def fail_while_closing():
    try:
        await turns(3)
    finally:
        await fail_soon()


@pytest.mark.parametrize("fail", [fail_soon, fail_in_a_group, fail_while_closing])
@pytest.mark.parametrize("pause_s", [PAUSE_S, None])
@pytest.mark.parametrize("stopped_after", range(10))
async def test_a_stopped_watch_neither_returns_nor_disturbs_its_successor(
    fail, pause_s, stopped_after
):
    is_stopped, running, late_losses = False, [], []

    async def watch(name, on_start):
        is_successor = is_stopped
        running.append(name)
        try:
            on_start()
            await (asyncio.Event().wait() if is_successor else fail())
        finally:
            running.remove(name)

    followers = Followers(watch, lambda *_: late_losses.append(is_stopped), lambda _: pause_s)
    followers.follow(["key"])
    waiting = asyncio.ensure_future(followers.wait_started())
    await turns(stopped_after)
    followers.follow([])
    is_stopped = True
    followers.follow(["key"])
    await asyncio.sleep(10 * PAUSE_S)
    await waiting
    assert (running, "key" in followers, any(late_losses)) == (["key"], True, False)
    await followers.aclose()
    assert not running
