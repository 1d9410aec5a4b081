"""Finds the last states that a continuous backup has from before its cluster lost writes."""

from __future__ import annotations

from kvstore.datatools.archive.names import Cause
from kvstore.datatools.archive.reading import read_mark
from kvstore.datatools.archive.timeline import Timeline


def times_before_losses(timeline: Timeline, recovery_index: int) -> list[int]:
    """Returns the last recorded Unix time before each loss, beginning with the latest loss.

    `recovery_index` is that of the cluster now. The list is empty if the archive ends before the
    cluster's latest loss. A rollback and the recovery that follows it are one loss, which began
    with the rollback.
    """
    times_ms: list[int] = []
    recovery: int | None = None
    is_rolled_back = False
    for increment in timeline.increments():
        if increment.interruption is None or not increment.begins_chain:
            continue
        cause, since_ms = increment.interruption
        mark, earlier = read_mark(timeline.store, increment), recovery
        recovery = recovery if mark is None else mark.recovery
        # A chain that has ended for another reason may hide a recovery in its gap.
        is_recovered = cause is Cause.RECOVERY or earlier not in (None, recovery)
        if cause is Cause.ROLLBACK or is_recovered:
            if not is_rolled_back:
                times_ms.append(since_ms)
            is_rolled_back = cause is Cause.ROLLBACK
    return times_ms[::-1] if is_rolled_back or recovery == recovery_index else []
