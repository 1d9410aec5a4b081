"""Turns the client's exceptions into error replies that say whether anything was applied.

An outage looks like a Redis that stalls: a command waits for as long as its client does. Programs
for one Redis expect no error between two commands, such as a pop and the record of its job, and
closing the connection would lose as many jobs. So only errors that waiting cannot cure reach a
client that is still there.
"""

from __future__ import annotations

from typing import Final

import structlog

from kvstore import (
    ClientClosed,
    ClusterReplaced,
    KVStoreError,
    Outcome,
    PermissionDenied,
    ReadOnly,
    ResourceExhausted,
    TransactionConflict,
    Unauthenticated,
    Unavailable,
)
from kvstore.client import gateway_hooks
from kvstore.gateways.redis.core.replies import RedisError
from kvstore.gateways.redis.tree.errors import AttemptFailed, UnreadableCollection

_log: Final = structlog.get_logger("kvstore.redis")


class GivenUp(RedisError):
    """The reply to a command that got no result. It is the last reply of its connection, because
    later commands must not overtake that command."""


def is_outage(problem: object) -> bool:
    """Returns whether nothing was applied, because the cluster did not answer in time."""
    return isinstance(problem, Unavailable) and is_temporary(problem)


def is_temporary(problem: object) -> bool:
    """Returns whether nothing was applied, and the same request may succeed later."""
    return isinstance(
        problem, Unavailable | TransactionConflict | ResourceExhausted | ClientClosed
    ) and not isinstance(problem, ClusterReplaced)


def passes_by_itself(problem: object) -> bool:
    """Returns whether nothing was applied, and the cause may end without an operator."""
    return is_temporary(problem) and not gateway_hooks.is_disk_full(problem)


def is_outcome_unknown(problem: Exception) -> bool:
    """Returns whether a request that failed with `problem` may still have applied its writes."""
    return isinstance(problem, KVStoreError) and problem.outcome is Outcome.UNKNOWN


def error_reply(problem: Exception) -> RedisError:
    """Returns the reply to a command that failed with `problem`."""
    if isinstance(problem, RedisError):
        return problem
    if isinstance(problem, AttemptFailed | UnreadableCollection):
        return RedisError(f"ERR {problem}")
    if not isinstance(problem, KVStoreError):
        _log.error("a command failed unexpectedly", exc_info=problem)
        return RedisError(f"ERR internal error; see the gateway's log: {type(problem).__name__}")
    if is_outcome_unknown(problem):
        return GivenUp(f"UNKNOWN the command may or may not have taken effect: {problem}")
    if is_temporary(problem):
        return (GivenUp if passes_by_itself(problem) else RedisError)(f"TRYAGAIN {problem}")
    if isinstance(problem, Unauthenticated):
        code = "NOAUTH"
    elif isinstance(problem, ReadOnly):
        code = "READONLY"
    else:
        code = "NOPERM" if isinstance(problem, PermissionDenied) else "ERR"
    return RedisError(f"{code} {problem}")
