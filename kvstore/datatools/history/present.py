"""Waits until a running continuous backup has all writes that were acknowledged until now.

To tell whether the backup has the latest writes, the commands compare its newest mark with the
cluster's revisions. Without the cluster they wait for two marks, since a mark may lack a write that
ended just before its time.
"""

import time
from collections.abc import Callable, Mapping
from typing import Final

from kvstore.datatools.archive.claim import LEASE_S
from kvstore.datatools.archive.head import Head, read_head
from kvstore.datatools.archive.names import (
    INCREMENTS,
    format_time,
    increment_stem,
    parse_base,
    parse_increment,
)
from kvstore.datatools.archive.reading import read_mark
from kvstore.datatools.archive.store import Store

_POLL_S: Final = 0.1
_RECENT_MARKS: Final = 100


def wait_for_present(
    store: Store,
    now_ms: int,
    revisions: Mapping[int, int] | None,
    wait_s_max: float,
    show: Callable[[str], None],
) -> bool:
    """Returns whether the backup has all writes from before the Unix time `now_ms`. Waits for that
    while the backup runs, and tells `show`.

    `revisions` are those that the partitions had after that time, if the cluster could be asked.
    Otherwise the clock of the backup's machine is trusted. A mark is taken before its own time but
    after that of the mark before, so only the second mark after `now_ms` is proof.
    """
    began_s = alive_s = time.monotonic()
    last: Head | None = None
    while isinstance(head := read_head(store)[0], Head) and head.owner:
        if last is None:
            now_ms = max(now_ms, head.confirmed_ms + 1)  # the backup's clock may be ahead
        if head != last:
            if _covers(store, head, last, now_ms, revisions) and not _awaits_base(store, head):
                return True
            last, alive_s = head, time.monotonic()
        if time.monotonic() > min(began_s + wait_s_max, alive_s + LEASE_S):
            break
        show(f"waiting for the backup, which has reached {format_time(head.confirmed_ms)}")
        time.sleep(_POLL_S)
    return False


def _awaits_base(store: Store, head: Head) -> bool:
    """Returns whether a chain has just begun, whose states are unknown until it has a base."""
    base, newest = parse_base(head.base), parse_increment(head.increment)
    if base is None or newest is None:
        return True
    files = store.files(INCREMENTS, increment_stem(max(base.mark, newest.number - _RECENT_MARKS)))
    return any((each := parse_increment(file.name)) and each.begins_chain for file in files)


def _covers(
    store: Store, head: Head, last: Head | None, now_ms: int, revisions: Mapping[int, int] | None
) -> bool:
    if (increment := parse_increment(head.increment)) is None:
        return False
    if head.confirmed_ms > max(now_ms, increment.time_ms):  # the cluster was idle since the mark
        return True
    if revisions is None:
        return last is not None and head.confirmed_ms > last.confirmed_ms >= now_ms
    mark = read_mark(store, increment)
    return mark is not None and all(mark.revisions[each] >= at for each, at in revisions.items())
