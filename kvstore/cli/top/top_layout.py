"""Lays out the screen of `kvstore top` as lines of text that fit a terminal. Pure."""

import textwrap
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from enum import Enum, unique
from typing import Any, Final, NamedTuple

from rich.cells import cell_len, set_cell_size

from kvstore.cli.top.top_figures import NodeFigures, TopFrame
from kvstore.client.admin.health import Severity
from kvstore.dashboard.activity import RateAndLatency

_LINES_AROUND_TABLES: Final = 7
"""Four table headers, and three empty lines."""
FIXED_LINES: Final = _LINES_AROUND_TABLES + 4
"""The lines around the tables, and one each for the state, rates, advice and security."""
_STATE_LINES_MAX: Final = 2
_ADVICE_LINES_MAX: Final = 4
"""Long advice takes its further lines from the tables."""
_GAP: Final = 1
_ROWS_MIN: Final = 3
"""The rows that each table gets on the smallest terminal."""
_UNITS: Final = ("", "K", "M", "G", "T", "P")


@unique
class Style(Enum):
    """How a line is highlighted. Styles only add emphasis: the text alone says everything."""

    PLAIN = "plain"
    GOOD = "good"
    BAD = "bad"
    TITLE = "title"
    QUIET = "quiet"


_STYLES: Final = {Severity.GOOD: Style.GOOD, Severity.NOTICE: Style.GOOD}


class Line(NamedTuple):
    """One line of the screen of `kvstore top`, with its style."""

    text: str
    style: Style = Style.PLAIN


@dataclass(frozen=True, slots=True)
class Column:
    """A column of a table. Numbers are right-aligned."""

    title: str
    cell: Callable[[Any], str]
    is_text: bool = False
    """Text is left-aligned, and widens the column to its longest cell if there is space."""
    screen_width_min: int = 0
    """The column is omitted on screens narrower than this."""
    width: int = 0
    """The minimum width, if greater than that of the title."""


def render_frame(frame: TopFrame, width: int, height: int, key_help: str = "") -> list[Line]:
    """Lays out the screen of `kvstore top` as exactly `height` lines of `width` columns.

    `key_help`, if given, becomes the last line.
    """
    foot = [Line(key_help, Style.QUIET)] if key_help else []
    header = _header_lines(frame, width)
    rows = max(height - len(foot) - len(header) - _LINES_AROUND_TABLES, 4 * _ROWS_MIN)
    node_rows = min(len(frame.nodes), max(rows // 2, _ROWS_MIN))
    caller_rows = min(max(len(frame.callers), 1), max((rows - node_rows) // 3, _ROWS_MIN))
    rows -= node_rows + caller_rows
    partition_rows = min(len(frame.partitions), max(rows * 2 // 5, _ROWS_MIN))
    lines = [*header, *_node_table(frame.nodes, node_rows, width)]
    if frame.problem is None:
        lines += [
            Line(""),
            *_callers(frame, caller_rows, width),
            Line(""),
            *_table(_PARTITIONS, frame.partitions[:partition_rows], width),
            Line(""),
            *_hot_keys(frame, rows - partition_rows, width),
        ]
    lines = lines[: height - len(foot)]
    lines += [Line("")] * (height - len(foot) - len(lines))
    return [Line(fit_to_width(text, width), style) for text, style in (*lines, *foot)]


def fit_to_width(text: str, width: int) -> str:
    """Pads or truncates `text` to exactly `width` columns. A wide character takes two."""
    shown = escape_unprintable(text[: width + 1])
    if cell_len(shown) > width > 0:
        return set_cell_size(shown, width - 1) + "…"
    return set_cell_size(shown, width)


def escape_unprintable(text: str) -> str:
    """Escapes unprintable characters, so that nothing in `text` controls the terminal."""
    return "".join(c if c.isprintable() else ascii(c)[1:-1] for c in text)


def _wrapped(text: str, width: int, lines_max: int, style: Style = Style.PLAIN) -> list[Line]:
    """Wraps `text` at words. The last line gets all text that is left over."""
    lines = textwrap.wrap(text, max(width, 1), break_on_hyphens=False)
    *first, last = lines[:lines_max] or [""]
    return [Line(each, style) for each in (*first, " ".join([last, *lines[lines_max:]]))]


def _header_lines(frame: TopFrame, width: int) -> list[Line]:
    clock = time.strftime("%H:%M:%S", time.localtime(frame.at_s))
    rates = {"reads": frame.reads, "writes": frame.writes, "scans": frame.scans}
    done = "   ".join(f"{name} {_format_rate(rate)}" for name, rate in rates.items())
    refused = "-" if frame.refused_per_s is None else f"{_count(frame.refused_per_s)}/s"
    style = _STYLES.get(frame.verdict.mood, Style.BAD)
    return [
        *_wrapped(f"{clock}  {frame.verdict.sentence}", width, _STATE_LINES_MAX, style),
        Line(f"{done}   refused {refused}"),
        *_wrapped(" ".join(frame.verdict.more), width, _ADVICE_LINES_MAX),
        Line(frame.security.summary, Style.BAD if frame.security.warnings else Style.QUIET),
    ]


def _format_rate(rate: RateAndLatency | None) -> str:
    if rate is None:
        return "-"
    p99 = "" if rate.p99_ms is None else f" (p99 {_ms(rate.p99_ms)} ms)"
    return f"{_count(rate.per_s)}/s{p99}"


def _node_table(nodes: Sequence[NodeFigures], rows: int, width: int) -> Iterator[Line]:
    """Yields the node table. If not all nodes fit, unhealthy nodes come first."""
    if len(nodes) <= rows:
        yield from _table(_NODES, nodes, width, lambda node: node.is_healthy)
        return
    urgent = sorted(nodes, key=lambda node: node.is_healthy)
    yield from _table(_NODES, urgent[: rows - 1], width, lambda node: node.is_healthy)
    left = urgent[rows - 1 :]
    unhealthy = sum(not node.is_healthy for node in left)
    yield Line(
        f"{len(left)} more nodes" + (f", {unhealthy} of them unhealthy" if unhealthy else "")
    )


def _callers(frame: TopFrame, rows: int, width: int) -> Iterator[Line]:
    yield from _table(_CALLERS, frame.callers[:rows], width)
    if not frame.callers:
        yield Line(frame.callers_problem or "no calls in the last minute", Style.QUIET)


def _hot_keys(frame: TopFrame, rows: int, width: int) -> Iterator[Line]:
    per_s = _size if frame.hot_by == "bytes" else _count
    columns = (Column(f"{frame.hot_by}/s", lambda key: per_s(key.per_s), width=8), *_KEYS)
    yield from _table(columns, frame.hot_keys[: max(rows, 0)], width)
    if frame.hot_keys_problem:
        yield Line(frame.hot_keys_problem, Style.QUIET)
    elif not frame.hot_keys:
        yield Line("no key stands out", Style.QUIET)


def _table(
    columns: Sequence[Column],
    rows: Sequence[Any],
    width: int,
    is_healthy: Callable[[Any], bool] = lambda _row: True,
) -> Iterator[Line]:
    shown = [column for column in columns if width >= column.screen_width_min]
    cells = [[escape_unprintable(column.cell(row)) for column in shown] for row in rows]
    widths = [max(len(column.title), column.width) for column in shown]
    left = width - sum(widths) - _GAP * (len(shown) - 1)
    for index, column in enumerate(shown):
        if column.is_text:
            longest = max((cell_len(row[index]) for row in cells), default=0)
            more = max(min(longest - widths[index], left), 0)
            widths[index] += more
            left -= more
    titles = [column.title for column in shown]
    yield Line(_row(shown, titles, widths), Style.TITLE)
    for row, row_cells in zip(rows, cells, strict=True):
        yield Line(_row(shown, row_cells, widths), Style.PLAIN if is_healthy(row) else Style.BAD)


def _row(columns: Sequence[Column], cells: Sequence[str], widths: Sequence[int]) -> str:
    return (" " * _GAP).join(
        fit_to_width(cell, width) if column.is_text else cell.rjust(width)
        for column, cell, width in zip(columns, cells, widths, strict=True)
    )


def _count(number: float | None) -> str:
    """Formats a rate or a count in at most six columns."""
    if number is None:
        return "-"
    if 0 < number < 9.95 and number % 1:
        return f"{number:.1f}"
    return f"{number:,.0f}" if number < 99_999.5 else _scaled(number, 1000)


def _ms(duration_ms: float | None) -> str:
    if duration_ms is None:
        return "-"
    return f"{duration_ms:.1f}" if duration_ms < 99.95 else f"{duration_ms:.0f}"


def _size(size: float | None) -> str:
    """Formats bytes in units of 1,024."""
    return "-" if size is None else _scaled(size, 1024)


def _scaled(number: float, step: int) -> str:
    units = iter(_UNITS)
    unit = next(units)
    while number >= 999.5:
        number, unit = number / step, next(units)
    return f"{number:.1f}{unit}" if unit and number < 9.95 else f"{number:.0f}{unit}"


_NODES: Final = (
    Column("node", lambda node: node.node, is_text=True),
    Column("state", lambda node: node.state, is_text=True, width=8),
    Column("reads/s", lambda node: _count(node.reads_per_s)),
    Column("p99 ms", lambda node: _ms(node.read_p99_ms)),
    Column("writes/s", lambda node: _count(node.writes_per_s)),
    Column("p99 ms", lambda node: _ms(node.write_p99_ms)),
    Column("scans/s", lambda node: _count(node.scans_per_s), screen_width_min=100),
    Column("log p99 ms", lambda node: _ms(node.log_write_p99_ms), screen_width_min=100),
    Column("cpu", lambda node: "-" if node.cpu is None else f"{node.cpu:.0%}", width=4),
    Column("memory", lambda node: _size(node.memory_bytes)),
    Column("free", lambda node: _size(node.free_bytes), width=5),
    Column("lag", lambda node: _count(node.lag), width=6),
    Column("leads", lambda node: str(node.leads)),
    Column("connections", lambda node: _count(node.connections), screen_width_min=120),
    Column("address", lambda node: node.address, is_text=True, screen_width_min=140),
)
_PARTITIONS: Final = (
    Column("partition", lambda partition: str(partition.partition)),
    Column("reads/s", lambda partition: _count(partition.reads_per_s), width=8),
    Column("writes/s", lambda partition: _count(partition.writes_per_s)),
    Column("bytes/s", lambda partition: _size(partition.bytes_per_s)),
    Column("lag", lambda partition: _count(partition.lag), width=6),
    Column("leader", lambda partition: partition.leader or "none", is_text=True),
)
_CALLERS: Final = (
    Column("share", lambda caller: f"{caller.share:.0%}"),
    Column("calls/min", lambda caller: _count(caller.calls)),
    Column("keys/min", lambda caller: _count(caller.keys), screen_width_min=100),
    Column("scanned/min", lambda caller: _count(caller.scanned_keys)),
    Column("bytes/min", lambda caller: _size(caller.bytes)),
    Column("program", lambda caller: fit_to_width(caller.program, 24).rstrip(), is_text=True),
    Column("host", lambda caller: caller.host or "-", is_text=True),
    Column("user", lambda caller: caller.user or "-", is_text=True),
    Column("address", lambda caller: caller.address, is_text=True),
)
_KEYS: Final = (
    Column("share", lambda key: f"{key.share:.1%}", width=6),
    Column("partition", lambda key: "-" if key.partition is None else str(key.partition)),
    Column(
        "key", lambda key: key.key.decode(errors="backslashreplace") or "(all keys)", is_text=True
    ),
)
