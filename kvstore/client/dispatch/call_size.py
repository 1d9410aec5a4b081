"""Sizes requests by how long they take, for the client's lanes, snapshots and bulk jobs.

A call should take about CALL_S_TARGET. Little is then lost with a connection, and the requests of
other callers do not wait long. Calls start small, and grow only once the path has proven fast.
"""

from math import inf
from typing import Final

from kvstore.client.dispatch.sections import SMALL_BYTES

CALL_BYTES_MIN: Final = 256 << 10
CALL_BYTES_FIRST: Final = 1 << 20
CALL_BYTES_MAX: Final = 8 << 20
CALL_S_TARGET: Final = 1.0
CALL_OPERATIONS_MAX: Final = 16_384
SMALL_CALLS_S: Final = 60.0
"""After a proxy has refused a large call, calls stay smaller for this long."""


class CallSize:
    """The limits of the next calls on one path."""

    def __init__(self, operations_max: int = CALL_OPERATIONS_MAX) -> None:
        self.bytes_max = CALL_BYTES_FIRST
        """The size limit of a request, and the size that a response should have. A single
        operation, or a section that cannot be split, may exceed it."""
        self.operations_max = operations_max
        """The most operations in one call. For reads it adapts to the size of the responses."""
        self._operations_limit = operations_max
        self._small_until_s = 0.0

    def record_call(self, size: int, took_s: float, now_s: float = inf) -> None:
        """Shrinks the next calls if a call of `size` bytes was slow, and grows them if fast."""
        if size > SMALL_BYTES:
            fits = int(size * CALL_S_TARGET / max(took_s, CALL_S_TARGET / 4))
            if fits < size:
                self.bytes_max = min(self.bytes_max, max(CALL_BYTES_MIN, fits))
            elif now_s >= self._small_until_s:
                self.bytes_max = max(self.bytes_max, min(CALL_BYTES_MAX, fits))

    def record_refusal(self, size: int, now_s: float) -> None:
        """Halves the next requests, because a proxy has refused one of `size` bytes."""
        self.bytes_max = min(self.bytes_max, size // 2)
        self._small_until_s = now_s + SMALL_CALLS_S

    def record_failed_reads(self, operations: int) -> None:
        """Halves the number of reads in a call, because one with `operations` reads has failed."""
        self.operations_max = max(1, min(self.operations_max, operations) // 2)

    def record_reads(self, operations: int, response_bytes: int) -> None:
        """Sets the number of reads in a call, so that its response has about `bytes_max`."""
        if response_bytes > self.bytes_max:
            self.operations_max = max(1, operations * self.bytes_max // response_bytes)
        elif operations >= self.operations_max and response_bytes <= self.bytes_max // 2:
            self.operations_max = min(self._operations_limit, self.operations_max * 2)
