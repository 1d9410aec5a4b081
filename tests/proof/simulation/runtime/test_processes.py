"""Virtual time and the processes in it."""

import asyncio
from collections.abc import Callable

import pytest

from kvstore.proof.simulation.checkers import Violation
from kvstore.proof.simulation.runtime.kernel import NS_PER_S, Kernel
from kvstore.proof.simulation.runtime.process_loop import ProcessLoop
from kvstore.proof.simulation.runtime.trace import RunTrace


def kernel() -> Kernel:
    return Kernel(1, RunTrace())


def process(of: Kernel, name: str = "p", rate: float = 1.0) -> ProcessLoop:
    loop = ProcessLoop(of, name, rate)
    of.processes.append(loop)
    return loop


def run_for(of: Kernel, seconds: float) -> None:
    of.run_until(of.now_ns + int(seconds * NS_PER_S))


def test_time_passes_only_between_callbacks() -> None:
    world = kernel()
    loop = process(world)
    seen: list[float] = []

    async def sleep() -> None:
        for delay_s in (0.0, 1.5, 100.0):
            await asyncio.sleep(delay_s)
            seen.append(loop.time())

    loop.spawn(sleep())
    run_for(world, 1000)
    assert seen == [0.0, 1.5, 101.5]


def test_timers_due_at_the_same_time_run_in_scheduling_order() -> None:
    world = kernel()
    loops = [process(world, name) for name in "ab"]
    seen: list[str] = []
    for number in range(3):
        for loop in loops:
            loop.call_later(1.0, seen.append, f"{loop.name}{number}")
    run_for(world, 1.0)
    assert seen == ["a0", "b0", "a1", "b1", "a2", "b2"]


def test_a_timer_never_fires_early_on_a_fast_clock() -> None:
    world = kernel()
    loop = process(world, rate=1.1)
    early: list[float] = []

    def check(when_s: float) -> None:
        if loop.time() < when_s:
            early.append(when_s)

    for number in range(1, 1000):
        loop.call_at(number / 7, check, number / 7)
    run_for(world, 200)
    assert early == []


def test_a_paused_process_runs_its_overdue_timers_when_it_resumes() -> None:
    world = kernel()
    loop = process(world)
    seen: list[tuple[str, float]] = []
    loop.call_later(1.0, lambda: seen.append(("first", loop.time())))
    loop.call_later(2.0, lambda: seen.append(("second", loop.time())))
    loop.pause()
    run_for(world, 5.0)
    assert seen == []
    loop.resume()
    run_for(world, 0.0)
    assert seen == [("first", 5.0), ("second", 5.0)]


def test_a_killed_process_runs_nothing_more_and_its_tasks_end_silently() -> None:
    world = kernel()
    loop = process(world)
    seen: list[str] = []

    async def work() -> None:
        try:
            await asyncio.sleep(1.0)
            seen.append("worked")
        finally:
            await asyncio.sleep(1.0)  # an await during cleanup must not block the shutdown

    loop.spawn(work())
    run_for(world, 0.5)
    loop.kill()
    loop.call_soon(seen.append, "after the end")
    run_for(world, 5.0)
    world.shut_down()
    assert seen == []


def test_an_error_of_a_dead_process_does_not_fail_the_shutdown() -> None:
    world = kernel()
    loop = process(world)

    async def work() -> None:
        try:
            await asyncio.sleep(1.0)
        finally:
            raise KeyError

    loop.spawn(work())
    run_for(world, 0.5)
    world.shut_down()
    assert world.violation is None


def test_a_clock_runs_at_its_rate_and_jumps_ahead() -> None:
    world = kernel()
    fast, slow = process(world, "fast", 1.25), process(world, "slow", 0.8)
    seen: list[tuple[str, int]] = []
    for loop in (fast, slow):
        loop.call_later(10.0, lambda loop=loop: seen.append((loop.name, world.now_ns)))  # type: ignore[misc]
    run_for(world, 1.0)
    assert (fast.time(), slow.time()) == (1.25, 0.8)
    slow.jump_clock(8.0)
    assert slow.time() == 8.8
    run_for(world, 20.0)
    assert seen == [("slow", 2_500_000_000), ("fast", 8_000_000_000)]


def raise_in_callback(loop: ProcessLoop) -> None:
    loop.call_soon(lambda: 1 / 0)


def raise_in_task(loop: ProcessLoop) -> None:
    async def work() -> None:
        await asyncio.sleep(0.1)
        raise ZeroDivisionError

    loop.spawn(work())


def raise_in_thread_that_nobody_awaits(loop: ProcessLoop) -> None:
    async def work() -> None:
        await asyncio.to_thread(lambda: 1 / 0)

    loop.spawn(work())


@pytest.mark.parametrize(
    "plant", [raise_in_callback, raise_in_task, raise_in_thread_that_nobody_awaits]
)
def test_an_unhandled_error_fails_the_run(plant: Callable[[ProcessLoop], None]) -> None:
    world = kernel()
    plant(process(world))
    with pytest.raises(Violation, match=r"every error is handled.*ZeroDivisionError"):
        run_for(world, 1.0)


def test_a_task_exception_that_is_never_retrieved_fails_the_run() -> None:
    world = kernel()
    loop = process(world)

    async def fail() -> None:
        raise ZeroDivisionError

    loop.create_task(fail())
    run_for(world, 1.0)
    world.shut_down()
    assert "every error is handled" in str(world.violation)


def test_a_task_exception_that_gather_retrieves_late_does_not_fail_the_run() -> None:
    world = kernel()
    loop = process(world)
    found: list[object] = []

    async def fail() -> None:
        raise ZeroDivisionError

    async def gather() -> None:
        found.extend(await asyncio.gather(fail(), asyncio.sleep(9), return_exceptions=True))

    async def work() -> None:
        for _ in range(600):
            loop.create_task(asyncio.sleep(0))
            await asyncio.sleep(0.01)

    loop.spawn(gather())
    loop.spawn(work())
    run_for(world, 10)
    assert world.violation is None
    assert list(map(type, found)) == [ZeroDivisionError, type(None)]


def test_a_livelock_fails_the_run() -> None:
    world = kernel()
    loop = process(world)

    def again() -> None:
        loop.call_soon(again)

    again()
    with pytest.raises(Violation, match="livelock"):
        run_for(world, 1.0)


def test_each_purpose_has_an_independent_random_stream() -> None:
    one, other = kernel(), kernel()
    one.random("network").random()
    assert one.random("faults").random() == other.random("faults").random()
    assert one.random("faults").random() != other.random("network").random()


def test_the_trace_hash_depends_on_events_but_not_on_log_lines() -> None:
    first, second, third = RunTrace(), RunTrace(), RunTrace()
    for trace in (first, second, third):
        trace.record(1, "send", ("n1", 2))
    second.log(2, "log", "a line")
    third.record(2, "send", ("n1", 3))
    assert first.hash == second.hash != third.hash
    assert [event.kind for event in second.recent] == ["send", "log"]
