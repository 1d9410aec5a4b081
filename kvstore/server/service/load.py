"""Measures this node's load: request rates, latencies and hot keys.

`record_batch` runs once per Batch RPC, after all its results are known. It only updates plain
integers, which are read when a report is requested.

Hot keys are found by sampling one in every n operations, and counting each sample n times. This
n is the *stride*. It is STRIDE_MAX under heavy load, and smaller under light load.

Rates and hot keys cover a recent period of between WINDOW_S and twice WINDOW_S seconds.
"""

from collections.abc import Sequence
from enum import StrEnum, unique
from random import Random
from struct import Struct
from typing import Final, NamedTuple

from kvstore.cluster.ids import PartitionId
from kvstore.cluster.overload import Served
from kvstore.cluster.partition.ranges import PARTITIONS_MAX
from kvstore.codec.byteslist import ABSENT, length_at, string_at
from kvstore.codec.command import BODY_AT, kinds_of
from kvstore.codec.merged_page import merged_page_at, partitions_in
from kvstore.codec.results import REVISIONS_AT
from kvstore.codec.routing import PROBE_SUFFIX, hash64
from kvstore.codec.scan import decode_scan, keys_read, prefix_of
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.server.replica.requests import SectionResult, SectionStatus
from kvstore.server.service.callers import CallerLoad
from kvstore.server.service.hot_keys import HotKeySketch, counter_indexes
from kvstore.system.histogram import Histogram

STRIDE_MAX: Final = 64
"""At least one in this many operations is sampled. At this rate, sampling costs a busy node less
than 1% of what the operations cost. One minute at 20,000 operations per second gives enough
samples: with a million keys chosen as in YCSB (zipfian, 0.99), nine of the ten hottest keys are
right in 99 of 100 cases."""
SAMPLES_PER_S_MIN: Final = 10
WINDOW_S: Final = 60.0
_ADAPT_INTERVAL_S: Final = 0.5
"""The interval at which the stride adapts to the rate of operations."""
_SAMPLES_PER_INTERVAL: Final = int(SAMPLES_PER_S_MIN * _ADAPT_INTERVAL_S)

_OK: Final = SectionStatus.OK
_WRITE: Final = int(pb.SECTION_KIND_WRITE)
_SCAN_STALE: Final = int(pb.SECTION_KIND_SCAN_STALE)
_SCAN_MERGED: Final = int(pb.SECTION_KIND_SCAN_MERGED)
_COUNT_AT: Final[dict[int, int]] = {
    pb.SECTION_KIND_WRITE: REVISIONS_AT,
    pb.SECTION_KIND_READ: 0,
    pb.SECTION_KIND_LIFETIMES: 0,
    pb.SECTION_KIND_READ_SESSION: 0,
    pb.SECTION_KIND_READ_STALE: 8,
}
"""By section kind: the offset of the operation count in a result. For a read, the count begins the
list of records. Scans have no count."""
_KEYS_AT: Final[dict[int, int]] = {
    pb.SECTION_KIND_READ: 0,
    pb.SECTION_KIND_LIFETIMES: 0,
    pb.SECTION_KIND_READ_SESSION: 8,
    pb.SECTION_KIND_READ_STALE: 8,
}
"""By section kind, the offset of the list of keys in a read's body."""
_SCAN_AT: Final[dict[int, int]] = {
    pb.SECTION_KIND_SCAN: 0,
    pb.SECTION_KIND_SCAN_MERGED: 0,
    pb.SECTION_KIND_SCAN_SESSION: 8,
    pb.SECTION_KIND_SCAN_STALE: 8,
    pb.SECTION_KIND_SNAPSHOT_SCAN: 8,
}
"""By section kind, the offset of the scan in the body."""
_U32: Final = Struct("<I")
_POLLED_BY_GATEWAYS: Final = (b"\xffKV\x00notify-keyspace-events", PROBE_SUFFIX)
"""The ends of the keys that even an idle gateway polls, which would hide the user's hot keys."""


@unique
class HotBy(StrEnum):
    """The measures by which a key can be hot."""

    READS = "reads"
    WRITES = "writes"
    BYTES = "bytes"
    SCANS = "scans"
    """The keys that scans have read, by the prefix of the scan."""


class KeyLoad(NamedTuple):
    """A key and its estimated load."""

    key: bytes
    per_s: float
    """Reads, writes or bytes per second."""


class PartitionRates(NamedTuple):
    """The reads, writes and bytes per second of one partition on this node. The bytes are an
    estimate."""

    reads: float
    writes: float
    bytes: float


class _Window:
    """A time window: the totals at its start, and the keys sampled since."""

    def __init__(self, began_s: float, totals: Sequence[list[int]]) -> None:
        self.began_s = began_s
        self.totals = [list(each) for each in totals]
        self.keys = {by: HotKeySketch() for by in HotBy}


class LoadTracker:
    """The counters, latency histograms and hot keys of one node. Times are monotonic."""

    def __init__(self) -> None:
        self.latencies: Final = [Histogram() for _ in pb.SectionKind.values()]
        """The latencies of successful operations, by SectionKind. Merged scans count as scans."""
        self.latencies[_SCAN_MERGED] = self.latencies[pb.SECTION_KIND_SCAN]
        self.refused: Final = dict.fromkeys(SectionStatus, 0)
        """The number of failed sections, by status."""
        self.rejected_calls = 0
        """The number of calls that admission control refused."""
        self.reads: Final = [0] * PARTITIONS_MAX
        self.writes: Final = [0] * PARTITIONS_MAX
        self.bytes: Final = [0] * PARTITIONS_MAX
        """The estimated bytes of keys and values read and written, by partition."""
        self._scanned: Final = [0]
        """The keys that scans have read, in all partitions together."""
        self._until_scan_sample = 0
        self._windows = [_Window(0.0, self._totals)]
        self._random: Final = Random(0).random
        self._until_sample = 0
        """How many operations to skip before the next sample."""
        self._stride = 1
        """On average, one in this many operations is sampled."""
        self._adapted_at_s = 0.0
        self._operations_seen = self._pages = 0
        self._samples_left = _SAMPLES_PER_INTERVAL
        self._samples: list[tuple[bytes, int, int, bool]] = []
        """The pending samples, each as key, size, weight and whether it is a write."""

    @property
    def _totals(self) -> tuple[list[int], ...]:
        return self.reads, self.writes, self.bytes, self._scanned

    @property
    def served(self) -> Served:
        """The keys and the pages of scans so far."""
        read_keys = sum(self.reads) - self._pages
        return Served(read_keys + sum(self.writes), self._pages, read_keys)

    def record_batch(
        self,
        request: pb.BatchRequest,
        results: Sequence[SectionResult | None],
        began_s: float,
        now_s: float,
        caller: CallerLoad,
    ) -> None:
        """Updates the counters, latencies and key samples for a finished `Batch` RPC.

        The RPC arrived at `began_s`. `results` has the result of each of its per-partition
        requests.
        """
        if now_s >= self._adapted_at_s + _ADAPT_INTERVAL_S:
            self._adapt_stride(now_s)
        last = done = 0
        sections = zip(results, request.kinds[:], request.partition_ids[:], strict=True)
        for slot, (answer, kind, partition) in enumerate(sections):
            if answer is None:
                continue
            if answer.status is not _OK:
                self.refused[answer.status] += 1
                continue
            if kind != last:  # rare: clients send reads and writes separately
                self.latencies[last].observe(now_s - began_s, done)
                last, done = kind, 0
            result = answer.result
            caller.size += len(result)
            if kind == _WRITE:
                if result[1]:
                    continue  # the client retries or gives up
                (count,) = _U32.unpack_from(result, REVISIONS_AT)
                self.writes[partition] += count
            else:
                count_at = _COUNT_AT.get(kind)
                if count_at is None:
                    done += self._record_pages(kind, partition, result)
                    if kind in _SCAN_AT:
                        caller.scanned += self._record_scan(kind, request.bodies[slot], result)
                    continue
                (count,) = _U32.unpack_from(result, count_at)
                self.reads[partition] += count
            done += count
            caller.keys += count
            self._operations_seen += count
            self._until_sample -= count
            if self._until_sample < 0:
                self._sample_keys(kind, PartitionId(partition), request.bodies[slot], result, count)
        self.latencies[last].observe(now_s - began_s, done)

    def _record_pages(self, kind: int, partition: int, result: bytes) -> int:
        """Counts a scan as one read of each partition that it covers, and returns their number."""
        if kind != _SCAN_MERGED:
            self.reads[partition] += 1
            self._pages += 1
            return 1
        count = partitions_in(result)
        self.reads[:count] = map((1).__add__, self.reads[:count])
        self._pages += count
        return count

    def _record_scan(self, kind: int, body: bytes, result: bytes) -> int:
        """Returns the number of keys that a page has read, and samples them for their prefix."""
        page_at = merged_page_at(result) if kind == _SCAN_MERGED else 8 * (kind == _SCAN_STALE)
        count = keys_read(result, page_at)
        self._scanned[0] += count
        self._until_scan_sample -= count
        if self._until_scan_sample < 0:
            gap = int(self._random() * 2 * STRIDE_MAX)  # random, as for keys
            weight, self._until_scan_sample = gap - self._until_scan_sample, gap
            prefix = prefix_of(decode_scan(body[_SCAN_AT[kind] :]))
            self._windows[-1].keys[HotBy.SCANS].add(prefix, counter_indexes(prefix), weight)
        return count

    def _sample_keys(
        self, kind: int, partition: PartitionId, body: bytes, result: bytes, count: int
    ) -> None:
        """Samples keys for hot-key detection from the `count` operations of one partition's
        request."""
        while self._until_sample < 0:
            position = count + self._until_sample
            if kind == _WRITE:
                key, size = _sample_write(body, position)
            else:
                key, size = _sample_read(kind, body, result, position)
            self.bytes[partition] += size * self._stride
            if key.endswith(_POLLED_BY_GATEWAYS):
                self._operations_seen -= self._stride  # or the polls would lengthen the stride
            else:
                self._samples.append((key, size, self._stride, kind == _WRITE))
                self._samples_left -= 1
            if not self._samples_left:
                self._stride = min(STRIDE_MAX, 2 * self._stride)
                self._samples_left = _SAMPLES_PER_INTERVAL
            # A random gap, so that a periodic access pattern cannot hide its keys.
            self._until_sample += 1 + int(self._random() * (2 * self._stride - 1))

    def _adapt_stride(self, now_s: float) -> None:
        """Adapts the sampling interval (stride) to the recent rate of operations."""
        elapsed_s = now_s - self._adapted_at_s
        stride = round(self._operations_seen / (SAMPLES_PER_S_MIN * elapsed_s))
        self._stride = min(STRIDE_MAX, max(1, stride))
        self._operations_seen, self._samples_left, self._adapted_at_s = (
            0,
            _SAMPLES_PER_INTERVAL,
            now_s,
        )
        self._update_windows(now_s)

    def _update_windows(self, now_s: float) -> None:
        """Adds the pending key samples to the current time window's hot-key sketches, and starts a
        new window if one is due."""
        # Processing samples in a batch takes half the time of doing so one by one.
        samples, self._samples = self._samples, []
        keys = self._windows[-1].keys
        by_bytes = keys[HotBy.BYTES]
        for key, size, stride, is_write in samples:
            indexes = counter_indexes(key)
            keys[HotBy.WRITES if is_write else HotBy.READS].add(key, indexes, stride)
            by_bytes.add(key, indexes, size * stride)
        since_s = now_s - self._windows[-1].began_s
        if since_s >= WINDOW_S:
            last = self._windows[-1:] if since_s < 2 * WINDOW_S else []
            self._windows = [*last, _Window(now_s, self._totals)]

    # For reports

    def rates(self, partition: PartitionId, now_s: float) -> PartitionRates:
        """Returns the recent reads, writes and bytes per second of `partition`."""
        self._update_windows(now_s)
        first = self._windows[0]
        span_s = max(1.0, now_s - first.began_s)
        reads, writes, size = (
            (now[partition] - then[partition]) / span_s
            for now, then in zip(self._totals[:3], first.totals[:3], strict=True)
        )
        return PartitionRates(reads, writes, size)

    def total_per_s(self, by: HotBy, now_s: float) -> float:
        """Returns the recent reads, writes or bytes per second, as chosen by `by`, over all
        partitions."""
        self._update_windows(now_s)
        first = self._windows[0]
        position = tuple(HotBy).index(by)
        more = sum(self._totals[position]) - sum(first.totals[position])
        return more / max(1.0, now_s - first.began_s)

    def hottest(self, by: HotBy, count: int, now_s: float) -> list[KeyLoad]:
        """Returns the `count` keys, or fewer, with the most recent reads, writes or bytes, as
        chosen by `by`. The hottest comes first."""
        self._update_windows(now_s)
        rankings = [window.keys[by] for window in self._windows]
        weights: dict[bytes, int] = {}
        for key in {key for ranking in rankings for key in ranking.top_keys}:
            indexes = counter_indexes(key)
            weights[key] = sum(ranking.weight(indexes) for ranking in rankings)
        span_s = max(1.0, now_s - self._windows[0].began_s)
        # The hash decides which ties are cut off: by key, one hash tag would crowd out the others.
        hottest = sorted(weights, key=lambda key: (-weights[key], hash64(key)))[:count]
        hottest.sort(key=lambda key: (-weights[key], key))
        return [KeyLoad(key, weights[key] / span_s) for key in hottest]


def _sample_write(body: bytes, position: int) -> tuple[bytes, int]:
    """Returns the key of the operation at `position` in a command, and the number of bytes that
    the operation writes (codec/command.py)."""
    count = len(kinds_of(body))
    position %= count  # a client that reuses a request id gets the result of another command
    key, end = string_at(body, BODY_AT + count, position)
    return key, len(key) + length_at(body, end, position)


def _sample_read(kind: int, body: bytes, result: bytes, position: int) -> tuple[bytes, int]:
    """Returns the key at `position` of a read, and the combined size of that key and its record."""
    key, _end = string_at(body, _KEYS_AT[kind], position)
    length = length_at(result, _COUNT_AT[kind], position)
    return key, len(key) + (0 if length == ABSENT else length)
