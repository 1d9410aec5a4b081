"""The resolves of a transaction piggyback on the client's next writes, and wait only briefly."""

import asyncio
from dataclasses import replace

import pytest

from kvstore.client.txn.commit.piggyback import WAIT_S_MAX
from kvstore.codec.command import OperationKind
from tests.simulation.stage import a_stage, key_in
from tests.simulation.test_large_transactions import (
    PREPARE,
    RESOLVE,
    intents,
    once,
    operations_in,
    put_all,
)

KEYS = [key_in(0), key_in(1)]
PAUSE_S = WAIT_S_MAX / 100
"""Long enough for a resolve to leave unless it waits."""


@pytest.fixture(params=[1, 2, 4], ids="seed {}".format)
def stage(request):
    """Calls arrive in order, as on a TCP connection. With the simulator's random delays, a prepare
    may overtake the resolve that has just left alone, and then meets its locks."""
    with a_stage(seed=request.param) as stage:
        network = stage.cluster.network
        network.conditions = replace(network.conditions, delay_s_mean=0.0)
        yield stage


def steps_sent(program):
    """Returns the kinds of the operations in each request that writes."""
    kinds = [[kind for kind, _ in operations_in(request)] for _, request in program.sent]
    return [each for each in kinds if each]


def busy_program(stage, transactions=10):
    """Returns a program that has just committed several transactions in a row."""
    program = stage.program()

    async def commit_in_a_row():
        await program.kv.get_many(KEYS)
        for number in range(transactions):
            await asyncio.sleep(PAUSE_S)
            await once(program.kv, put_all(KEYS, str(number)))

    program.run(commit_in_a_row())
    return program


def test_transactions_in_a_row_take_two_messages_each_and_do_not_conflict(stage):
    assert steps_sent(busy_program(stage)).count([RESOLVE, PREPARE]) >= 7


def test_a_forget_shares_the_log_entry_of_a_later_commit(stage):
    program = busy_program(stage)
    assert [OperationKind.FORGET, OperationKind.COMMIT] in steps_sent(program)


def test_the_last_resolve_leaves_without_a_ride(stage):
    program = busy_program(stage)
    stage.wait(WAIT_S_MAX)
    assert steps_sent(program)[-1] == [RESOLVE]
    stage.until(lambda: not intents(stage))


def test_a_client_that_writes_rarely_resolves_at_once(stage):
    program = busy_program(stage)
    stage.wait(1.0)
    program.run(once(program.kv, put_all(KEYS, "rare")))
    stage.wait(PAUSE_S)
    assert steps_sent(program)[-1] == [RESOLVE]


def test_a_read_of_the_partition_sends_its_resolve_at_once(stage):
    program = busy_program(stage)
    read = program.start(program.kv.get(KEYS[0]))
    stage.wait(PAUSE_S)
    assert steps_sent(program)[-1] == [RESOLVE]
    assert stage.result(read) == b"9"
