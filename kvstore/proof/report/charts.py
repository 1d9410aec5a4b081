"""The chart of a run: faults, throughput, latency, errors, leaders and nodes on one time axis."""

from dataclasses import dataclass
from typing import Final

from kvstore.proof.report.chart import (
    LEFT,
    RIGHT,
    WIDTH,
    Panel,
    TimeAxis,
    draw_area,
    draw_bar,
    draw_frame,
    draw_line,
    format_compact,
    format_run_time,
    round_up,
)
from kvstore.proof.report.figures import BUCKETS_MAX, Bucket, Series, unobserved_spans
from kvstore.proof.report.markup import escaped, tag, tag_with_tooltip
from kvstore.proof.report.run import LeadersEvent, RecordedFault, RunEvents, RunInfo

FAULTS_DRAWN_MAX: Final = 600
_FAULT_ROWS_MAX: Final = 24
_STATES_DRAWN_MAX: Final = 1500
_NODES_DRAWN_MAX: Final = 16
_NAME_MAX: Final = 16
_ROW_HEIGHT: Final = 18.0
_GAP: Final = 30.0
_COLOURS: Final = 8


@dataclass(slots=True)
class _Canvas:
    """The SVG elements drawn so far, and the y coordinate at which the next panel begins."""

    axis: TimeAxis
    parts: list[str]
    y: float = 8.0


def run_chart(run: RunInfo, series: Series, events: RunEvents) -> str:
    """Returns the whole chart as one SVG, which relies on the report's style sheet."""
    canvas = _Canvas(TimeAxis(max(run.length_s, 1e-9)), [])
    _draw_faults(canvas, run, events.faults)
    first_panel_y = canvas.y
    _draw_throughput(canvas, series)
    _draw_latency(canvas, series)
    _draw_errors(canvas, series, has_error_events=bool(events.errors or events.conflicts))
    panels_end_y = canvas.y - _GAP / 2
    if events.leaders:
        _draw_leaders(canvas, run, series, events)
    if events.states or events.unreachable:
        _draw_nodes(canvas, run, series, events)
    bands = _draw_fault_bands(canvas.axis, run, events.faults, first_panel_y, canvas.y - 6)
    height = canvas.y + 14
    return tag(
        "svg",
        bands,
        *canvas.parts,
        _draw_time_axis(canvas.axis, canvas.y),
        _draw_tooltip_areas(canvas.axis, series, first_panel_y, panels_end_y),
        class_="chart",
        role="img",
        aria_label="the run over time",
        viewBox=f"0 0 {WIDTH:.0f} {height:.0f}",
    )


def _fault_interval_s(run: RunInfo, fault: RecordedFault) -> tuple[float, float]:
    """Returns the start and end of `fault`, in seconds since the start of the run."""
    end_ns = run.ended_ns if fault.end_ns is None else fault.end_ns
    return run.second_of(fault.begin_ns), run.second_of(end_ns)


def _draw_faults(canvas: _Canvas, run: RunInfo, faults: list[RecordedFault]) -> None:
    """Draws the faults, with one row per kind."""
    kinds = sorted({fault.kind for fault in faults})
    lanes = {kind: index for index, kind in enumerate(kinds[:_FAULT_ROWS_MAX])}
    for kind, lane in lanes.items():
        y = canvas.y + lane * _ROW_HEIGHT
        canvas.parts.append(tag("text", escaped(kind[:_NAME_MAX]), class_="name", x=0, y=y + 12))
        canvas.parts.append(
            tag("line", class_="rule", x1=LEFT, x2=WIDTH - RIGHT, y1=y + 8, y2=y + 8)
        )
    for fault in faults[:FAULTS_DRAWN_MAX]:
        if fault.kind in lanes:
            begin_s, end_s = _fault_interval_s(run, fault)
            y = canvas.y + lanes[fault.kind] * _ROW_HEIGHT + 2
            canvas.parts.append(
                draw_bar(
                    canvas.axis,
                    begin_s,
                    end_s,
                    y,
                    12.0,
                    class_="fault",
                    title=_fault_tooltip(run, fault),
                )
            )
    if lanes:
        canvas.y += len(lanes) * _ROW_HEIGHT + 12


def _fault_tooltip(run: RunInfo, fault: RecordedFault) -> str:
    begin_s, end_s = _fault_interval_s(run, fault)
    targets = ", ".join(fault.targets) or "the cluster"
    parts = [f"{fault.kind} of {targets}, {begin_s:.1f} s to {end_s:.1f} s"]
    if fault.detail:
        parts.append(fault.detail[:200])
    if fault.after_begin_ms is not None:
        parts.append(f"writes waited {fault.after_begin_ms:.0f} ms at the fault")
    if fault.after_end_ms is not None:
        parts.append(f"writes waited {fault.after_end_ms:.0f} ms at its repair")
    return "; ".join(parts)


def _draw_fault_bands(
    axis: TimeAxis, run: RunInfo, faults: list[RecordedFault], top: float, bottom: float
) -> str:
    """Draws a background band for the duration of each fault."""
    drawn = [_fault_interval_s(run, fault) for fault in faults[:FAULTS_DRAWN_MAX]]
    return tag(
        "g",
        *(draw_bar(axis, begin, end, top, bottom - top, class_="band") for begin, end in drawn),
    )


def _points(series: Series, value: str) -> list[tuple[float, float | None]]:
    """Returns the attribute `value` of each bucket, at the bucket's midpoint."""
    return [
        ((index + 0.5) * series.width_s, getattr(bucket, value))
        for index, bucket in enumerate(series.buckets)
    ]


def _bucket_midpoint_s(series: Series, index: int) -> float:
    return (index + 0.5) * series.width_s


def _draw_throughput(canvas: _Canvas, series: Series) -> None:
    top = round_up(max([bucket.ok_per_s for bucket in series.buckets]))
    panel = Panel(canvas.y, 120.0, top)
    everything, writes = [], []
    for index, bucket in enumerate(series.buckets):
        everything.append((_bucket_midpoint_s(series, index), bucket.ok_per_s))
        writes.append((_bucket_midpoint_s(series, index), bucket.writes / bucket.seconds))
    canvas.parts += [
        draw_frame(canvas.axis, panel, "operations", "a second"),
        draw_area(canvas.axis, panel, everything, "reads"),
        draw_area(canvas.axis, panel, writes, "writes"),
    ]
    canvas.y += panel.height + _GAP


def _draw_latency(canvas: _Canvas, series: Series) -> None:
    slowest = max([bucket.p99_ms or 0.0 for bucket in series.buckets])
    fastest = min([b.p50_ms for b in series.buckets if b.p50_ms], default=1.0)
    low = -1 if fastest < 1 else 0
    panel = Panel(canvas.y, 110.0, max(10.0 ** (low + 1), round_up(slowest)), low)
    canvas.parts += [
        draw_frame(canvas.axis, panel, "latency", "ms, log scale"),
        draw_line(canvas.axis, panel, _points(series, "p99_ms"), "p99"),
        draw_line(canvas.axis, panel, _points(series, "p50_ms"), "p50"),
    ]
    canvas.y += panel.height + _GAP


def _draw_errors(canvas: _Canvas, series: Series, *, has_error_events: bool) -> None:
    """Draws the number of errors per second, if there were any.

    If the run recorded no error events, draws the operations that failed or had an unknown
    outcome instead.
    """

    def errors_per_s(bucket: Bucket) -> float:
        count = bucket.errors if has_error_events else bucket.failed + bucket.unknown
        return count / bucket.seconds

    most = max([errors_per_s(bucket) for bucket in series.buckets])
    if not most:
        return
    panel = Panel(canvas.y, 48.0, round_up(most))
    canvas.parts.append(draw_frame(canvas.axis, panel, "errors", "a second"))
    base = panel.y + panel.height
    for index, bucket in enumerate(series.buckets):
        count = errors_per_s(bucket)
        if count:
            y = panel.y_of(count)
            begin_s = index * series.width_s
            end_s = begin_s + series.width_s
            canvas.parts.append(draw_bar(canvas.axis, begin_s, end_s, y, base - y, class_="error"))
    canvas.y += panel.height + _GAP


def _draw_leaders(canvas: _Canvas, run: RunInfo, series: Series, events: RunEvents) -> None:
    """Draws a stacked area of the partitions that each node led, and marks leader changes."""
    leaders = events.leaders
    stride = max(1, -(-len(leaders) // BUCKETS_MAX))
    shown = [*leaders[::stride], *([leaders[-1]] if (len(leaders) - 1) % stride else [])]
    nodes = sorted({*run.nodes, *(node for each in leaders for node in each.counts)})
    nodes = nodes[:_NODES_DRAWN_MAX]
    panel = Panel(canvas.y, 64.0, float(max([sum(each.counts.values()) for each in shown]) or 1))
    canvas.parts.append(draw_frame(canvas.axis, panel, "led by", "partitions"))
    below = [0.0] * len(shown)
    layers = []
    for index, node in enumerate(nodes):
        below = [low + each.counts.get(node, 0) for low, each in zip(below, shown, strict=True)]
        steps = []
        for at, (height, each) in enumerate(zip(below, shown, strict=True)):
            end_ns = shown[at + 1].at_ns if at + 1 < len(shown) else run.ended_ns
            begin_s, end_s = run.second_of(each.at_ns), run.second_of(end_ns)
            steps += [(begin_s, height), (end_s, height)]
        layers.append(draw_area(canvas.axis, panel, steps, f"layer c{index % _COLOURS}"))
    canvas.parts += reversed(layers)
    spans = unobserved_spans(run, series, events, run.nodes)
    _draw_unknown(canvas, "leaders", spans, panel.y, panel.height)
    canvas.parts += _draw_leader_changes(canvas.axis, run, leaders, panel)
    canvas.parts.append(_draw_legend(nodes, panel.y - 6))
    canvas.y += panel.height + _GAP


def _draw_unknown(
    canvas: _Canvas, subject: str, spans: list[tuple[float, float]], y: float, height: float
) -> None:
    """Covers the `spans` in which the run could not observe `subject`."""
    for begin_s, end_s in spans[-FAULTS_DRAWN_MAX:]:
        title = f"{subject} unknown, {begin_s:.1f} s to {end_s:.1f} s"
        canvas.parts.append(
            draw_bar(canvas.axis, begin_s, end_s, y, height, class_="unknown", title=title)
        )


def _draw_leader_changes(
    axis: TimeAxis, run: RunInfo, leaders: list[LeadersEvent], panel: Panel
) -> list[str]:
    """Draws a mark at each time when a leader change was observed."""
    changed = [each for each in leaders if each.changes]
    stride = max(1, -(-len(changed) // BUCKETS_MAX))
    marks = []
    for each in changed[::stride]:
        second = run.second_of(each.at_ns)
        x, y = axis.x(second), panel.y + panel.height
        title = f"{format_run_time(second)}: {each.changes} partitions had changed their leader"
        shape = f"M{x:.1f},{y + 1:.1f}l4,8h-8Z"
        marks.append(tag_with_tooltip("path", title, class_="change", d=shape))
    return marks


def _draw_legend(nodes: list[str], y: float) -> str:
    parts = []
    x = LEFT
    for index, node in enumerate(nodes):
        parts.append(
            tag("rect", class_=f"c{index % _COLOURS}", x=x, y=y - 8, width=9, height=9, rx=2)
        )
        parts.append(tag("text", escaped(node[:20]), class_="quiet", x=x + 13, y=y))
        x += 30 + 7 * len(node[:20])
    return tag("g", *parts)


def _draw_nodes(canvas: _Canvas, run: RunInfo, series: Series, events: RunEvents) -> None:
    """Draws the times when each node was down or paused, or did not respond."""
    names = sorted({*run.nodes, *(each.node for each in events.states)})[:_NODES_DRAWN_MAX]
    since: dict[str, tuple[str, float]] = dict.fromkeys(names, ("running", 0.0))
    lanes = {name: canvas.y + index * _ROW_HEIGHT for index, name in enumerate(names)}
    for name, y in lanes.items():
        canvas.parts.append(tag("text", escaped(name[:_NAME_MAX]), class_="name", x=0, y=y + 12))
        canvas.parts.append(
            draw_bar(canvas.axis, 0, canvas.axis.length_s, y + 6, 5.0, class_="running")
        )
        _draw_unknown(canvas, name, unobserved_spans(run, series, events, [name]), y + 3, 11.0)

    def end(name: str, second: float) -> None:
        state, begin_s = since[name]
        if state != "running":
            title = f"{name} {state}, {begin_s:.1f} s to {second:.1f} s"
            canvas.parts.append(
                draw_bar(
                    canvas.axis, begin_s, second, lanes[name] + 3, 11.0, class_=state, title=title
                )
            )

    for each in events.states[:_STATES_DRAWN_MAX]:
        if each.node in lanes and since[each.node][0] != each.state:
            end(each.node, run.second_of(each.at_ns))
            since[each.node] = (each.state, run.second_of(each.at_ns))
    for name in names:
        end(name, run.length_s)
    canvas.y += len(names) * _ROW_HEIGHT + 12


def _draw_time_axis(axis: TimeAxis, y: float) -> str:
    parts = []
    for second in axis.ticks():
        x = axis.x(second)
        parts.append(tag("line", class_="tick", x1=x, x2=x, y1=8, y2=y - 8))
        anchor = "end" if x > WIDTH - RIGHT - 24 else "middle"
        label = escaped(format_run_time(second))
        parts.append(tag("text", label, class_="quiet", x=x, y=y + 6, text_anchor=anchor))
    return tag("g", *parts)


def _draw_tooltip_areas(axis: TimeAxis, series: Series, top: float, bottom: float) -> str:
    """Draws invisible rectangles whose tooltips give the figures of each bucket."""
    parts = []
    for index, bucket in enumerate(series.buckets):
        begin_s = index * series.width_s
        end_s = begin_s + series.width_s
        x = axis.x(begin_s)
        title = (
            f"{format_run_time(begin_s)} to {format_run_time(end_s)}:"
            f" {format_compact(bucket.ok_per_s)}/s, p50 {_ms(bucket.p50_ms)}, p99"
            f" {_ms(bucket.p99_ms)}, {bucket.failed} failed, {bucket.unknown} unknown"
        )
        width = max(0.5, axis.x(end_s) - x)
        parts.append(tag_with_tooltip("rect", title, x=x, y=top, width=width, height=bottom - top))
    return tag("g", *parts, class_="pointers")


def _ms(value: float | None) -> str:
    return "unknown" if value is None else f"{value:.3g} ms"
