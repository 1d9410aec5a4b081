"""Draws panels with a line for each store, side by side, as SVG text. Does no I/O."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from math import ceil
from statistics import median
from typing import Final

from kvstore.proof.report.chart import round_up
from kvstore.proof.report.markup import svg_line, svg_text

FIVE_REPLICAS: Final = "kvstore, 5 replicas"
_COLORS: Final = {"kvstore": "#1f6fb4", FIVE_REPLICAS: "#222", "etcd": "#d1661f"}
_text: Final = partial(svg_text, size=13)
_WIDTH: Final = 880
_TOP: Final = 62
_BOTTOM: Final = 232
_HEIGHT: Final = 274
_CAPTION_HEIGHT: Final = 17


@dataclass(frozen=True, slots=True)
class Panel:
    """One pair of axes."""

    title: str
    x_label: str
    x_ticks: Sequence[float]
    """In ascending order. The first and the last are the ends of the axis."""
    lines: Mapping[str, Mapping[float, Sequence[float]]]
    """For each store and x, the value in each round."""
    y_format: str = ",.0f"
    captions: Mapping[str, str] = field(default_factory=dict)
    """For each store, a text below the panel."""


def image(note: str, panels: Sequence[Panel]) -> str:
    """Returns an image of the medians, with a bar for the range of the rounds."""
    height = _HEIGHT + _CAPTION_HEIGHT * max(len(each.captions) for each in panels)
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {_WIDTH} {height}"'
        ' font-family="sans-serif" font-size="13">',
        f'<rect width="{_WIDTH}" height="{height}" fill="#fff"/>',
        _text(12, 22, note),
        *_legend(panels),
    ]
    width = _WIDTH // len(panels)
    for position, panel in enumerate(panels):
        parts += _panel(position * width + 56, (position + 1) * width - 12, panel)
    return "\n".join([*parts, "</svg>\n"])


def _legend(panels: Sequence[Panel]) -> Iterator[str]:
    left = _WIDTH
    for store, color in reversed(_COLORS.items()):
        if any(store in each.lines for each in panels):
            left -= 7 * len(store) + 30  # about 7 pixels for a letter
            yield _text(left, 22, f"● {store}", colour=color)


def _panel(left: int, right: int, panel: Panel) -> Iterator[str]:
    highest = (max(runs) for each in panel.lines.values() for runs in each.values())
    top, middle, ticks = _axis_top(max(highest, default=0)), (left + right) / 2, panel.x_ticks

    def x(value: float) -> float:
        return left + 10 + (right - left - 20) * (value - ticks[0]) / (ticks[-1] - ticks[0])

    def y(value: float) -> float:
        return _BOTTOM - (_BOTTOM - _TOP) * value / top

    yield _text(middle, _TOP - 12, panel.title, anchor="middle")
    yield _text(middle, _BOTTOM + 34, panel.x_label, anchor="middle")
    for row, (store, caption) in enumerate(panel.captions.items(), 1):
        yield _text(
            middle,
            _BOTTOM + 34 + row * _CAPTION_HEIGHT,
            caption,
            anchor="middle",
            colour=_COLORS[store],
        )
    yield from (_text(x(tick), _BOTTOM + 17, str(tick), anchor="middle") for tick in ticks)
    for value in (0, top / 2, top):
        yield svg_line([(left, y(value)), (right, y(value))], "#ddd", 1)
        yield _text(left - 5, y(value) + 4, format(value, panel.y_format), anchor="end")
    for store, series in panel.lines.items():
        color = _COLORS[store]
        points = [(x(at), y(median(runs))) for at, runs in series.items()]
        yield svg_line(points, color, 2)
        for (across, up), runs in zip(points, series.values(), strict=True):
            yield svg_line([(across, y(min(runs))), (across, y(max(runs)))], color, 1)
            yield f'<circle cx="{across:.1f}" cy="{up:.1f}" r="3.5" fill="{color}"/>'


def _axis_top(highest: float) -> float:
    """Returns a round number just above `highest`. A taller axis would flatten the lines."""
    step = 2 * round_up(highest / 12)
    return step * max(1, ceil(highest / step))
