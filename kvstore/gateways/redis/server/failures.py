"""Turns the client's exceptions into error replies that say whether anything was applied.

An outage looks like a Redis that stalls: a command waits for as long as its client does. Programs
for one Redis expect no error between two commands, such as a pop and the record of its job, and
closing the connection would lose as many jobs. So only errors that waiting cannot cure reach a
client that is still there.
"""

from enum import Enum, auto
from typing import Final

import structlog

from kvstore import (
    BatchFailed,
    ClientClosed,
    ClusterReplaced,
    ConditionFailed,
    CounterOverflow,
    DeadlineExceeded,
    DiskFull,
    Fenced,
    HistoryGone,
    InvalidArgument,
    KVStoreError,
    LockLost,
    LockTimeout,
    NotANumber,
    Outcome,
    OutcomeUnknown,
    PermissionDenied,
    ReadOnly,
    RefusedByProxy,
    RequestTooLarge,
    ResourceExhausted,
    ScanExpired,
    SessionExpired,
    SnapshotExpired,
    TransactionConflict,
    Unauthenticated,
    Unavailable,
    UndecodableValue,
    ValueTooLarge,
    WatchesDisabled,
)
from kvstore.gateways.redis.core.replies import RedisError
from kvstore.gateways.redis.tree.errors import AttemptFailed, UnreadableCollection

_log: Final = structlog.get_logger("kvstore.redis")


class Choice(Enum):
    """What becomes of a command after an error: it waits, or gets a reply that has this code."""

    WAIT = auto()
    ERR = auto()
    NOAUTH = auto()
    NOPERM = auto()
    READONLY = auto()
    TRYAGAIN = auto()
    UNKNOWN = auto()


CHOICES: Final[dict[type[KVStoreError], Choice]] = {
    KVStoreError: Choice.ERR,
    # An outage, an overload and a conflict end by themselves.
    Unavailable: Choice.WAIT,
    DeadlineExceeded: Choice.WAIT,
    ResourceExhausted: Choice.WAIT,
    TransactionConflict: Choice.WAIT,
    ClientClosed: Choice.WAIT,
    # These last until an operator acts.
    ClusterReplaced: Choice.ERR,
    DiskFull: Choice.TRYAGAIN,
    PermissionDenied: Choice.NOPERM,
    ReadOnly: Choice.READONLY,
    RefusedByProxy: Choice.ERR,
    Unauthenticated: Choice.NOAUTH,
    WatchesDisabled: Choice.ERR,
    # The same request would be refused again.
    InvalidArgument: Choice.ERR,
    RequestTooLarge: Choice.ERR,
    ValueTooLarge: Choice.ERR,
    # Running the command again could apply it twice.
    OutcomeUnknown: Choice.UNKNOWN,
    SessionExpired: Choice.UNKNOWN,
    # The gateway handles these where they arise, or makes no call that raises them.
    BatchFailed: Choice.ERR,
    ConditionFailed: Choice.ERR,
    CounterOverflow: Choice.ERR,
    Fenced: Choice.ERR,
    HistoryGone: Choice.ERR,
    LockLost: Choice.ERR,
    LockTimeout: Choice.ERR,
    NotANumber: Choice.ERR,
    ScanExpired: Choice.ERR,
    SnapshotExpired: Choice.ERR,
    UndecodableValue: Choice.ERR,
}
"""The choice for every error of the client. Wait only for what waiting can cure."""


class GivenUp(RedisError):
    """The reply to a command that got no result. It is the last reply of its connection, because
    later commands must not overtake that command."""


def _choice_for(problem: KVStoreError) -> Choice:
    if problem.outcome is Outcome.UNKNOWN:  # any call of several steps may fail midway
        return Choice.UNKNOWN
    return next(CHOICES[kind] for kind in type(problem).__mro__ if kind in CHOICES)


def passes_by_itself(problem: object) -> bool:
    """Returns whether nothing was applied, and the cause may end without an operator."""
    return isinstance(problem, KVStoreError) and _choice_for(problem) is Choice.WAIT


def is_outage(problem: object) -> bool:
    """Returns whether nothing was applied, because the cluster did not answer in time."""
    return isinstance(problem, Unavailable) and passes_by_itself(problem)


def is_unreachable(problem: object) -> bool:
    """Returns whether any other command on the same keys would have failed too."""
    return is_outage(problem) or isinstance(problem, ClusterReplaced)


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
    match _choice_for(problem):
        case Choice.UNKNOWN:
            return GivenUp(f"UNKNOWN the command may or may not have taken effect: {problem}")
        case Choice.WAIT:  # but the client has left
            return GivenUp(f"TRYAGAIN {problem}")
        case choice:
            return RedisError(f"{choice.name} {problem}")
