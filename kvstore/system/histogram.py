"""A latency histogram of plain integers, which can be read at any time."""

from bisect import bisect_left
from typing import Final

BOUNDS_S: Final = tuple(
    float(f"{step}e{power}") for power in range(-4, 2) for step in (1, 1.5, 2, 3, 5, 7)
)[:-4]
"""The inclusive upper bounds of the buckets: 0.1 ms to 15 s, six per power of ten. One more bucket
counts longer durations.
"""


class Histogram:
    """Counts durations in the buckets of `BOUNDS_S`. One thread writes, and any may read."""

    __slots__ = ("counts", "sum_s")

    def __init__(self) -> None:
        self.counts = [0] * (len(BOUNDS_S) + 1)
        self.sum_s = 0.0

    def observe(self, took_s: float, times: int = 1) -> None:
        """Records `times` observations of `took_s` each."""
        self.counts[bisect_left(BOUNDS_S, took_s)] += times
        self.sum_s += took_s * times

    def since(self, earlier: Histogram) -> Histogram:
        """Returns the difference from `earlier`, an older copy of this histogram."""
        later = Histogram()
        later.counts = [now - then for now, then in zip(self.counts, earlier.counts, strict=True)]
        later.sum_s = self.sum_s - earlier.sum_s
        return later

    def quantile_s(self, fraction: float) -> float:
        """Estimates the `fraction` quantile; 0 if the histogram is empty.

        Interpolates linearly within a bucket, as Prometheus does.
        """
        wanted = fraction * sum(self.counts)
        seen, before_s = 0, 0.0
        for count, bound_s in zip(self.counts, (*BOUNDS_S, BOUNDS_S[-1]), strict=True):
            if count and seen + count >= wanted:
                return before_s + (bound_s - before_s) * (wanted - seen) / count
            seen, before_s = seen + count, bound_s
        return 0.0
