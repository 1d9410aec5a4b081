"""The tables and the chart of the result. Does no I/O."""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from benchmarks.overload.schedule import FACTORS, RECOVERY_FACTOR, Point
from benchmarks.scale_out.cases import CALLS
from benchmarks.scale_out.clusters import Result
from benchmarks.support.chart import Panel, image
from benchmarks.support.report import markdown_table

_DELAY_S_MAX: Final = 1.0


@dataclass(frozen=True, slots=True)
class Curve:
    """How one store served one kind of call, at all offered rates."""

    store: str
    call: str
    capacity: Result
    points: Sequence[Point]
    recovery_s: float | None
    elections: int
    peak_bytes: int
    """The most resident memory that a node has had."""
    failed_at_capacity: int = 0

    @property
    def problem(self) -> str | None:
        """Why the curve does not show how the store copes with an overload, if it does not."""
        if self.failed_at_capacity:
            return "calls failed while the capacity was measured: raise --share or --timeout"
        if max(each.delay_s for each in self.points) > _DELAY_S_MAX:
            return "the load fell behind: stop other work, or lower --share"
        return None


def page(curves: Sequence[Curve]) -> str:
    """Returns all tables, with their headings."""
    failures = ("failures", "unknown outcomes, of the failures")
    of_curves = (
        *("store", "call", "capacity, calls/s", "busiest node at capacity, of its quota"),
        *failures,
        *("elections", f"recovery at {RECOVERY_FACTOR}, s", "peak memory of a node, MiB"),
    )
    of_points = (
        *("store", "call", "offered, of the capacity", "offered/s", "successful/s"),
        *("successful, of the capacity", *failures, "longest delay of the load, s"),
    )
    points = [_point_row(curve, point) for curve in curves for point in curve.points]
    return (
        "## Capacity, failures and recovery\n\n"
        + markdown_table(of_curves, [_curve_row(curve) for curve in curves])
        + "\n## Each offered rate, in the order of the run\n\n"
        + markdown_table(of_points, points)
    )


def _curve_row(curve: Curve) -> tuple[object, ...]:
    return (
        curve.store,
        CALLS[curve.call],
        f"{curve.capacity.per_s:,.0f}",
        f"{curve.capacity.busiest:.0%}",
        *_failures(curve.points),
        curve.elections,
        "not recovered" if curve.recovery_s is None else f"{curve.recovery_s:.1f}",
        curve.peak_bytes >> 20,
    )


def _point_row(curve: Curve, point: Point) -> tuple[object, ...]:
    return (
        curve.store,
        CALLS[curve.call],
        point.factor,
        f"{point.offered_per_s:,.0f}",
        f"{point.successful_per_s:,.0f}",
        f"{point.successful_per_s / curve.capacity.per_s:.2f}",
        *_failures([point]),
        f"{point.delay_s:.2f}",
    )


def _failures(points: Sequence[Point]) -> tuple[str, str]:
    """Returns the failures by kind, and the share of unknown outcomes."""
    kinds = sum((each.failures for each in points), Counter[str]())
    if not kinds:
        return "none", ""
    listed = ", ".join(f"{kind} {count:,}" for kind, count in kinds.most_common())
    return listed, f"{sum(each.unknown for each in points) / kinds.total():.1%}"


def chart(curves: Sequence[Curve], build: str) -> str:
    """Returns an image with a panel for each call. `build` says how kvstore was built."""
    calls = dict.fromkeys(each.call for each in curves)
    panels = [_panel(call, [each for each in curves if each.call == call]) for call in calls]
    return image(
        f"Successful calls, as a multiple of each store's capacity; kvstore {build}", panels
    )


def _panel(call: str, curves: Sequence[Curve]) -> Panel:
    lines = {each.store: _line(each) for each in curves}
    capacities = {each.store: f"capacity {each.capacity.per_s:,.0f}/s" for each in curves}
    return Panel(CALLS[call], "offered, times the capacity", FACTORS, lines, "g", capacities)


def _line(curve: Curve) -> Mapping[float, Sequence[float]]:
    rising = curve.points[: len(FACTORS)]
    return {each.factor: [each.successful_per_s / curve.capacity.per_s] for each in rising}
