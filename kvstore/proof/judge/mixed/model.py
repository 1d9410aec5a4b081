"""A model of what operations do to one key, independent of the real state machine."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from kvstore.proof.judge.call import AccessAction, KeyAccess, RefusalReason

_NEW_REVISION: Final = -1
"""A placeholder for the revision of a call's own write, which no condition can match."""


class ModelRecord(NamedTuple):
    """All that a caller can learn about a key. The defaults describe an absent key."""

    value: bytes | None = None
    revision: int = 0
    version: int = 0
    create_revision: int = 0
    ttl_s: float | None = 0.0
    """The TTL that the key was last given: 0 for none, and None if unknown."""

    def written(self, value: bytes | None, revision: int, ttl_s: float | None) -> ModelRecord:
        """Returns the record after a write of `value` at `revision`. None deletes the key."""
        if value is None:
            return ABSENT
        return ModelRecord(
            value, revision, self.version + 1, self.create_revision or revision, ttl_s
        )


ABSENT: Final = ModelRecord()


@dataclass(slots=True)
class ReplayResult:
    """The result of applying one call's accesses to a model of one key."""

    values: list[bytes | None] = field(default_factory=list)
    """The key's value after each change; None means deleted."""
    refusal: RefusalReason | None = None
    """Why the model refuses the call, or None if it does not."""
    results_match: bool = True
    """Whether the results that the caller got match the model."""
    ttl_s: float | None = None
    """The key's TTL after the last change, as in `ModelRecord`."""


def replay(accesses: Sequence[KeyAccess], record: ModelRecord) -> ReplayResult:
    """Applies `accesses` to a key with this `record`."""
    replayed = ReplayResult()
    for access in accesses:
        value = record.value
        holds = access.if_revision in (None, record.revision) and access.if_value in (None, value)
        if access.action is AccessAction.COMPARE and access.result is not None:
            replayed.results_match &= access.result == holds
        elif not holds:
            replayed.refusal = RefusalReason.CONDITION
            break
        elif access.action in (AccessAction.GET, AccessAction.INSPECT):
            replayed.results_match &= _shows(access, record)
        elif access.action is AccessAction.INCREMENT and counter_value(value) is None:
            replayed.refusal = RefusalReason.NOT_A_NUMBER
            break
        elif access.action is AccessAction.INCREMENT and _passes_bound(access, value):
            replayed.refusal = RefusalReason.BOUND
            break
        elif access.action is not AccessAction.COMPARE:
            after, result = _write(access, value)
            replayed.results_match &= access.result in (None, result)
            if value is not None or after is not None:
                replayed.values.append(after)
                replayed.ttl_s = _ttl_after(access, record)
                record = record.written(after, _NEW_REVISION, replayed.ttl_s)
    return replayed


def _shows(read: KeyAccess, record: ModelRecord) -> bool:
    """Returns whether each field that `read` has returned is that of `record`."""
    if read.action is AccessAction.GET and read.value != record.value:
        return False
    if record.ttl_s is not None and (
        read.has_ttl not in (None, record.ttl_s > 0) or (read.left_s or 0) > record.ttl_s
    ):
        return False
    numbers = (
        (read.result, int(record.value is not None)),
        (read.revision, record.revision),
        (read.version, record.version),
        (read.create_revision, record.create_revision),
    )
    return all(seen is None or actual in (seen, _NEW_REVISION) for seen, actual in numbers)


def _passes_bound(increment: KeyAccess, value: bytes | None) -> bool:
    by = counter_value(increment.value) or 0
    total = (counter_value(value) or 0) + by
    is_too_low = by < 0 and increment.min is not None and total < increment.min
    return is_too_low or (by > 0 and increment.max is not None and total > increment.max)


def _ttl_after(write: KeyAccess, record: ModelRecord) -> float | None:
    is_relative = write.action in (AccessAction.INCREMENT, AccessAction.APPEND)
    keeps_ttl = write.keep_ttl or (is_relative and write.ttl_s is None)
    return record.ttl_s if keeps_ttl and record.value is not None else write.ttl_s or 0.0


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
    return int(value) if value.removeprefix(b"-").isdigit() else None
