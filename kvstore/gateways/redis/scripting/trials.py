"""Finds the undeclared keys of a script by trial runs, to fetch them in one round trip.

After its first few round trips, a run takes further unknown keys as absent, and they are fetched
together when it ends. If all were absent, the run stands. Otherwise it was only a trial: its writes
and its errors are discarded, and the script runs again.
"""

from collections.abc import Awaitable, Callable
from typing import Final

from kvstore import PermissionDenied
from kvstore.gateways.redis.core.buffer import TransactionBuffer
from kvstore.gateways.redis.core.replies import RedisError, Reply
from kvstore.gateways.redis.scripting.pool import ScriptKilled
from kvstore.gateways.redis.tree.errors import AttemptFailed

_TRIALS_MAX: Final = 2
"""The keys of some scripts never settle, for example if they depend on SPOP or TIME."""
FETCHES_BEFORE_TRIAL: Final = 8
"""Most scripts need fewer round trips, and so run only once."""


async def run_with_trials(buffer: TransactionBuffer, run: Callable[[], Awaitable[Reply]]) -> Reply:
    """Calls `run` until a run has seen only real values, and returns the reply of that run."""
    savepoint, lookups = buffer.savepoint(), (buffer.hits, buffer.misses)
    for _ in range(_TRIALS_MAX):
        is_denied = False
        try:
            stands, reply = await _run_trial(buffer, run)
            if stands:
                return reply
        except PermissionDenied:
            if not buffer.cancel_trial():
                raise
            is_denied = True  # a wrong guess may have led the script to the forbidden key
        buffer.hits, buffer.misses = lookups
        buffer.roll_back(savepoint)
        if is_denied:
            break
    return await run()


async def _run_trial(
    buffer: TransactionBuffer, run: Callable[[], Awaitable[Reply]]
) -> tuple[bool, Reply]:
    """Returns whether the run has seen only real values, and its reply."""
    buffer.begin_trial(FETCHES_BEFORE_TRIAL)
    try:
        reply = await run()
    except (RedisError, AttemptFailed) as error:
        if await buffer.end_trial() or isinstance(error, ScriptKilled):
            raise
        return False, None
    return await buffer.end_trial(), reply
