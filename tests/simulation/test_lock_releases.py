"""A lock is released through an outage that is shorter than the client's timeout."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from kvstore import AsyncClient
from tests.simulation.stage import a_stage

pytestmark = pytest.mark.slow

HOUR_S, OUTAGE_S = 3600, 6


@pytest.fixture
def stage():
    with a_stage() as stage:
        yield stage


def pause_all(stage):
    for node in stage.cluster.machines.values():
        node.pause()


def resume_all(stage):
    for node in stage.cluster.machines.values():
        node.resume()


def start_holding(stage, program, block):
    """Returns a task that is inside `block`, and the event that lets it leave."""
    is_inside, may_leave = asyncio.Event(), asyncio.Event()

    async def hold():
        async with block:
            is_inside.set()
            await may_leave.wait()

    task = program.start(hold())
    stage.until(is_inside.is_set)
    return task, may_leave


@asynccontextmanager
async def acquired_and_released(lock):
    await lock.acquire()
    try:
        yield
    finally:
        await lock.release()


both_forms = pytest.mark.parametrize(
    "hold", [lambda lock: lock, acquired_and_released], ids=["with", "calls"]
)


@both_forms
def test_leaving_the_block_waits_for_the_release(stage, hold):
    program = stage.program(timeout_s=30)
    holding, may_leave = start_holding(stage, program, hold(program.kv.lock("nightly", ttl=HOUR_S)))
    pause_all(stage)
    program.loop.call_soon(may_leave.set)
    stage.wait(OUTAGE_S)
    assert not holding.done()
    resume_all(stage)
    stage.result(holding)
    assert not program.run(program.kv.exists("nightly"))


def test_leaving_the_block_waits_no_longer_than_the_lock_lasts(stage):
    program = stage.program(timeout_s=30)
    holding, may_leave = start_holding(stage, program, program.kv.lock("nightly", ttl=OUTAGE_S))
    pause_all(stage)
    program.loop.call_soon(may_leave.set)
    stage.wait(OUTAGE_S + 0.1)
    assert holding.done()
    resume_all(stage)


@both_forms
@pytest.mark.parametrize("moment", ["in the block", "in the release"])
def test_a_cancelled_holder_leaves_soon_and_its_client_finishes_the_release(stage, moment, hold):
    program = stage.program(timeout_s=30)
    holding, may_leave = start_holding(stage, program, hold(program.kv.lock("nightly", ttl=HOUR_S)))
    pause_all(stage)
    if moment == "in the release":
        program.loop.call_soon(may_leave.set)
        stage.wait(0.5)
    program.loop.call_soon(holding.cancel)
    stage.wait(2.1)
    assert holding.cancelled()
    stage.wait(OUTAGE_S)
    resume_all(stage)
    stage.wait(5)
    assert not program.run(program.kv.exists("nightly"))


def test_a_registration_ends_after_the_outage(stage):
    program = stage.program(timeout_s=30)
    holding, may_leave = start_holding(stage, program, program.kv.register("me", "up", ttl=HOUR_S))
    pause_all(stage)
    program.loop.call_soon(may_leave.set)
    stage.wait(OUTAGE_S)
    resume_all(stage)
    stage.result(holding)
    stage.wait(5)
    assert not program.run(program.kv.exists("me"))


def test_the_late_end_of_a_registration_spares_the_next_one(stage, monkeypatch):
    delete = AsyncClient.delete

    async def delete_after_an_outage(*arguments, **options):
        await asyncio.sleep(OUTAGE_S)
        return await delete(*arguments, **options)

    monkeypatch.setattr(AsyncClient, "delete", delete_after_an_outage)
    program = stage.program(timeout_s=30)
    holding, may_leave = start_holding(stage, program, program.kv.register("me", "up", ttl=HOUR_S))
    program.loop.call_soon(may_leave.set)
    stage.result(holding)
    start_holding(stage, program, program.kv.register("me", "up", ttl=HOUR_S))
    stage.wait(OUTAGE_S)
    assert program.run(program.kv.exists("me"))


@pytest.mark.parametrize("end", ["timeout", "close"])
def test_a_release_that_fails_logs_a_warning(stage, caplog, end):
    program = stage.program(timeout_s=OUTAGE_S)
    holding, may_leave = start_holding(stage, program, program.kv.lock("nightly", ttl=HOUR_S))
    pause_all(stage)
    program.loop.call_soon(may_leave.set)
    stage.wait(1 if end == "close" else OUTAGE_S + 1)
    program.run(program.kv.aclose())
    stage.result(holding)
    assert caplog.text.count("lock b'nightly' was not released") == 1
