"""Classifies failed calls, computes backoffs, and builds the errors for timeouts and closing.

Only a node can say that nothing was applied. Proxies refuse calls that they have forwarded. Doubt
is cheap, because a retry keeps its request id.
"""

from dataclasses import dataclass
from enum import Enum, auto, unique
from random import Random
from typing import Final

from kvstore.cluster.errors import RAISE_LIMIT, SHORT_OF_SPACE, TAKES_NO_WRITES
from kvstore.errors import (
    ClientClosed,
    DeadlineExceeded,
    DiskFull,
    InvalidArgument,
    KVStoreError,
    Outcome,
    OutcomeUnknown,
    PermissionDenied,
    RefusedByProxy,
    ResourceExhausted,
    ScanExpired,
    Unauthenticated,
    Unavailable,
    ValueTooLarge,
)
from kvstore.net.status import (
    OUTCOME_KEY,
    PERMISSION_DENIED_REASON,
    PUSHBACK_KEY,
    REASON_KEY,
    UNAUTHENTICATED_REASON,
    CallFailed,
    Code,
)

BACKOFF_S_FIRST: Final = 0.01
BACKOFF_S_MAX: Final = 0.5
PUSHBACK_S_MAX: Final = 2.0
"""The longest wait before a retry, even if the node asks for more."""
_DIGITS_MAX: Final = 9


@unique
class RetryVerdict(Enum):
    """The category of a failed call, which decides whether and how its operations are retried."""

    UNKNOWN = auto()
    """Writes may have been applied, and may be resent only unchanged, under their request id."""
    AGAIN = auto()
    """Nothing was applied; a retry may succeed, on another node or later."""
    OVERLOADED = auto()
    """Nothing was applied; a queue was full."""
    INVALID = auto()
    """Nothing was applied; the request breaks a rule."""
    EXPIRED = auto()
    """The snapshot of a consistent scan is gone."""
    REFUSED = auto()
    """Nothing was applied, and trying again would not help."""
    STRANGER = auto()
    """Nothing was applied; the caller is not authenticated."""
    DENIED = auto()
    """Nothing was applied; the user lacks permission."""


@dataclass(frozen=True, slots=True)
class AttemptFailure:
    """Why an attempt failed, and what to do next."""

    detail: str
    verdict: RetryVerdict = RetryVerdict.AGAIN
    response_too_large: bool = False
    """The response may have exceeded the message size limit."""
    retry_after_s: float = 0.0
    """How long the node asks the client to wait before retrying."""
    request_too_large: bool = False
    """A proxy has refused the request, perhaps for its size."""

    @property
    def is_final(self) -> bool:
        """Whether retrying would be pointless."""
        return self.verdict in _FINAL

    def error(self) -> KVStoreError:
        """Returns the error for operations that were definitely not applied. Callers get it at once
        if the failure is final, and otherwise at their deadline."""
        if self.verdict is RetryVerdict.INVALID:
            return _invalid_argument(self.detail)
        if self.verdict is RetryVerdict.EXPIRED:
            return ScanExpired(self.detail)
        if self.verdict is RetryVerdict.STRANGER:
            return Unauthenticated(self.detail)
        if self.verdict is RetryVerdict.DENIED:
            return PermissionDenied(self.detail)
        return self._refusal()

    def _refusal(self) -> KVStoreError:
        """Returns Unavailable or ResourceExhausted, or a subclass if waiting would not help."""
        if self.verdict is RetryVerdict.REFUSED:
            refusal = RefusedByProxy if self.request_too_large else Unavailable
            return refusal(f"{self.detail}; nothing was applied")
        is_overloaded = self.verdict is RetryVerdict.OVERLOADED
        if is_overloaded and names_a_full_disk(self.detail):
            return DiskFull(f"{self.detail}; nothing was applied")
        kind = ResourceExhausted if is_overloaded else Unavailable
        return kind(f"{self.detail}; tried until the deadline, nothing was applied")


_FINAL: Final = (
    RetryVerdict.INVALID,
    RetryVerdict.EXPIRED,
    RetryVerdict.REFUSED,
    RetryVerdict.STRANGER,
    RetryVerdict.DENIED,
)
_DEFINITE: Final = {
    Code.UNAUTHENTICATED: RetryVerdict.REFUSED,
    Code.PERMISSION_DENIED: RetryVerdict.REFUSED,
    Code.INVALID_ARGUMENT: RetryVerdict.INVALID,
    Code.RESOURCE_EXHAUSTED: RetryVerdict.OVERLOADED,
    Code.UNKNOWN: RetryVerdict.REFUSED,
}
"""The verdict for each status code when nothing was applied; AGAIN if not listed. UNKNOWN stands
for a proxy's refusal that has no gRPC code, such as a request that is too large for the proxy."""
_AUTH_VERDICTS: Final = {
    UNAUTHENTICATED_REASON: RetryVerdict.STRANGER,
    PERMISSION_DENIED_REASON: RetryVerdict.DENIED,
}
"""The verdict for each reason that a node gives for denying access."""


def names_a_full_disk(detail: str) -> bool:
    """Returns whether a node's reason to refuse a write is a disk that its operator must mend."""
    return SHORT_OF_SPACE in detail or TAKES_NO_WRITES in detail


def _invalid_argument(detail: str) -> InvalidArgument:
    """Returns the error for a request that a node has refused as invalid."""
    if RAISE_LIMIT in detail:
        return ValueTooLarge(detail)
    return InvalidArgument(detail)


def classify_error(error: BaseException, where: str = "") -> AttemptFailure:
    """Classifies the error of a call. The failure's detail begins with `where`, if given.

    The failure is definite only if the node said so in the trailers, if the call certainly did not
    reach a node (kvstore/net/http2/error_statuses.py), or if the method is unimplemented. In all
    other cases the request may have been read.
    """
    at = f"{where}: " if where else ""
    if not isinstance(error, CallFailed):
        return AttemptFailure(f"{at}{type(error).__name__}: {error}", RetryVerdict.UNKNOWN)
    code, trailers = error.code, error.trailers
    if code is Code.UNIMPLEMENTED and trailers.get(OUTCOME_KEY) != Outcome.UNKNOWN.value:
        detail = f"{at}{code.name}: {error.details} (is this a kvstore node?)"
        return AttemptFailure(detail, RetryVerdict.REFUSED)
    if trailers.get(OUTCOME_KEY) == Outcome.DEFINITE.value:
        # Trust the node's reason over the status code: a proxy may also deny access, and knows
        # nothing of the cluster's users.
        verdict = _AUTH_VERDICTS.get(trailers.get(REASON_KEY, "")) or _DEFINITE.get(
            code, RetryVerdict.AGAIN
        )
        # An invalid argument is the caller's fault, so the message does not name the node.
        detail = error.details if verdict is RetryVerdict.INVALID else at + error.details
        pushback_s = _pushback_s(trailers.get(PUSHBACK_KEY, ""))
        too_large = code is Code.UNKNOWN
        return AttemptFailure(
            detail, verdict, retry_after_s=pushback_s, request_too_large=too_large
        )
    detail = f"{at}{code.name}: {error.details}" if where else error.details
    return AttemptFailure(detail, RetryVerdict.UNKNOWN, code is Code.RESOURCE_EXHAUSTED)


def _pushback_s(text: str) -> float:
    """Parses a pushback in milliseconds. Anything else yields 0, even gRPC's "do not retry"."""
    if not text.isdecimal() or len(text) > _DIGITS_MAX:
        return 0.0
    return min(PUSHBACK_S_MAX, int(text) / 1000)


def backoff_s(failures: int, random: Random) -> float:
    """Returns the delay after `failures` consecutive failures, which must be at least 1.

    Exponential with full jitter (Marc Brooker, "Exponential Backoff And Jitter", AWS Architecture
    Blog, 2015): clients that failed together do not retry together.
    """
    return random.uniform(0, min(BACKOFF_S_MAX, BACKOFF_S_FIRST * 2 ** min(failures - 1, 16)))


def expired_in_queue(failure: AttemptFailure | None) -> KVStoreError:
    """Returns the error for an operation whose deadline passed while it was queued."""
    if failure is not None:
        return failure.error()
    return DeadlineExceeded("the deadline passed before the operation was sent; nothing was done")


def expired_while_locked() -> KVStoreError:
    """Returns the error for a write whose key a transaction kept locked until the deadline."""
    return DeadlineExceeded(
        "a cross-partition transaction held the key until the deadline; nothing was applied"
    )


def expired_in_doubt(doubt: str) -> KVStoreError:
    """Returns the error for a write that may have been applied, and timed out during a retry."""
    return OutcomeUnknown(
        f"{doubt}; the deadline passed before another try was answered; the write may have been "
        "applied"
    )


def expired_in_flight(node: str, is_write: bool, failure: AttemptFailure | None) -> KVStoreError:
    """Returns the error for an operation that timed out while in flight to `node`.

    An earlier `failure` is reported, because it says more than the timeout of the last attempt.
    """
    if is_write:
        before = "" if failure is None else f"; before that: {failure.detail}"
        return OutcomeUnknown(
            f"the deadline passed while {node} had the write; it may have been applied{before}"
        )
    if failure is not None:
        return failure.error()
    return DeadlineExceeded(f"the deadline passed while {node} had the read")


def closed_error(doubt: str | None = None) -> KVStoreError:
    """Returns the error for an operation that was pending when the client was closed. `doubt` says
    why a write may have been applied."""
    if doubt is None:
        return ClientClosed("the client was closed; nothing was applied")
    return OutcomeUnknown(f"{doubt}; then the client was closed; the write may have been applied")
