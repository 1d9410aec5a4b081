"""Reads ahead for committed entries: first their keys, in threads, and then their ranges."""

import contextlib
from collections.abc import Callable
from functools import partial

from kvstore.errors import ResourceExhausted
from kvstore.server.replica.context import HostContext
from kvstore.server.replica.disk.prefetch import Prefetch, Prefetcher
from kvstore.server.replica.disk.range_reads import RangeReads
from kvstore.server.replica.replica import Replica
from kvstore.server.storage.apply.cold_reads import ColdReads


class ReadAhead:
    """Carries out the reads that the applier has asked for (storage/apply/cold_reads.py)."""

    def __init__(self, shared: HostContext, prefetcher: Prefetcher, ranges: RangeReads) -> None:
        self._guard = shared.guard
        self._scheduler = shared.scheduler
        self._prefetcher = prefetcher
        self._ranges = ranges

    def start(
        self,
        replica: Replica,
        reads: ColdReads,
        is_wanted: Callable[[], bool],
        done: Callable[[], None],
    ) -> None:
        """Begins `reads`. Afterwards calls `done` and wakes `replica`, provided that `is_wanted`.

        `done` is never called before this call returns. A read that the engine refuses is left to
        the applier, which retries it.
        """
        resume = partial(self._read_ranges, replica, reads, is_wanted, done)
        if reads.keys:
            self._prefetcher.start(
                Prefetch(
                    reads.keys,
                    lambda _: resume(),
                    is_wanted,
                    on_cached=partial(_keep, reads),
                    is_awaited=replica.is_awaited,
                )
            )
        else:
            self._ranges.defer(resume)

    def _read_ranges(
        self,
        replica: Replica,
        reads: ColdReads,
        is_wanted: Callable[[], bool],
        done: Callable[[], None],
    ) -> None:
        if self._guard.is_stopped or not is_wanted():
            return
        while reads.has_pages and self._ranges.has_time:
            with contextlib.suppress(ResourceExhausted):
                reads.read_page()
        if reads.has_pages:
            self._ranges.defer(partial(self._read_ranges, replica, reads, is_wanted, done))
            return
        reads.finish()
        done()
        self._scheduler.mark_dirty(replica)


def _keep(reads: ColdReads, keys: list[bytes]) -> None:
    with contextlib.suppress(ResourceExhausted):
        reads.keep(keys)
