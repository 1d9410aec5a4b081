"""Tells clients this node's delay, and queues their requests for tickets (cluster/overload.py)."""

import asyncio
from collections.abc import Callable
from math import inf
from typing import Final, NamedTuple

from kvstore.cluster.ids import META_GROUP
from kvstore.cluster.overload import REQUEST_S_MAX, DelayEstimate, LoadSample, TicketRate
from kvstore.generated.kvstore.v1.kv_pb2 import BatchRequest
from kvstore.server.replica.host import Host
from kvstore.server.service.batch_limiter import BatchLimiter
from kvstore.server.service.load import LoadTracker

_DELAY_MS_MAX: Final = 5000
ANNOUNCE_EVERY_S: Final = 10.0
"""An overload is announced when it begins, and then at this interval."""
_END_AFTER_S: Final = 3.0
"""The end is announced after this long, because a lasting overload has short breaks."""


class _Request(NamedTuple):
    wanted: int
    work_s: float
    until_s: float


class OverloadControl:
    """The delay of one node, and the requests that wait for its tickets.

    Requests whose clients will ask again have a queue of their own, and the two queues take turns.
    Otherwise a crowd with long timeouts would leave no ticket for work that must begin soon.
    """

    def __init__(
        self,
        host: Host,
        load: LoadTracker,
        announce: Callable[[int], object],
        on_call_start: Callable[[BatchRequest], None] | None = None,
    ) -> None:
        """`announce` sends the delay in ms to all clients. An idle client would otherwise begin its
        next work without a ticket, and would take the slow response for a failure. A delay of 0
        announces the end of the overload."""
        self._host = host
        self._load = load
        self._announce = announce
        self._announce_from_s = 0.0
        self._announce_end_s = inf
        self._wanted_until_s = 0.0
        """A client has got fewer tickets than it wanted, so work still waits in that client."""
        self._crowded_until_s = 0.0
        """A client has refused work for lack of tickets, so those that earn theirs must yield."""
        self.batch_limiter: Final = BatchLimiter(host, on_call_start)
        self._estimate = DelayEstimate()
        self._rate = TicketRate()
        self._urgent: dict[asyncio.Future[int], _Request] = {}
        self._patient: dict[asyncio.Future[int], _Request] = {}
        self._queues = [self._urgent, self._patient]
        """The queue whose turn it is comes first."""
        self.begun_calls = self.ended_calls = 0
        """The small `Batch` calls so far."""
        self.delay_ms = 0
        """The delay to report: 0 for none, and never 0 while the node is overloaded."""
        self.is_overloaded = self.is_crowded = False

    def tick(self, now_s: float, lag_s: float) -> None:
        """Judges the load at a tick that is `lag_s` late, and issues the tickets that are due."""
        has_work = self._host.has_work or self.batch_limiter.is_full
        if self._estimate.needs_sample(lag_s, has_work) or self.delay_ms:
            ended = self.ended_calls
            self._estimate.record(
                LoadSample(now_s, lag_s, has_work, self.begun_calls - ended, ended)
            )
            if self._estimate.delay_s or self.delay_ms:
                self._on_delay(now_s, self._estimate.delay_s)
        if now_s >= self._announce_end_s:
            self._announce_from_s, self._announce_end_s = now_s, inf
            self._announce(0)

    def _on_delay(self, now_s: float, delay_s: float) -> None:
        host = self._host
        # Holding work back for a node that leads nothing would only idle the others.
        leads = any(each.is_leader for group, each in host.replicas.items() if group != META_GROUP)
        peers_s = (
            max([each.overload_ms for each in host.links.live_probes.values()], default=0) / 1000
        )
        self._rate.tick(
            now_s,
            delay_s if leads else 0.0,
            peers_s,
            self._load.served,
            has_waiters=leads and (any(self._queues) or now_s < self._wanted_until_s),
        )
        self.is_overloaded = self._rate.is_overloaded
        self.delay_ms = min(max(round(1000 * delay_s), int(self.is_overloaded)), _DELAY_MS_MAX)
        host.links.overload_ms = self.delay_ms if self.is_overloaded else 0
        if self.is_overloaded:
            self._announce_end_s = now_s + _END_AFTER_S
            if now_s >= self._announce_from_s:
                self._announce_from_s = now_s + ANNOUNCE_EVERY_S
                self._announce(self.delay_ms)
        self._issue()
        self._expire(now_s)
        self.is_crowded = now_s < self._crowded_until_s or self._rate.is_crowded(len(self._urgent))

    def ask(self, wanted: int, work_s: float, timeout_s: float) -> asyncio.Future[int]:
        """Queues a request for `wanted` tickets, for work that must end within `work_s`.

        The future yields their number when it is the caller's turn, or 0 after `timeout_s`.
        Cancelling it withdraws the request.
        """
        loop = asyncio.get_running_loop()
        granted: asyncio.Future[int] = loop.create_future()
        if wanted:
            queue = self._urgent if timeout_s < REQUEST_S_MAX else self._patient
            queue[granted] = _Request(wanted, work_s, loop.time() + timeout_s)
            self._issue()
        else:
            granted.set_result(0)
        return granted

    def record_refused_work(self) -> None:
        """Records that a client asks for tickets after it has refused work for lack of them."""
        self._crowded_until_s = self._host.monotonic_s() + REQUEST_S_MAX

    def _issue(self) -> None:
        while queue := self._queues[0] or self._queues[1]:
            granted, request = next(iter(queue.items()))
            if not granted.done():
                if not (count := self._rate.take(request.wanted, request.work_s)):
                    return
                granted.set_result(count)
                if count < request.wanted:
                    self._wanted_until_s = self._host.monotonic_s() + _END_AFTER_S
                if queue is self._queues[0]:
                    self._queues.reverse()
            del queue[granted]

    def _expire(self, now_s: float) -> None:
        for queue in self._queues:
            for granted, request in list(queue.items()):
                if request.until_s <= now_s and not granted.done():
                    granted.set_result(0)
                    self._wanted_until_s = now_s + _END_AFTER_S
                if granted.done():
                    del queue[granted]
