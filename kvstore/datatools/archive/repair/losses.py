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
        is_recovered = cause is Cause.RECOVERY
        mark = read_mark(timeline.store, increment)
        if mark is not None:
            if recovery is not None and recovery != mark.recovery:
                is_recovered = True  # in the gap of a chain that has ended for another reason
            recovery = mark.recovery
        if cause is Cause.ROLLBACK or is_recovered:
            if not is_rolled_back:
                times_ms.append(since_ms)
            is_rolled_back = cause is Cause.ROLLBACK
    if is_rolled_back or recovery == recovery_index:
        return times_ms[::-1]
    return []
