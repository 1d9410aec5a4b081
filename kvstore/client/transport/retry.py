"""Judges failed calls, times the next try, and words the error if no time is left."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto, unique
from random import Random
from typing import Final

from kvstore.errors import (
    ClientClosed,
    DeadlineExceeded,
    InvalidArgument,
    KVStoreError,
    Outcome,
    OutcomeUnknown,
    PermissionDenied,
    ResourceExhausted,
    ScanExpired,
    Unauthenticated,
    Unavailable,
)
from kvstore.net.status import (
    DENIED,
    OUTCOME_KEY,
    PUSHBACK_KEY,
    REASON_KEY,
    STRANGER,
    CallFailed,
    Code,
)

BACKOFF_S_FIRST: Final = 0.01
BACKOFF_S_MAX: Final = 0.5
PUSHBACK_S_MAX: Final = 2.0
"""The client asks a node again after this time, even if the node wants more."""
_DIGITS_MAX: Final = 9


@unique
class Verdict(Enum):
    """The next step for the operations of a failed call."""

    UNKNOWN = auto()
    """Writes may have been applied, and may only be sent again as they were, under their stamp."""
    AGAIN = auto()
    """Nothing was applied; another node, or this one later, may do it."""
    OVERLOADED = auto()
    """Nothing was applied; a queue was full."""
    INVALID = auto()
    """Nothing was applied; the request breaks a rule."""
    EXPIRED = auto()
    """The view of a consistent scan is gone."""
    REFUSED = auto()
    """Nothing was applied, and trying again would not help."""
    STRANGER = auto()
    """Nothing was applied; the cluster does not know who calls."""
    DENIED = auto()
    """Nothing was applied; the user may not do that."""


@dataclass(frozen=True, slots=True)
class Failure:
    """Why operations are not done yet, or will not be."""

    detail: str
    verdict: Verdict = Verdict.AGAIN
    too_large: bool = False
    """The answer may have been larger than a message can be."""
    again_in_s: float = 0.0
    """The node asks the client to wait so long."""
    request_too_large: bool = False
    """A proxy has refused the request, perhaps for its size."""

    @property
    def is_final(self) -> bool:
        """Trying again would not help."""
        return self.verdict in _FINAL

    def error(self) -> KVStoreError:
        """For callers, now where it is final, else when their time has run out; of operations that
        were certainly not applied."""
        if self.verdict is Verdict.INVALID:
            return InvalidArgument(self.detail)
        if self.verdict is Verdict.EXPIRED:
            return ScanExpired(self.detail)
        if self.verdict is Verdict.STRANGER:
            return Unauthenticated(self.detail)
        if self.verdict is Verdict.DENIED:
            return PermissionDenied(self.detail)
        if self.verdict is Verdict.REFUSED:
            return Unavailable(f"{self.detail}; nothing was applied")
        kind = ResourceExhausted if self.verdict is Verdict.OVERLOADED else Unavailable
        return kind(f"{self.detail}; tried until the deadline, nothing was applied")


_FINAL: Final = (
    Verdict.INVALID,
    Verdict.EXPIRED,
    Verdict.REFUSED,
    Verdict.STRANGER,
    Verdict.DENIED,
)
_DEFINITE: Final = {
    Code.UNAUTHENTICATED: Verdict.REFUSED,
    Code.PERMISSION_DENIED: Verdict.REFUSED,
    Code.INVALID_ARGUMENT: Verdict.INVALID,
    Code.RESOURCE_EXHAUSTED: Verdict.OVERLOADED,
    Code.UNKNOWN: Verdict.REFUSED,
}
"""What a status means when it is certain that nothing was applied; AGAIN where not listed. UNKNOWN
is what a proxy sends for which gRPC has no word, such as a request that is too large for it."""
_NO_RIGHTS: Final = {STRANGER: Verdict.STRANGER, DENIED: Verdict.DENIED}
"""By what a node gives as its reason."""


def judge(error: BaseException, where: str = "") -> Failure:
    """The meaning of what a call raised, in a sentence that begins with `where`, if that is given.

    Definite only where the node said so in the trailing metadata, where the call certainly did not
    reach one (kvstore/net/http2/endings.py), or where gRPC answers by itself that there is no such
    method: in all other cases the request may have been read.
    """
    at = f"{where}: " if where else ""
    if not isinstance(error, CallFailed):
        return Failure(f"{at}{type(error).__name__}: {error}", Verdict.UNKNOWN)
    code, said = error.code, error.trailers
    if code is Code.UNIMPLEMENTED:
        detail = f"{at}{code.name}: {error.details} (is this a kvstore node?)"
        return Failure(detail, Verdict.REFUSED)
    if said.get(OUTCOME_KEY) == Outcome.DEFINITE.value:
        # Proxies refuse callers, too, and know nothing of the cluster's users.
        verdict = _NO_RIGHTS.get(said.get(REASON_KEY, "")) or _DEFINITE.get(code, Verdict.AGAIN)
        # What is wrong with an argument concerns its caller, whichever node says it.
        detail = error.details if verdict is Verdict.INVALID else at + error.details
        pushback_s = _pushback_s(said.get(PUSHBACK_KEY, ""))
        too_large = code is Code.UNKNOWN
        return Failure(detail, verdict, again_in_s=pushback_s, request_too_large=too_large)
    detail = f"{at}{code.name}: {error.details}" if where else error.details
    return Failure(detail, Verdict.UNKNOWN, code is Code.RESOURCE_EXHAUSTED)


def _pushback_s(said: str) -> float:
    """0 for what is no number of milliseconds, as gRPC writes "do not try again", too."""
    if not said.isdecimal() or len(said) > _DIGITS_MAX:
        return 0.0
    return min(PUSHBACK_S_MAX, int(said) / 1000)


def backoff_s(failures: int, random: Random) -> float:
    """The pause after `failures` in a row, at least 1.

    Exponential with full jitter (Marc Brooker, "Exponential Backoff And Jitter", AWS Architecture
    Blog, 2015): clients that failed together do not come back together.
    """
    return random.uniform(0, min(BACKOFF_S_MAX, BACKOFF_S_FIRST * 2 ** min(failures - 1, 16)))


def expired_in_queue(failure: Failure | None) -> KVStoreError:
    """The error of a caller whose time ran out before its operation was under way."""
    if failure is not None:
        return failure.error()
    return DeadlineExceeded("the deadline passed before the operation was sent; nothing was done")


def expired_while_held() -> KVStoreError:
    """The error of a caller whose time ran out while a transaction held the key of his write."""
    return DeadlineExceeded(
        "a transaction over several partitions held the key all the time; nothing was applied"
    )


def expired_in_doubt(doubt: str) -> KVStoreError:
    """The error of a caller whose time ran out before a write that may have been applied could be
    sent again and was answered."""
    return OutcomeUnknown(
        f"{doubt}; the deadline passed before another try was answered; the write may have been "
        "applied"
    )


def expired_under_way(node: str, is_write: bool, failure: Failure | None) -> KVStoreError:
    """The error of a caller whose time ran out while `node` had its operation.

    An earlier failure tells more than that another try was under way.
    """
    if is_write:
        before = "" if failure is None else f"; before that: {failure.detail}"
        return OutcomeUnknown(
            f"the deadline passed while {node} had the write; it may have been applied{before}"
        )
    if failure is not None:
        return failure.error()
    return DeadlineExceeded(f"the deadline passed while {node} had the read")


def closed(doubt: str | None = None) -> KVStoreError:
    """The error of a caller whose client was closed. `doubt` says why its write may have been
    applied."""
    if doubt is None:
        return ClientClosed("the client was closed; nothing was applied")
    return OutcomeUnknown(f"{doubt}; then the client was closed; the write may have been applied")
