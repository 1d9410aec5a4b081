"""Computes the statistics of a chaos run: time series, latency, recovery times and errors."""

import math
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Final

from kvstore.proof.judge.durability import WriteCounts
from kvstore.proof.judge.judgement import Judgement
from kvstore.proof.judge.operation import Operation, OpOutcome
from kvstore.proof.report.run import (
    NS_PER_S,
    ErrorsEvent,
    RecordedFault,
    RunEvents,
    RunInfo,
    UnreachableEvent,
)
from kvstore.proof.report.verdict import describe_durability

BUCKETS_MAX: Final = 900
"""The most points in a chart. Longer runs get wider buckets, of whole seconds."""

_SECONDS_MIN: Final = 0.1
"""The shortest bucket length that gives a meaningful rate."""


def percentile(ordered: Sequence[float], share: float) -> float | None:
    """Returns the nearest-rank percentile of sorted values, or None if there are none."""
    if not ordered:
        return None
    return ordered[max(0, math.ceil(share * len(ordered)) - 1)]


@dataclass(slots=True)
class Bucket:
    """The counts and latencies of the operations that ended in one interval of a time series."""

    seconds: float
    """The length of the interval. The last bucket may be shorter."""
    reads: int = 0
    writes: int = 0
    """The number of successful writes. `reads` also counts only successful operations."""
    failed: int = 0
    unknown: int = 0
    """The operations of unknown outcome, counted by start time because they have no end."""
    p50_ms: float | None = None
    """The median latency of the successful operations."""
    p99_ms: float | None = None
    errors: int = 0

    @property
    def ok_per_s(self) -> float:
        """Successful operations per second."""
        return (self.reads + self.writes) / self.seconds


@dataclass(slots=True)
class Series:
    """Consecutive buckets of `width_s` seconds, from the start of the run."""

    width_s: int
    buckets: list[Bucket] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class LatencySummary:
    """The latency of all successful operations, in milliseconds."""

    p50_ms: float | None
    p99_ms: float | None
    max_ms: float | None


def series_of(
    run: RunInfo, operations: Iterable[Operation], events: RunEvents
) -> tuple[Series, LatencySummary]:
    """Returns the time series and the overall latency of a run.

    Anything outside the run counts in the first or last bucket.
    """
    seconds = max(1, math.ceil(run.length_s))
    width_s = math.ceil(seconds / BUCKETS_MAX)
    count = math.ceil(seconds / width_s)
    series = Series(width_s, [Bucket(float(width_s)) for _ in range(count)])
    rest_s = run.length_s - (count - 1) * width_s
    series.buckets[-1].seconds = min(float(width_s), max(rest_s, _SECONDS_MIN))
    latencies_ms: list[list[float]] = [[] for _ in range(count)]

    def bucket_index(at_ns: int) -> int:
        return min(count - 1, max(0, (at_ns - run.started_ns) // (NS_PER_S * width_s)))

    for each in operations:
        if each.is_watch:
            continue
        if each.returned_ns is None:
            series.buckets[bucket_index(each.invoked_ns)].unknown += 1
            continue
        at = bucket_index(each.returned_ns)
        bucket = series.buckets[at]
        if each.outcome is OpOutcome.FAIL:
            bucket.failed += 1
            continue
        if each.is_read:
            bucket.reads += 1
        else:
            bucket.writes += 1
        latencies_ms[at].append((each.returned_ns - each.invoked_ns) / 1e6)
    for bucket, of_bucket in zip(series.buckets, latencies_ms, strict=True):
        of_bucket.sort()
        bucket.p50_ms = percentile(of_bucket, 0.50)
        bucket.p99_ms = percentile(of_bucket, 0.99)
    for error in events.errors:
        series.buckets[bucket_index(error.at_ns)].errors += error.count
    everything = sorted([ms for of_bucket in latencies_ms for ms in of_bucket])
    latency = LatencySummary(
        percentile(everything, 0.50), percentile(everything, 0.99), percentile(everything, 1.0)
    )
    return series, latency


@dataclass(frozen=True, slots=True)
class RecoveryStats:
    """How soon all partitions accepted writes again after one kind of fault, in milliseconds.

    The `begin_` percentiles count from a fault's start, the `end_` percentiles from its end.
    """

    kind: str
    faults: int
    recovered: int
    """The number of faults with a measured recovery, from their end or from their start."""
    begin_count: int
    end_count: int
    begin_p50_ms: float | None
    begin_p99_ms: float | None
    begin_max_ms: float | None
    end_p50_ms: float | None
    end_p99_ms: float | None
    end_max_ms: float | None
    worst_ms: float | None

    @property
    def unrecovered(self) -> int:
        """The number of faults after whose repair the cluster was not seen to recover."""
        return self.faults - self.end_count


def recoveries_of(faults: Sequence[RecordedFault]) -> list[RecoveryStats]:
    """Returns the recovery times per kind of fault, sorted by name.

    If there are several kinds, a last entry named "all" covers all faults.
    """
    kinds = sorted({fault.kind for fault in faults})
    stats = [_recovery(kind, [each for each in faults if each.kind == kind]) for kind in kinds]
    return [*stats, _recovery("all", faults)] if len(kinds) > 1 else stats


def _recovery(kind: str, faults: Sequence[RecordedFault]) -> RecoveryStats:
    begin = sorted([f.after_begin_ms for f in faults if f.after_begin_ms is not None])
    end = sorted([f.after_end_ms for f in faults if f.after_end_ms is not None])
    recovered = [f for f in faults if f.after_begin_ms is not None or f.after_end_ms is not None]
    return RecoveryStats(
        kind=kind,
        faults=len(faults),
        recovered=len(recovered),
        begin_count=len(begin),
        end_count=len(end),
        begin_p50_ms=percentile(begin, 0.50),
        begin_p99_ms=percentile(begin, 0.99),
        begin_max_ms=max(begin, default=None),
        end_p50_ms=percentile(end, 0.50),
        end_p99_ms=percentile(end, 0.99),
        end_max_ms=max(end, default=None),
        worst_ms=max([*begin, *end], default=None),
    )


def errors_by_kind(errors: Iterable[ErrorsEvent]) -> dict[str, int]:
    """Returns how often clients got each error, most frequent first."""
    totals: Counter[str] = Counter()
    for error in errors:
        totals[error.kind] += error.count
    return _most_frequent_first(totals)


def reads_by_level(operations: Iterable[Operation]) -> dict[str, int]:
    """Returns the number of successful reads per consistency level, most frequent first."""
    levels = Counter([each.level for each in operations if each.is_read and each.is_ok])
    return _most_frequent_first(levels)


def _most_frequent_first(counts: Counter[str]) -> dict[str, int]:
    return dict(sorted(counts.items(), key=lambda item: (-item[1], item[0])))


def leader_changes(events: RunEvents) -> int:
    """Returns the total number of leader changes in the run."""
    return sum([each.changes for each in events.leaders])


def unobserved_spans(
    run: RunInfo, series: Series, events: RunEvents, nodes: Iterable[str]
) -> list[tuple[float, float]]:
    """Returns the spans, in seconds of the run, without a response from any of `nodes`."""
    wanted = set(nodes)
    spans = [(0.0, run.second_of(events.leaders[0].at_ns))] if events.leaders else []
    for each, following in pairwise([*events.unreachable, UnreachableEvent(run.ended_ns, ())]):
        if wanted.issubset(each.nodes):
            spans.append((run.second_of(each.at_ns), run.second_of(following.at_ns)))
    if not run.read_back and not events.unreachable:  # releases before 0.9.0 had no such events
        served = [number for number, bucket in enumerate(series.buckets, 1) if bucket.ok_per_s]
        spans.append((max(served, default=0) * series.width_s, run.length_s))
    return [(begin_s, end_s) for begin_s, end_s in spans if begin_s < end_s]


@dataclass(frozen=True, slots=True)
class RunSummary:
    """The totals of a chaos run, which the terminal, the HTML report and verdict.json all show."""

    done: int
    refused: int
    """The operations that definitely had no effect."""
    unknown: int
    reads: dict[str, int]
    """Successful reads, by consistency level."""
    faults: dict[str, int]
    errors: dict[str, int]
    conflicts: dict[str, int]
    """The errors that the workloads cause themselves, by kind."""
    leader_changes: int
    recovery: RecoveryStats
    service_requests: int
    """The requests that had to succeed during a fault that lasted."""
    service_failures: int
    service_slowest_ms: float
    load_s: int
    """The whole seconds under load, at least 1."""
    seconds_with_writes: int
    """In how many of those seconds a write succeeded."""


def _seconds_under_load(operations: Sequence[Operation]) -> tuple[int, int]:
    """Returns how many whole seconds the load lasted, and in how many of them a write succeeded.

    The load spans the ends of all writes and failed reads. That leaves out the cluster's start and
    the final reads, but not an outage at either end.
    """
    load = [each for each in operations if not (each.is_watch or (each.is_read and each.is_ok))]
    ends_ns = [each.returned_ns or each.invoked_ns for each in load]
    begin_ns = min(ends_ns, default=0)
    ends_s = [(end_ns - begin_ns) // NS_PER_S for end_ns in ends_ns]
    load_s = max([1, *ends_s])
    served = {end_s for each, end_s in zip(load, ends_s, strict=True) if each.is_ok}
    return load_s, len(served - {load_s})


def summary_of(operations: Sequence[Operation], events: RunEvents) -> RunSummary:
    """Returns the totals of a run, from the operations that its clients performed."""
    outcomes = Counter([each.outcome for each in operations])
    services = [each.service for each in events.faults if each.service is not None]
    load_s, seconds_with_writes = _seconds_under_load(operations)
    return RunSummary(
        done=outcomes[OpOutcome.OK],
        refused=outcomes[OpOutcome.FAIL],
        unknown=outcomes[OpOutcome.UNKNOWN],
        reads=reads_by_level(operations),
        faults=_most_frequent_first(Counter([each.kind for each in events.faults])),
        errors=errors_by_kind(events.errors),
        conflicts=errors_by_kind(events.conflicts),
        leader_changes=leader_changes(events),
        recovery=_recovery("all", events.faults),
        service_requests=sum([each.requests for each in services]),
        service_failures=sum([each.failed for each in services]),
        service_slowest_ms=max([each.slowest_ms for each in services], default=0.0),
        load_s=load_s,
        seconds_with_writes=seconds_with_writes,
    )


@dataclass(frozen=True, slots=True)
class ReportData:
    """Everything that the terminal, the HTML report and verdict.json show about a chaos run."""

    run: RunInfo
    events: RunEvents
    series: Series
    latency: LatencySummary
    summary: RunSummary
    judgement: Judgement
    writes: WriteCounts

    @property
    def writes_checked(self) -> int | None:
        """How many acknowledged writes were checked for loss; None without the final reads."""
        return self.writes.checked if self.run.read_back else None

    @property
    def durability(self) -> str:
        """A clause that says whether the acknowledged writes survived."""
        return describe_durability(self.judgement, self.run, self.writes)
