"""Turns the client's exceptions into error replies that say whether anything was applied.

An unknown outcome is an error reply, not a closed connection. Clients resend after a closed
connection.

An outage looks like a Redis that restarts. Blocking commands wait, and others get `LOADING`,
because RQ exits on `TRYAGAIN`. Pipelined commands keep `TRYAGAIN`: after `LOADING`, redis-py would
resend those that had succeeded.

In an outage, the gateway replies with an error at `--timeout`, and keeps the connection. Waiting
without limit, or closing, would make cache reads last as long as the outage. Only SUBSCRIBE and
pops in doubt wait. A commit that was only refused still ends at the timeout, so that its error
stays definite.
"""

from __future__ import annotations

from typing import Final

import structlog

from kvstore import (
    ClientClosed,
    ClusterReplaced,
    KVStoreError,
    Outcome,
    OutcomeUnknown,
    PermissionDenied,
    ReadOnly,
    ResourceExhausted,
    TransactionConflict,
    Unauthenticated,
    Unavailable,
)
from kvstore.redis.core.replies import RedisError
from kvstore.redis.tree.errors import AttemptFailed, UnreadableCollection

_log: Final = structlog.get_logger("kvstore.redis")


class OutageReply(RedisError):
    """The TRYAGAIN reply to a command for which the cluster was unavailable."""

    def as_loading(self) -> RedisError:
        """Returns the reply of a Redis that is restarting, which libraries know to wait out."""
        return RedisError(f"LOADING {self}")


class BusyReply(RedisError):
    """The TRYAGAIN reply to a command that met conflicts, or a full queue or disk."""


class UnknownReply(RedisError):
    """The reply to a write that was sent, but got no result in time."""


def commit_in_doubt() -> OutcomeUnknown:
    """Returns the error for a command that stops waiting for the outcome of its commit."""
    return OutcomeUnknown("the commit was sent, but no majority has confirmed it in time")


def is_outage(problem: object) -> bool:
    """Returns whether nothing was applied, because the cluster did not answer in time."""
    return isinstance(problem, Unavailable) and is_temporary(problem)


def is_temporary(problem: Exception) -> bool:
    """Returns whether nothing was applied, and the same request may succeed later."""
    return isinstance(
        problem, Unavailable | TransactionConflict | ResourceExhausted | ClientClosed
    ) and not isinstance(problem, ClusterReplaced)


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
        return UnknownReply(f"UNKNOWN the command may or may not have taken effect: {problem}")
    if is_temporary(problem):
        return (OutageReply if is_outage(problem) else BusyReply)(f"TRYAGAIN {problem}")
    if isinstance(problem, Unauthenticated):
        code = "NOAUTH"
    elif isinstance(problem, ReadOnly):
        code = "READONLY"
    else:
        code = "NOPERM" if isinstance(problem, PermissionDenied) else "ERR"
    return RedisError(f"{code} {problem}")
