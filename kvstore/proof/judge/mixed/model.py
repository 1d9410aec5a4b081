"""A model of what operations do to one key, independent of the real state machine."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from kvstore.proof.judge.call import AccessAction, KeyAccess, RefusalReason

_NEW_REVISION: Final = -1
"""A placeholder for the revision of a call's own write, which no condition can match."""


@dataclass(slots=True)
class ReplayResult:
    """The result of applying one call's accesses to a model of one key."""

    values: list[bytes | None] = field(default_factory=list)
    """The key's value after each change; None means deleted."""
    refusal: RefusalReason | None = None
    """Why the model refuses the call, or None if it does not."""
    results_match: bool = True
    """Whether the results that the caller got match the model."""


def replay(accesses: Sequence[KeyAccess], value: bytes | None, revision: int) -> ReplayResult:
    """Applies `accesses` to a key with this `value` and `revision` (None and 0 if absent)."""
    replayed = ReplayResult()
    for access in accesses:
        if access.if_revision not in (None, revision) or access.if_value not in (None, value):
            replayed.refusal = RefusalReason.CONDITION
            break
        if access.action is AccessAction.GET:
            # After the call's own write, the revision is not known before the commit.
            is_same_record = bool(replayed.values) or access.revision in (None, revision)
            replayed.results_match &= access.value == value and is_same_record
        elif access.action is AccessAction.INCREMENT and counter_value(value) is None:
            replayed.refusal = RefusalReason.NOT_A_NUMBER
            break
        elif access.action is not AccessAction.COMPARE:
            after, result = _write(access, value)
            replayed.results_match &= access.result in (None, result)
            if value is not None or after is not None:
                replayed.values.append(after)
                revision = 0 if after is None else _NEW_REVISION
            value = after
    return replayed


def _write(access: KeyAccess, value: bytes | None) -> tuple[bytes | None, int | None]:
    """Returns the value after a write, and the write's result."""
    match access.action:
        case AccessAction.INCREMENT:
            total = (counter_value(value) or 0) + (counter_value(access.value) or 0)
            return b"%d" % total, total
        case AccessAction.APPEND:
            longer = (value or b"") + (access.value or b"")
            return longer, len(longer)
        case AccessAction.DELETE:
            return None, int(value is not None)
        case AccessAction.TOUCH:
            return value, int(value is not None)
    return access.value, None


def counter_value(value: bytes | None) -> int | None:
    """Returns the value as a counter: 0 if the key is absent, None if it is not a number."""
    if value is None:
        return 0
    return int(value) if value.isdigit() else None
