"""Draws throughput against nodes as SVG text, with one panel for each call. Does no I/O."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from statistics import median
from typing import Final

from benchmarks.scale_out.cases import CALLS, LAYOUTS, Setting
from benchmarks.scale_out.tables import Results, rates
from kvstore.proof.report.chart import round_up

_PANELS: Final = ("put", "get", "transfer", "list-10")
_COLORS: Final = {"kvstore": "#1f6fb4", "etcd": "#d1661f"}
_NODES: Final = (3, 5, 6, 9)
_PANEL_WIDTH: Final = 220
_TOP: Final = 62
_BOTTOM: Final = 232
_HEIGHT: Final = 274

_Series = Mapping[int, Sequence[float]]
"""For each number of nodes, the rate in each round."""


def chart(results: Results, share: float, callers: int) -> str:
    """Returns an image of the medians, with a bar for the range of the rounds."""
    width = _PANEL_WIDTH * len(_PANELS)
    note = f"Calls a second, with {share:.0%} of a core for each node and {callers} callers"
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {_HEIGHT}"'
        ' font-family="sans-serif" font-size="13">',
        f'<rect width="{width}" height="{_HEIGHT}" fill="#fff"/>',
        _text(12, 22, note, "start"),
    ]
    for position, (store, color) in enumerate(_COLORS.items()):
        parts.append(_text(width - 160 + 90 * position, 22, f"● {store}", "start", color))
    for position, call in enumerate(_PANELS):
        lines = {store: _series(results, store, call) for store in _COLORS}
        parts += _panel(position * _PANEL_WIDTH + 56, CALLS[call], lines)
    return "\n".join([*parts, "</svg>\n"])


def _series(results: Results, store: str, call: str) -> _Series:
    layouts = [each for each in LAYOUTS if each.store == store and each.partitions > 1]
    found = {each.nodes: rates(results, (each, Setting.USUAL), call) for each in layouts}
    return {nodes: runs for nodes, runs in found.items() if runs}


def _panel(left: int, title: str, lines: Mapping[str, _Series]) -> Iterator[str]:
    right = left + _PANEL_WIDTH - 68
    top = round_up(max((max(runs) for each in lines.values() for runs in each.values()), default=0))

    def x(nodes: int) -> float:
        return left + 10 + (right - left - 20) * (nodes - _NODES[0]) / (_NODES[-1] - _NODES[0])

    def y(per_s: float) -> float:
        return _BOTTOM - (_BOTTOM - _TOP) * per_s / top

    yield _text((left + right) / 2, _TOP - 12, title)
    yield _text((left + right) / 2, _BOTTOM + 34, "nodes")
    yield from (_text(x(nodes), _BOTTOM + 17, str(nodes)) for nodes in _NODES)
    for per_s in (0, top / 2, top):
        yield _line([(left, y(per_s)), (right, y(per_s))], "#ddd", 1)
        yield _text(left - 5, y(per_s) + 4, f"{per_s:,.0f}", "end")
    for store, series in lines.items():
        color = _COLORS[store]
        points = [(x(nodes), y(median(runs))) for nodes, runs in series.items()]
        yield _line(points, color, 2)
        for (across, up), runs in zip(points, series.values(), strict=True):
            yield _line([(across, y(min(runs))), (across, y(max(runs)))], color, 1)
            yield f'<circle cx="{across:.1f}" cy="{up:.1f}" r="3.5" fill="{color}"/>'


def _line(points: Sequence[tuple[float, float]], color: str, width: int) -> str:
    text = " ".join(f"{x:.1f},{y:.1f}" for x, y in points)
    return f'<polyline points="{text}" fill="none" stroke="{color}" stroke-width="{width}"/>'


def _text(x: float, y: float, text: str, anchor: str = "middle", color: str = "#222") -> str:
    return f'<text x="{x:.1f}" y="{y:.1f}" text-anchor="{anchor}" fill="{color}">{text}</text>'
