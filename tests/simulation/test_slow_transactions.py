"""Commits that take long: of distant clients, over thin links, and beside small transactions."""

import asyncio
import gc
from contextlib import suppress
from random import Random

import pytest

from kvstore import KVStoreError, TransactionConflict
from kvstore.client.txn.large import pieces
from kvstore.codec.command import OperationKind
from kvstore.server.control import intent_resolver
from tests.simulation.clusters import PARTITIONS
from tests.simulation.stage import _Gate, a_stage, key_in, replica_of
from tests.simulation.test_large_transactions import (
    COMMIT,
    PREPARE,
    SPREAD,
    TAGGED,
    from_step,
    intents,
    once,
    operations_in,
    put_all,
    values,
    with_old_values,
)


@pytest.fixture
def stage():
    with a_stage() as stage:
        yield stage


def delay_requests(monkeypatch, program, delay_s):
    """Makes each request of `program` take `delay_s(request)` longer."""
    call = _Gate.call

    async def delayed(gate, method, request, timeout_s):
        if gate._program is program:
            await asyncio.sleep(delay_s(request))
        return await call(gate, method, request, timeout_s)

    monkeypatch.setattr(_Gate, "call", delayed)


def start_slow_commit(stage, monkeypatch):
    """Starts a commit of 40 pieces, whose steps take 0.4 s each."""
    monkeypatch.setattr(pieces, "PIECE_KEYS", 1)
    slow = with_old_values(stage, TAGGED)
    delay_requests(monkeypatch, slow, lambda _: 0.4)
    return slow, slow.start(once(slow.kv, put_all(TAGGED, "new")))


def test_a_distant_client_commits_pieces_in_many_partitions_in_a_few_round_trips(monkeypatch):
    monkeypatch.setattr(pieces, "PIECE_KEYS", 16)
    keys = [f"far/{number}" for number in range(200)]
    with a_stage(partitions=32) as stage:
        far = with_old_values(stage, keys)
        delay_requests(monkeypatch, far, lambda _: 0.3)
        far.run(once(far.kv, put_all(keys, "new"), timeout_s=2))
        assert values(far, keys) == {b"new"}


def test_a_commit_that_makes_progress_outlasts_all_timeouts_and_a_change_of_leaders(
    stage, monkeypatch
):
    slow, commit = start_slow_commit(stage, monkeypatch)
    stage.wait(6)
    for partition in range(PARTITIONS):
        stage.transfer(partition, stage.others(stage.leader(partition))[0])
    stage.result(commit)
    assert values(slow, TAGGED) == {b"new"}


def test_a_commit_of_megabytes_in_one_entry_each_survives_a_slow_upload(stage):
    slow = with_old_values(stage, SPREAD)
    stage.cluster.network.throttle(slow.name, 100_000)
    slow.run(once(slow.kv, put_all(SPREAD, bytes(50_000)), timeout_s=50))
    assert values(stage.program(), SPREAD) == {bytes(50_000)}


def test_a_large_step_that_does_not_move_keeps_no_other_key_locked(stage):
    stuck, keys = stage.program(), [key_in(each) for each in range(PARTITIONS)]
    stuck.run(stuck.kv.put_many(dict.fromkeys(keys, "old")))

    async def write(txn):
        for key in keys:
            txn.put(key, bytes(1_000_000) if key == keys[0] else "new")

    stuck.holds = lambda _node, request: 0 in getattr(request, "partition_ids", ())
    stuck.start(once(stuck.kv, write, timeout_s=50))
    stage.wait(3)
    assert intents(stage)
    stage.wait(3)
    assert not intents(stage)


def test_a_dead_client_leaves_no_locks_after_seconds_and_no_status_later(stage, monkeypatch):
    monkeypatch.setattr(intent_resolver, "ABORTS_KEPT_MS", 2000)
    slow, _ = start_slow_commit(stage, monkeypatch)
    stage.wait(6)
    assert intents(stage)
    slow.holds = lambda _node, _request: True
    stage.wait(4.5)
    assert not intents(stage)
    stage.until(lambda: not statuses(stage))


def statuses(stage):
    leaders = [replica_of(stage.leader(each), each) for each in range(PARTITIONS)]
    return [each for leader in leaders for each in leader.state.txn_statuses.transactions()]


def test_the_lease_of_a_cancelled_commit_is_removed(stage, monkeypatch):
    monkeypatch.setattr(intent_resolver, "ABORTS_KEPT_MS", 2000)
    program = stage.program()
    commit = program.start_until(once(program.kv, put_all(SPREAD, "new")), from_step(PREPARE))
    stage.until(lambda: statuses(stage))
    commit.cancel()
    program.release()
    stage.until(lambda: not statuses(stage))


def test_the_conflict_of_a_cancelled_commit_is_no_unhandled_error(stage):
    stuck = stage.program()

    async def commit_unless_cancelled():
        with suppress(asyncio.CancelledError):  # its traceback would keep the commit's futures
            await once(stuck.kv, put_all(SPREAD, "new"), timeout_s=50)

    commit = stuck.start_until(commit_unless_cancelled(), from_step(COMMIT))
    stage.wait(5)  # the nodes abort the transaction
    commit.cancel()
    stage.wait(0.1)
    stuck.release()
    stage.wait(2)
    gc.collect()  # a future reports its unread error only when it is freed
    stage.wait(0.1)  # the simulator fails at an unhandled error
    assert not intents(stage)


def test_a_client_stops_renewing_when_its_commit_has_stalled(stage):
    stuck = stage.program()
    stuck.start_until(once(stuck.kv, put_all(SPREAD, "new"), timeout_s=50), from_step(COMMIT))
    stage.wait(3)
    assert intents(stage)
    stage.wait(1)
    assert not intents(stage)


def test_a_commit_whose_steps_become_slower_gets_more_time_for_each(stage, monkeypatch):
    monkeypatch.setattr(pieces, "PIECE_KEYS", 10)
    slow, delays_s = with_old_values(stage, TAGGED), iter([2.5, 5, 8, 8])
    chosen = {}

    def delay_s(request):
        if PREPARE not in dict(operations_in(request)):
            return 0
        if request.bodies[0] not in chosen:  # a hedge is as slow as the first attempt
            chosen[request.bodies[0]] = next(delays_s)
        return chosen[request.bodies[0]]

    delay_requests(monkeypatch, slow, delay_s)
    slow.run(once(slow.kv, put_all(TAGGED, "new"), timeout_s=50))
    assert values(slow, TAGGED) == {b"new"}


def test_even_a_live_client_holds_its_keys_for_a_limited_time(stage, monkeypatch):
    monkeypatch.setattr(intent_resolver, "HOLD_MS_MAX", 5000)
    slow, commit = start_slow_commit(stage, monkeypatch)
    with pytest.raises(TransactionConflict, match="aborted"):
        stage.result(commit)
    assert values(slow, TAGGED) == {b"old"}


def test_a_quick_commit_sends_no_renewal(stage):
    program = stage.program()
    program.run(program.kv.run(put_all(SPREAD, "new")))
    stage.wait(2)
    kinds = {kind for _, request in program.sent for kind, _ in operations_in(request)}
    assert max(kinds) < OperationKind.RENEW


@pytest.mark.parametrize("piece_keys", [16, 1024], ids=["large", "not large"])
def test_a_transaction_with_many_writes_gets_its_turn_beside_transfers(
    stage, monkeypatch, piece_keys
):
    monkeypatch.setattr(pieces, "PIECE_KEYS", piece_keys)
    accounts, random = [f"account/{number}" for number in range(200)], Random(1)
    bank, shop = stage.program(), stage.program()
    delay_requests(monkeypatch, shop, lambda _: random.uniform(0.02, 0.04))

    async def transfer(txn):
        for account, amount in zip(random.sample(accounts, 2), (-1, 1), strict=True):
            txn.increment(account, amount)

    async def keep_transferring():
        while not interest.done():
            with suppress(KVStoreError):
                await shop.kv.run(transfer)

    async def add_interest(txn):
        for account in accounts:
            txn.increment(account)

    async def later():
        await asyncio.sleep(0.3)
        await bank.kv.run(add_interest)

    interest = bank.start(later())
    transfers = [shop.start(keep_transferring()) for _ in range(32)]
    stage.result(interest)
    stage.until(lambda: all(each.done() for each in transfers))
    assert sum(map(int, bank.run(bank.kv.get_many(accounts)).values())) == len(accounts)
