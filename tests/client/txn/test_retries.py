"""A transaction gives up after a conflict rather than begin an attempt that would time out."""

import asyncio

import pytest

from kvstore import TransactionConflict
from kvstore.client.txn.retries import TxnRetries

CONFLICT = TransactionConflict("key b'k' has changed", b"k")
TOOK_S = 100.0


async def after_a_slow_attempt(kv, *, is_queued):
    """Returns retries whose first attempt took TOOK_S, and the time."""
    retries, now_s = TxnRetries(kv._core, 200), asyncio.get_running_loop().time()
    if is_queued:
        await retries.turn.wait_for_turn([b"k"], now_s + 60)
        retries.turn.waited_until_s -= TOOK_S
    retries.record_attempt(now_s - TOOK_S)
    return retries, now_s


async def test_a_transaction_with_time_for_another_attempt_is_retried(kv):
    retries, now_s = await after_a_slow_attempt(kv, is_queued=False)
    await retries.back_off(CONFLICT, now_s + 2 * TOOK_S)


@pytest.mark.parametrize(("is_queued", "left_s"), [(False, TOOK_S - 1), (True, TOOK_S + 0.3)])
async def test_a_transaction_without_time_for_backoff_and_attempt_gives_up(kv, is_queued, left_s):
    retries, now_s = await after_a_slow_attempt(kv, is_queued=is_queued)
    with pytest.raises(TransactionConflict, match="none of 1 attempts committed in time") as raised:
        await retries.back_off(CONFLICT, now_s + left_s)
    assert raised.value.key == b"k"
