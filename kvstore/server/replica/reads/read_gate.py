"""Holds back arriving reads that would make the event loop wait for a slow disk.

A read that was held back enters the host as if it had arrived later. Every check of leadership,
staleness, TTLs and locks comes afterwards.
"""

from collections.abc import Callable
from functools import partial

from kvstore.cluster.ids import GroupId
from kvstore.errors import ResourceExhausted
from kvstore.server.replica.context import HostContext
from kvstore.server.replica.disk.prefetch import Prefetch, Prefetcher
from kvstore.server.replica.disk.range_reads import RangeReads
from kvstore.server.replica.reads.read_server import RESPONSE_BYTES_MAX
from kvstore.server.replica.requests import ReadRequest, SectionResult, SectionStatus
from kvstore.server.storage.state.partition_view import ExpiredRunTooLong

COLD_KEYS_MAX = 1024
"""The most keys that one request reads from disk: their blocks fit into the smallest block cache.
Clients request the remaining keys again. Not Final, because the simulation changes it."""


class ReadGate:
    """Delays gets until their records are cached, and scans until it is their turn."""

    def __init__(self, shared: HostContext, prefetcher: Prefetcher, ranges: RangeReads) -> None:
        self._replicas = shared.replicas
        self._admission = shared.admission
        self._guard = shared.guard
        self._prefetcher = prefetcher
        self._ranges = ranges

    @property
    def has_time(self) -> bool:
        """Whether a range may be read now."""
        return self._ranges.has_time

    def when_cached[R: ReadRequest](
        self,
        group: GroupId,
        request: R,
        expires_in_ticks: int,
        submit: Callable[[GroupId, R, int], None],
    ) -> None:
        """Passes `request` to `submit` once its keys can be read without waiting for the disk."""
        replica = self._replicas.get(group)
        state = None if replica is None else replica.state
        if state is None or not request.keys or self._guard.is_stopped:
            submit(group, request, expires_in_ticks)
            return
        prefix = state.data_prefix
        cold = state.engine.uncached(prefix, request.keys)
        if not cold:
            submit(group, request, expires_in_ticks)
            return

        def resume(count: int) -> None:
            if count < len(cold):
                request.keys = request.keys[: request.keys.index(cold[count][len(prefix) :])]
            request.waits_for_disk = False
            submit(group, request, expires_in_ticks)

        self._hold(request, expires_in_ticks)
        self._prefetcher.start(
            Prefetch(
                cold[:COLD_KEYS_MAX],
                resume,
                lambda: not request.is_settled,
                bytes_max=RESPONSE_BYTES_MAX,
            )
        )

    def in_turn(
        self, request: ReadRequest, expires_in_ticks: int, read: Callable[[], None]
    ) -> None:
        """Calls `read`, which reads ranges for `request`, in a turn that has time for that."""
        if self._ranges.has_time:
            read()
        else:
            self._hold(request, expires_in_ticks)
            self._ranges.defer(partial(_resume, request, read))

    def read_view(
        self, request: ReadRequest, serve: Callable[[], SectionResult], resume: Callable[[], None]
    ) -> bool:
        """Answers `request` with the result of `serve`, which reads from an engine snapshot.

        If that finds only a long run of expired keys, calls `continue_after` and returns True.
        """
        try:
            request.settle(serve())
        except ResourceExhausted as problem:
            request.settle(SectionResult(SectionStatus.OVERLOADED, detail=str(problem)))
        except ExpiredRunTooLong as expired:
            self.continue_after(expired, request, resume)
            return True
        return False

    def continue_after(
        self, expired: ExpiredRunTooLong, request: ReadRequest, resume: Callable[[], None]
    ) -> None:
        """Narrows the interrupted scan of `request` to the rest, and calls `resume` in a later turn
        unless the request is settled by then."""
        if request.scan is not None:
            request.scan = expired.rest_of(request.scan)
        self._ranges.defer(partial(_resume, request, resume))

    def _hold(self, request: ReadRequest, expires_in_ticks: int) -> None:
        request.waits_for_disk = True
        self._admission.expire_in(request, expires_in_ticks)


def _resume(request: ReadRequest, read: Callable[[], None]) -> None:
    if not request.is_settled:
        request.waits_for_disk = False
        read()
