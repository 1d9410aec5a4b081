"""Starts `Batch` calls at the pace that keeps the event loop's turns short (cluster/turns.py).

All reads and writes of keys reach a replica in such calls, also those that a node forwards for a
plain gRPC caller. The status, health checks and requests for tickets never wait here.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from kvstore.cluster.errors import OVERLOADED
from kvstore.cluster.overload import OVERLOAD_S
from kvstore.cluster.turns import CallQueue, WaitingCall
from kvstore.errors import KVStoreError
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.net.status import Code
from kvstore.server.replica.host import Host
from kvstore.server.service.rpc.handlers import CallRefused, pushback

_BYTES_PER_WEIGHT: Final = 512
"""A call weighs 1, plus 1 for each section and for each such number of bytes."""


class BatchLimiter:
    """Limits the weight of the `Batch` calls that a node starts in one turn of its event loop.

    The entry "turn" of docs/reference/glossary.md compares the three limits on a turn.
    """

    def __init__(self, host: Host, on_start: Callable[[pb.BatchRequest], None] | None) -> None:
        """`on_start` gets each call as it starts, so that a simulation can charge its work."""
        self._host = host
        self._read_budget = host.parts.read_budget
        self._on_start = on_start
        self._queue = CallQueue()
        self._began_s = host.monotonic_s()
        self.is_full = False
        """Whether this turn starts no more calls, and the next turn is scheduled."""

    def try_start(self, request: pb.BatchRequest, size: int) -> bool:
        """Returns whether `request`, of `size` bytes, may start now. Otherwise it must `wait`."""
        queue = self._queue
        must_yield = self._read_budget.left <= 0 and _is_listing(request)
        may_start = queue.try_start(_weight(request, size), must_yield)
        if not self.is_full and (not may_start or queue.started >= queue.limit):
            self._schedule_next_turn()
        if may_start and self._on_start is not None:
            self._on_start(request)
        return may_start

    def wait(
        self,
        request: pb.BatchRequest,
        left_s: float,
        outcome: asyncio.Future[None],
        start: Callable[[], None],
    ) -> None:
        """Queues `request`, which must end within `left_s`, and calls `start` in a later turn.

        Fails `outcome` with the error of `start`, or with CallRefused if the turn comes too late.
        Cancelling `outcome` withdraws the request.
        """

        def on_turn(is_in_time: bool) -> None:
            if outcome.done():
                return
            try:
                if not is_in_time:
                    raise _too_late_error(left_s)
                if self._on_start is not None:
                    self._on_start(request)
                start()
            except KVStoreError as refusal:  # its traceback would keep the request in a cycle
                outcome.set_exception(refusal.with_traceback(None))
            except Exception as problem:  # the call's handler raises it
                outcome.set_exception(problem)

        weight, now_s = _weight(request, request.ByteSize()), self._host.monotonic_s()
        call = WaitingCall(weight, now_s, left_s, _is_listing(request), on_turn)
        outcome.add_done_callback(lambda _outcome: call.withdraw())
        self._queue.add(call)

    def tick(self, lag_s: float) -> None:
        """Refuses the calls that have waited too long, or ends a turn that was not full.

        The tick's `lag_s` shows whether that turn was long, so a calm node needs no callback.
        """
        now_s = self._host.monotonic_s()
        if self.is_full:
            for late in self._queue.take_late(now_s):
                late.on_turn(False)
        else:
            self._queue.end_turn(lag_s)
            self._began_s = now_s

    def _schedule_next_turn(self) -> None:
        self.is_full = True
        asyncio.get_running_loop().call_soon(self._next_turn)

    def _next_turn(self) -> None:
        queue, now_s = self._queue, self._host.monotonic_s()
        queue.end_turn(now_s - self._began_s)
        self._began_s, self.is_full = now_s, False
        while (call := queue.take_next(self._read_budget.left <= 0)) is not None:
            call.on_turn(now_s < call.start_by_s)
            self._host.send_overdue_heartbeats()
        if len(queue) or queue.started >= queue.limit:
            self._schedule_next_turn()


def _weight(request: pb.BatchRequest, size: int) -> float:
    return 1 + len(request.kinds) + size / _BYTES_PER_WEIGHT


def _is_listing(request: pb.BatchRequest) -> bool:
    return request.kinds[0] in (pb.SECTION_KIND_SCAN, pb.SECTION_KIND_SCAN_MERGED)


def _too_late_error(left_s: float) -> CallRefused:
    """Returns the refusal of a call that arrived with `left_s`. It asks for a pause of about the
    time that remains, because a retry in that time would be late as well."""
    message = f"{OVERLOADED}, and the call could not start in time"
    return CallRefused(Code.UNAVAILABLE, message, pushback(min(left_s, 2 * OVERLOAD_S)))
