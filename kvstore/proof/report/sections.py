"""Renders the detailed sections of a chaos run's HTML report.

These are the timeline, the service during faults, the recovery times, the guarantees that were
checked, the errors, and the command that repeats the run.
"""

import shlex
from typing import Final

from kvstore.proof.judge.judgement import Judgement, Verdict
from kvstore.proof.report.charts import run_chart
from kvstore.proof.report.figures import RecoveryStats, ReportData, recoveries_of
from kvstore.proof.report.markup import (
    escaped,
    format_ms,
    format_seconds,
    table,
    tag,
    truncate,
)
from kvstore.proof.report.run import RecordedFault, RunInfo

_FAULTS_MAX: Final = 400
_ERRORS_MAX: Final = 40
_COMMAND_MAX: Final = 4000

_LEGEND: Final = (
    ("reads", "reads"),
    ("writes", "writes"),
    ("p50", "latency p50"),
    ("p99", "latency p99"),
    ("fault", "a fault is under way"),
    ("down", "node down"),
    ("paused", "node paused"),
    ("unknown", "unknown: no response"),
)


def render_chart_section(data: ReportData) -> str:
    """Renders the chart of the run over time."""
    keys = [
        tag("span", f'<i style="background:var(--{colour})"></i>', escaped(name))
        for colour, name in _LEGEND
    ]
    width_s = data.series.width_s
    each = "second" if width_s == 1 else f"{width_s} seconds"
    about = f"Figures for every {each}, by the time operations returned. Hover to see the numbers."
    return tag(
        "section",
        tag("h2", "The run"),
        tag("p", escaped(about), class_="about"),
        tag("div", *keys, class_="keys"),
        run_chart(data.run, data.series, data.events),
        id="timeline",
    )


def render_service(data: ReportData) -> str:
    """Renders how the cluster served during each fault that lasted, or "" if none did."""
    checked = [(each, each.service) for each in data.events.faults if each.service is not None]
    if not checked:
        return ""
    settle_s, bound_s = checked[0][1].settle_ms / 1000, checked[0][1].bound_ms / 1000
    about = (
        f"A client writes and reads a key of every partition. From {settle_s:g} s into a fault that"
        f" spares a majority, each request must succeed within {bound_s:g} s."
    )
    columns = (
        *("#at", "fault", "verdict", "#requests", "#failed", "#slowest"),
        *(f"#failed in the first {settle_s:g} s", "detail"),
    )
    rows = [
        (
            f"{data.run.second_of(fault.begin_ns):.0f} s",
            truncate(f"{fault.kind} of {', '.join(fault.targets)}"),
            (Verdict.VIOLATION if service.failed else Verdict.FINE).value
            if service.requests
            else "ended too soon",
            f"{service.requests:,}",
            f"{service.failed:,}",
            format_ms(service.slowest_ms if service.requests else None),
            f"{service.failed_while_settling:,}",
            truncate(fault.detail),
        )
        for fault, service in checked[:_FAULTS_MAX]
    ]
    return tag(
        "section",
        tag("h2", "Service during faults"),
        tag("p", escaped(about), class_="about"),
        table(columns, rows),
        id="service",
    )


def render_recovery(data: ReportData) -> str:
    """Renders the recovery times, by kind of fault and for each fault."""
    run, faults = data.run, data.events.faults
    if not faults:
        return ""
    about = (
        "How long writes waited until every partition had accepted one. This is measured twice: at"
        " the fault, and at its repair, when a returning node can delay writes again."
        f" The election timeout was {format_seconds(run.election_timeout_ms)}."
    )
    columns = (
        *("fault", "#count", "#recovered", "#at the fault: median", "#longest"),
        *("#at its repair: median", "#longest"),
    )
    recoveries = recoveries_of(faults)
    rows = [_recovery_row(each) for each in recoveries]
    listed = [_fault_row(run, fault) for fault in faults[:_FAULTS_MAX]]
    of_each = ("#at", "fault", "targets", "#lasted", "#at the fault", "#at its repair", "detail")
    label = "Each fault"
    if len(faults) > len(listed):
        label += f" (the first {len(listed)} of {len(faults)})"
    return tag(
        "section",
        tag("h2", "Recovery"),
        tag("p", escaped(about), class_="about"),
        table(columns, rows, last_row_class="all" if len(recoveries) > 1 else None),
        tag("details", tag("summary", escaped(label)), table(of_each, listed)),
        id="recovery",
    )


def _recovery_row(each: RecoveryStats) -> tuple[str, ...]:
    return (
        truncate(each.kind),
        f"{each.faults:,}",
        f"{each.end_count:,}",
        *(
            format_seconds(value)
            for value in (
                *(each.begin_p50_ms, each.begin_max_ms),
                *(each.end_p50_ms, None if each.unrecovered else each.end_max_ms),
            )
        ),
    )


def _fault_row(run: RunInfo, fault: RecordedFault) -> tuple[str, ...]:
    lasted = "to the end"
    if fault.end_ns is not None:
        lasted = f"{(fault.end_ns - fault.begin_ns) / 1e9:.1f} s"
    return (
        f"{run.second_of(fault.begin_ns):.1f} s",
        truncate(fault.kind),
        truncate(", ".join(fault.targets) or "–"),
        lasted,
        format_seconds(fault.after_begin_ms),
        format_seconds(fault.after_end_ms),
        truncate(fault.detail),
    )


def render_guarantees(judgement: Judgement) -> str:
    """Renders the guarantees that were checked, with their figures."""
    columns = ("promise", "verdict", "#objects", "#operations", "#violations", "#undecided")
    rows = [
        (
            f"{each.guarantee.value}: {each.guarantee.sentence}",
            each.verdict.value,
            f"{each.objects:,}",
            f"{each.operations:,}",
            f"{each.violations:,}",
            f"{each.undecided:,}",
        )
        for each in judgement.guarantees
    ]
    about = "Keys are checked by their data type. An operation may count for several promises."
    return tag(
        "section",
        tag("h2", "What was judged"),
        tag("p", escaped(about), class_="about"),
        table(columns, rows),
        id="promises",
    )


def render_errors(data: ReportData) -> str:
    """Renders the errors that clients got, and then the expected conflicts, by kind."""
    summary = data.summary
    about = "By kind. A retried operation may have had several errors and still succeeded."
    expected = "The workloads cause these on purpose, even without faults."
    return _render_counts("errors", "Client errors", about, summary.errors) + _render_counts(
        "conflicts", "Expected conflicts", expected, summary.conflicts
    )


def _render_counts(id_: str, heading: str, about: str, counts: dict[str, int]) -> str:
    if not counts:
        return tag("section", tag("h2", heading), tag("p", "None.", class_="soft"), id=id_)
    most = max(counts.values())
    rows = [
        tag(
            "tr",
            tag("td", escaped(truncate(kind)), class_="mono"),
            tag("td", f"{count:,}", class_="number"),
            tag("td", f'<span class="share" style="width:{count / most * 260:.0f}px"></span>'),
        )
        for kind, count in list(counts.items())[:_ERRORS_MAX]
    ]
    return tag(
        "section",
        tag("h2", heading),
        tag("p", escaped(about), class_="about"),
        tag("table", tag("tbody", *rows)),
        id=id_,
    )


def render_repeat_command(run: RunInfo) -> str:
    """Renders the command that repeats the run, and its settings."""
    rows = [
        ("seed", str(run.seed)),
        ("version of the command", run.version),
        ("target", f"{run.target}: {', '.join(run.nodes)}"),
        ("workloads", ", ".join(run.workloads) or "–"),
        ("faults", ", ".join(run.faults) or "–"),
        ("clients", str(run.clients)),
    ]
    about = (
        "The same seed draws the same faults and the same requests. Timing varies on real machines,"
        " so a bug that depends on it may take several runs to reproduce."
    )
    body = [
        tag("tr", tag("th", escaped(name), scope="row"), tag("td", escaped(truncate(value))))
        for name, value in rows
    ]
    return tag(
        "section",
        tag("h2", "Run it again"),
        tag("pre", escaped(truncate(shlex.join(run.command), _COMMAND_MAX)), id="command"),
        tag("p", escaped(about), class_="soft"),
        tag("table", tag("tbody", *body)),
        id="repeat",
    )
