"""A wait that runs out of time ends with the error that the manual names."""

import asyncio

import pytest

from kvstore import DeadlineExceeded, LockTimeout
from tests.simulation.stage import a_stage

pytestmark = pytest.mark.slow

TIMEOUTS_S = [0.3 + number * 0.0037 for number in range(40)]


@pytest.fixture
def stage():
    with a_stage() as stage:
        yield stage


@pytest.fixture
def program(stage):
    return stage.program()


def errors_of(program, calls):
    async def run_all():
        return await asyncio.gather(*calls, return_exceptions=True)

    return {type(each) for each in program.run(run_all())}


def test_waiting_for_a_taken_lock_ends_with_lock_timeout(stage, program):
    holder = stage.program()
    holder.run(holder.kv.lock("nightly", ttl=60).acquire())
    waits = [program.kv.lock("nightly", timeout_s=each).acquire() for each in TIMEOUTS_S]
    assert errors_of(program, waits) == {LockTimeout}


def test_waiting_for_a_key_ends_with_deadline_exceeded(program):
    waits = [program.kv.wait_for("absent", timeout_s=each) for each in TIMEOUTS_S]
    assert errors_of(program, waits) == {DeadlineExceeded}
