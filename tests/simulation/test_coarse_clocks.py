"""Clients keep their promises with the clock of Windows, which ticks every 15.6 ms.

asyncio then runs timers up to a tick early, so a deadline may seem ahead after its timer has fired.
"""

import asyncio
from dataclasses import replace

import pytest

from kvstore import DeadlineExceeded, LockTimeout
from kvstore.proof.simulation.checkers import all_checkers
from kvstore.proof.simulation.config import WINDOWS_TICK_S
from kvstore.proof.simulation.faults import PROFILES
from kvstore.proof.simulation.run import run_seed
from tests.simulation.stage import a_stage

pytestmark = pytest.mark.slow

TIMEOUTS_S = [0.3 + number * 0.0037 for number in range(40)]
"""These end at all phases of a tick."""


@pytest.fixture
def stage():
    with a_stage() as stage:
        yield stage


@pytest.fixture
def program(stage):
    program = stage.program()
    program.loop.coarsen_clock(WINDOWS_TICK_S)
    return program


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


def run_with_coarse_clocks(profile, seed):
    coarse = replace(PROFILES[profile], client_tick_s=WINDOWS_TICK_S)
    report = run_seed(seed, coarse, all_checkers)
    assert report.failure is None, f"{report.failure.invariant}: {report.failure.detail}"
    assert report.operations["ok"] > 0


def test_all_features_keep_their_guarantees_under_faults():
    run_with_coarse_clocks("mixed", 0)


@pytest.mark.chaos
@pytest.mark.parametrize("seed", range(10))
@pytest.mark.parametrize("profile", ["everything", "mixed", "coordination", "progress"])
def test_many_seeds_keep_the_guarantees(profile, seed):
    run_with_coarse_clocks(profile, seed)
