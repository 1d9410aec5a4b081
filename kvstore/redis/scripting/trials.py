"""Finds the undeclared keys of a script by trial runs, to fetch them in one round trip.

After its first few round trips, a run takes further unknown keys as absent, and they are fetched
together when it ends. If all were absent, the run stands. Otherwise it was only a trial: its writes
and its errors are discarded, and the script runs again.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

from kvstore.redis.core.buffer import TransactionBuffer
from kvstore.redis.core.replies import RedisError, Reply
from kvstore.redis.scripting.pool import ScriptKilled
from kvstore.redis.tree.errors import AttemptFailed

_TRIALS_MAX: Final = 2
"""The keys of some scripts never settle, for example if they depend on SPOP or TIME."""
FETCHES_BEFORE_TRIAL: Final = 8
"""Most scripts need fewer round trips, and so run only once."""


async def run_with_trials(buffer: TransactionBuffer, run: Callable[[], Awaitable[Reply]]) -> Reply:
    """Calls `run` until a run has seen only real values, and returns the reply of that run."""
    savepoint, lookups = buffer.savepoint(), (buffer.hits, buffer.misses)
    for _ in range(_TRIALS_MAX):
        buffer.begin_trial(FETCHES_BEFORE_TRIAL)
        try:
            reply = await run()
        except (RedisError, AttemptFailed) as error:
            if await buffer.end_trial() or isinstance(error, ScriptKilled):
                raise
        else:
            if await buffer.end_trial():
                return reply
        buffer.hits, buffer.misses = lookups
        buffer.roll_back(savepoint)
    return await run()
