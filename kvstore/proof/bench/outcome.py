"""The results of a load: latencies by kind of operation, throughput over time, failures."""

from array import array
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from itertools import compress, count
from typing import Any, Final

from kvstore.proof.bench.workloads import BenchOperation

# The 8 highest bits of a latency in nanoseconds select its bucket: an error of at most 1/128.
_BITS: Final = 7
_SUB_BUCKETS: Final = 1 << _BITS
_BUCKETS: Final = _SUB_BUCKETS * (64 - _BITS + 1)


SECOND_NS: Final = 1_000_000_000
QUANTILES: Final = (
    ("p50_ms", 0.5),
    ("p90_ms", 0.9),
    ("p99_ms", 0.99),
    ("p99.9_ms", 0.999),
)


class LatencyHistogram:
    """Counts latencies in bounded memory, in buckets with a relative width under one percent.

    This is the scheme of HdrHistogram (Tene): the highest bits of a value select its bucket, so the
    relative error is bounded over the whole range and recording takes constant time. The package of
    that name needs several Python calls per value, which a load generator pays on every operation;
    this class needs one.

    Latencies are in nanoseconds, and below 2⁶⁴.
    """

    __slots__ = ("_counts", "count", "max_ns")

    def __init__(self) -> None:
        self._counts = array("Q", bytes(8 * _BUCKETS))
        self.count = 0
        self.max_ns = 0

    def record(self, latency_ns: int) -> None:
        """Counts one latency."""
        shift = latency_ns.bit_length() - _BITS - 1
        bucket = latency_ns if shift < 0 else (shift << _BITS) + (latency_ns >> shift)
        self._counts[bucket] += 1
        self.count += 1
        self.max_ns = max(self.max_ns, latency_ns)

    def add(self, other: LatencyHistogram) -> None:
        """Adds the counts of `other`."""
        for bucket, samples in other.buckets().items():
            self._counts[bucket] += samples
        self.count += other.count
        self.max_ns = max(self.max_ns, other.max_ns)

    def quantile_ns(self, fraction: float) -> int:
        """Returns the latency at the quantile `fraction`, or 0 if the histogram is empty.

        At least `fraction` of all latencies are at or below the result. The result is rounded
        up to the end of its bucket, but never exceeds the largest latency.
        """
        wanted = max(1, -int(-fraction * self.count // 1))
        for latency_ns, seen in self.cumulative_counts():
            if seen >= wanted:
                return latency_ns
        return 0

    def cumulative_counts(self) -> Iterator[tuple[int, int]]:
        """Yields the upper latency and the cumulative count of each non-empty bucket."""
        seen = 0
        for bucket, samples in self.buckets().items():
            seen += samples
            yield min(_bucket_max_ns(bucket), self.max_ns), seen

    def buckets(self) -> dict[int, int]:
        """Returns the count of each non-empty bucket, in order."""
        counts = self._counts
        return {bucket: counts[bucket] for bucket in compress(count(), counts)}

    @classmethod
    def from_buckets(cls, buckets: Mapping[int, int], max_ns: int) -> LatencyHistogram:
        """Rebuilds a histogram from its `buckets`. Raises ValueError if they are invalid."""
        histogram = cls()
        for bucket, samples in buckets.items():
            if not 0 <= bucket < _BUCKETS or samples < 0:
                raise ValueError(f"bucket {bucket} with {samples}: there are {_BUCKETS} buckets")
            histogram._counts[bucket] = samples
            histogram.count += samples
        histogram.max_ns = max_ns
        return histogram


def _bucket_max_ns(bucket: int) -> int:
    """Returns the largest latency that falls into `bucket`."""
    shift = (bucket >> _BITS) - 1
    if shift < 0:
        return bucket
    return ((bucket - (shift << _BITS) + 1) << shift) - 1


class LoadResult:
    """The latencies, throughput and failures of one benchmark client, or the sum of several."""

    __slots__ = ("batch", "by_kind", "elapsed_s", "failures", "overdue", "per_second")

    def __init__(self, kinds: Sequence[BenchOperation], seconds: float, batch: int = 1) -> None:
        self.batch = batch
        """The number of keys that one call writes."""
        self.by_kind = {kind: LatencyHistogram() for kind in kinds}
        self.per_second = [0] * (int(seconds) + 2)
        """The calls that ended in each measured second. The last item includes all later ones."""
        self.failures: Counter[str] = Counter()
        """The number of failures, by kind of error."""
        self.overdue = 0
        """Operations that were due before the end but never sent, because all callers were busy."""
        self.elapsed_s = 0.0

    @property
    def calls(self) -> int:
        """Calls that succeeded."""
        return sum(histogram.count for histogram in self.by_kind.values())

    @property
    def operations(self) -> int:
        """The number of keys read or written. A scan counts as one."""
        return self.calls * self.batch

    @property
    def operations_per_s(self) -> float:
        """The throughput during the measurement."""
        return self.operations / self.elapsed_s if self.elapsed_s else 0.0

    def latencies(self) -> LatencyHistogram:
        """Returns the latencies of all kinds of operation together."""
        merged = LatencyHistogram()
        for histogram in self.by_kind.values():
            merged.add(histogram)
        return merged

    def timeline(self) -> list[int]:
        """Returns the number of operations in each whole measured second."""
        whole = max(1, int(self.elapsed_s))
        return [calls * self.batch for calls in self.per_second[:whole]]

    def add(self, other: LoadResult) -> None:
        """Adds the measurements of another client that ran at the same time."""
        for kind, histogram in other.by_kind.items():
            self.by_kind[kind].add(histogram)
        for second, calls in enumerate(other.per_second):
            self.per_second[second] += calls
        self.failures.update(other.failures)
        self.overdue += other.overdue
        self.elapsed_s = max(self.elapsed_s, other.elapsed_s)

    def summary(self) -> dict[str, object]:
        """Returns the main figures. The latencies cover all kinds of operation together."""
        found: dict[str, object] = {
            "seconds": round(self.elapsed_s, 3),
            "operations": self.operations,
            "operations_per_second": round(self.operations_per_s),
            "failures": self.failures.total(),
            "overdue": self.overdue,
        }
        return found | quantiles_ms(self.latencies())

    def to_wire(self) -> dict[str, Any]:
        """Returns a JSON object for `from_wire` in another process."""
        return {
            "kinds": {
                kind.value: {"buckets": histogram.buckets(), "max_ns": histogram.max_ns}
                for kind, histogram in self.by_kind.items()
            },
            "per_second": self.per_second,
            "failures": dict(self.failures),
            "overdue": self.overdue,
            "elapsed_s": self.elapsed_s,
            "batch": self.batch,
        }

    @classmethod
    def from_wire(cls, encoded: Mapping[str, Any]) -> LoadResult:
        """Rebuilds an outcome from `to_wire`. Raises KeyError or ValueError for other input."""
        outcome = cls((), 0.0, encoded["batch"])
        outcome.by_kind = {
            BenchOperation(kind): LatencyHistogram.from_buckets(
                {int(bucket): samples for bucket, samples in each["buckets"].items()},
                each["max_ns"],
            )
            for kind, each in encoded["kinds"].items()
        }
        outcome.per_second = list(encoded["per_second"])
        outcome.failures.update(encoded["failures"])
        outcome.overdue = encoded["overdue"]
        outcome.elapsed_s = encoded["elapsed_s"]
        return outcome


def quantiles_ms(latencies: LatencyHistogram) -> dict[str, float]:
    """Returns the quantiles and the maximum, in milliseconds."""
    found = {name: round(latencies.quantile_ns(part) / 1e6, 3) for name, part in QUANTILES}
    return found | {"max_ms": round(latencies.max_ns / 1e6, 3)}
