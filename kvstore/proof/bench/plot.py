"""Plots a load as SVG text: latency by percentile, and throughput over time. Does no I/O."""

import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from kvstore.proof.bench.outcome import LatencyHistogram, LoadResult
from kvstore.proof.report.markup import svg_line, svg_text

WIDTH: Final = 760
HEIGHT: Final = 640
_LEFT: Final = 80
_RIGHT: Final = 730
_CURVE_POINTS_MAX: Final = 1000
_COLOURS: Final = ("#1f6fb4", "#d1661f", "#2f8f4e", "#8a4fa3", "#b03a48", "#5c5c5c")


@dataclass(frozen=True, slots=True)
class _Panel:
    """A rectangle in which points are drawn; both axes run from 0 to 1."""

    top: int
    bottom: int

    def x(self, share: float) -> float:
        return _LEFT + share * (_RIGHT - _LEFT)

    def y(self, share: float) -> float:
        return self.bottom - share * (self.bottom - self.top)


_LATENCIES: Final = _Panel(70, 310)
_THROUGHPUT: Final = _Panel(400, 580)


def plot(title: str, note: str, outcome: LoadResult) -> str:
    """Returns an SVG image with a benchmark's latency percentiles and throughput over time.

    `title` and `note` are plain text that says what was measured, and how.
    """
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {HEIGHT}"'
        ' font-family="sans-serif" font-size="12" fill="#222">',
        f'<rect width="{WIDTH}" height="{HEIGHT}" fill="#fff"/>',
        svg_text(_LEFT, 24, title, size=16),
        svg_text(_LEFT, 42, note),
        *_latency_panel(outcome),
        *_throughput_panel(outcome.timeline()),
        "</svg>",
    ]
    return "\n".join(parts) + "\n"


def percentiles(histogram: LatencyHistogram) -> list[tuple[float, int]]:
    """Returns the points of the latency curve, as (1 / (1 - quantile), latency in ns).

    The median is thus at x = 2, the 99th percentile at 100, and the 99.9th at 1,000. The x
    coordinate is capped at the number of samples, so that the maximum is not at infinity.
    """
    total = histogram.count
    points = []
    for latency_ns, seen in histogram.cumulative_counts():
        # Put the maximum at `total` rather than at infinity.
        points.append((total / max(1, total - seen), latency_ns))
    step = max(1, math.ceil(len(points) / _CURVE_POINTS_MAX))
    return [*points[:-1:step], *points[-1:]]


def _latency_panel(outcome: LoadResult) -> Iterable[str]:
    panel = _LATENCIES
    measured = {kind: each for kind, each in outcome.by_kind.items() if each.count}
    most = max((each.count for each in measured.values()), default=10)
    decades = max(1.0, math.log10(max(10, most)))
    lows = [next(iter(each.cumulative_counts()))[0] for each in measured.values()]
    low = math.floor(math.log10(max(1, min(lows, default=1_000_000))))
    longest = max((each.max_ns for each in measured.values()), default=10_000_000)
    high = max(math.ceil(math.log10(max(1, longest))), low + 1)
    yield _frame(panel)
    yield svg_text(_LEFT, panel.top - 8, "latency in ms, by percentile")
    for decade in range(low, high + 1):
        share = (decade - low) / (high - low)
        yield _horizontal_grid_line(panel, share, f"{10.0 ** (decade - 6):g}")
    for decade in range(int(decades) + 1):
        percent = 100.0 * (1.0 - 10.0**-decade)
        label = f"{percent:.{max(0, decade - 2)}f}%"
        yield _vertical_grid_line(panel, decade / decades, label)
    for position, (kind, histogram) in enumerate(measured.items()):
        points = [
            (
                panel.x(math.log10(by) / decades),
                panel.y((math.log10(max(1, latency_ns)) - low) / (high - low)),
            )
            for by, latency_ns in percentiles(histogram)
        ]
        colour = _COLOURS[position % len(_COLOURS)]
        yield svg_line(points, colour)
        yield svg_text(_LEFT + 10 + 120 * position, panel.bottom + 42, kind.value, colour=colour)


def _throughput_panel(timeline: Sequence[int]) -> Iterable[str]:
    panel = _THROUGHPUT
    most = max((*timeline, 1))
    step = 10.0 ** math.floor(math.log10(most))
    step = next(each for each in (step / 5, step / 2, step, 2 * step) if most / each <= 6)
    high = step * math.ceil(most / step)
    yield _frame(panel)
    yield svg_text(_LEFT, panel.top - 8, "operations per second, over time in seconds")
    for line in range(round(high / step) + 1):
        yield _horizontal_grid_line(panel, line * step / high, f"{line * step:,.0f}")
    seconds = len(timeline)
    every = max(1, math.ceil(seconds / 10))
    for second in range(0, seconds + 1, every):
        yield _vertical_grid_line(panel, second / max(1, seconds), str(second))
    points = [
        (panel.x((second + 0.5) / seconds), panel.y(count / high))
        for second, count in enumerate(timeline)
    ]
    yield svg_line(points, _COLOURS[0])
    for x, y in points if seconds <= 120 else ():
        yield f'<circle cx="{x:.1f}" cy="{y:.1f}" r="2" fill="{_COLOURS[0]}"/>'


def _frame(panel: _Panel) -> str:
    return (
        f'<rect x="{_LEFT}" y="{panel.top}" width="{_RIGHT - _LEFT}"'
        f' height="{panel.bottom - panel.top}" fill="none" stroke="#888"/>'
    )


def _horizontal_grid_line(panel: _Panel, share: float, label: str) -> str:
    y = panel.y(share)
    return (
        f'<line x1="{_LEFT}" x2="{_RIGHT}" y1="{y:.1f}" y2="{y:.1f}" stroke="#ddd"/>\n'
        + svg_text(_LEFT - 6, y + 4, label, anchor="end")
    )


def _vertical_grid_line(panel: _Panel, share: float, label: str) -> str:
    x = panel.x(share)
    return (
        f'<line x1="{x:.1f}" x2="{x:.1f}" y1="{panel.top}" y2="{panel.bottom}" stroke="#ddd"/>\n'
        + svg_text(x, panel.bottom + 18, label, anchor="middle")
    )
