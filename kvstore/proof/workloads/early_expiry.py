"""Finds keys that expire before their TTL has passed, while a run on real nodes records them.

The check rests on two facts. A leader starts a TTL after the client began the write, and a
partition's clock never runs faster than the monotonic clocks of its leaders. So a read that has
returned before the start of the write plus the TTL must find the key. Slow nodes, slow clients
and elections only delay an expiry or the read's return, and cannot cause a false alarm.
"""

from dataclasses import dataclass, field
from math import inf
from typing import Final

from kvstore.codec.text import to_cell
from kvstore.proof.judge.judgement import Guarantee, GuaranteeResult
from kvstore.proof.judge.operation import Operation, OpKind, OpOutcome

PROMISE: Final = Guarantee.EXPIRY.value
_CLOCK_RATE_MAX: Final = 1.1
"""How much faster than the client's clock a healthy node's may run. chrony slews by up to 8.3%."""
_ROUNDING_S: Final = 0.01
"""TTLs and the clocks of partitions are in whole milliseconds."""
_NS_PER_S: Final = 1e9


@dataclass(slots=True)
class _KeyWrites:
    """The writes that may have set the current TTL of one key."""

    latest: Operation | None = None
    """Of the writes that are known to have been applied, the one that began last."""
    candidates: list[tuple[Operation, float]] = field(default_factory=list)
    """`latest` and the writes that may be applied after it, each with its TTL in seconds."""
    was_checked: bool = False


class EarlyExpiryChecker:
    """Checks the reads of keys that are written only with a TTL, and never deleted."""

    def __init__(self) -> None:
        self.clocks_steady_since_ns: float = 0
        """When the last clock fault ended; inf during one. A TTL set earlier may end any time."""
        self.checked: Final = GuaranteeResult(Guarantee.EXPIRY)
        """The reads that were early enough to require their key, and the keys of those reads."""
        self._keys: dict[bytes, _KeyWrites] = {}

    def begin_write(self, write: Operation, ttl_s: float) -> None:
        """Records the start of a put or a touch, whose outcome is filled in when it ends."""
        self._keys.setdefault(write.key, _KeyWrites()).candidates.append((write, ttl_s))

    def end(self, operation: Operation) -> str | None:
        """Records the end of any operation. Describes the early expiry that it proves, if any."""
        writes = self._keys.get(operation.key)
        if writes is None:
            return None
        if operation.op is OpKind.GET:
            is_evidence = operation.is_ok and operation.is_linearizable
            return self._check_read(operation, writes) if is_evidence else None
        if all(write is not operation for write, _ttl_s in writes.candidates):
            return None
        if operation.outcome is OpOutcome.FAIL or operation.applied is False:
            writes.candidates = [each for each in writes.candidates if each[0] is not operation]
        elif operation.is_ok and (
            writes.latest is None or writes.latest.invoked_ns < operation.invoked_ns
        ):
            writes.latest = operation
            writes.candidates = [
                each for each in writes.candidates if _end_ns(each[0]) >= operation.invoked_ns
            ]
        return None

    def _check_read(self, read: Operation, writes: _KeyWrites) -> str | None:
        latest = writes.latest
        if (
            latest is None
            or _end_ns(latest) >= read.invoked_ns
            or latest.invoked_ns <= self.clocks_steady_since_ns
        ):
            return None
        # A write that is applied after `latest` also starts its TTL after `latest` began.
        ages = [
            ((_end_ns(read) - max(write.invoked_ns, latest.invoked_ns)) / _NS_PER_S, ttl_s)
            for write, ttl_s in writes.candidates
        ]
        if any(age_s * _CLOCK_RATE_MAX + _ROUNDING_S >= ttl_s for age_s, ttl_s in ages):
            return None
        self.checked.operations += 1
        self.checked.objects += not writes.was_checked
        writes.was_checked = True
        if read.output is not None:
            return None
        writes.latest = None  # one report for each write
        age_s = (_end_ns(read) - latest.invoked_ns) / _NS_PER_S
        ttl_s = next(ttl_s for write, ttl_s in writes.candidates if write is latest)
        return (
            f"client {read.client} found {to_cell(read.key)} absent {age_s:.3f} s after client"
            f" {latest.client} began to give it a TTL of {ttl_s:.3f} s"
        )


def _end_ns(operation: Operation) -> float:
    """Returns when `operation` returned, or inf if it may still take effect."""
    return inf if operation.returned_ns is None else operation.returned_ns
