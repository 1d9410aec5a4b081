"""The top of the page: the verdict, the key figures, and the counterexamples."""

from collections.abc import Sequence
from typing import Final

from kvstore.codec.text import counted, to_cell
from kvstore.proof.judge.finding import TABLE_HEADER, Finding, operation_rows
from kvstore.proof.judge.judgement import Judgement, Verdict
from kvstore.proof.report.figures import ReportData
from kvstore.proof.report.markup import (
    escaped,
    format_duration,
    format_ms,
    format_seconds,
    table,
    tag,
    truncate,
)
from kvstore.proof.report.timeline import timeline_svg

_FINDINGS_MAX: Final = 5
_OPERATIONS_MAX: Final = 40
_LISTED_MAX: Final = 20
_P99_SAMPLES_MIN: Final = 100
"""With fewer samples, the p99 is simply the highest."""

_HEADLINES: Final = {
    Verdict.FINE: "Every checked promise was kept",
    Verdict.VIOLATION: "A promise was broken",
    Verdict.TROUBLE: "The run ended in trouble",
    Verdict.UNDECIDED: "Undecided",
}


def render_header(data: ReportData) -> str:
    """Renders the verdict as the headline, with the key figures."""
    run, judgement = data.run, data.judgement
    verdict = judgement.verdict
    kinds = sorted({fault.kind for fault in data.events.faults})
    through = f"{counted(len(data.events.faults), 'faults', commas=True)}"
    if kinds:
        through += f" ({truncate(', '.join(kinds))})"
    done = (
        f"{counted(judgement.operations, 'operations', commas=True)} of"
        f" {counted(run.clients, 'clients', commas=True)}"
        f" on {counted(len(run.nodes), 'nodes', commas=True)} in"
        f" {format_duration(run.length_s)}, through {through}."
    )
    versions = data.events.describe_versions()
    parts = [
        tag("p", escaped(f"chaos run, seed {run.seed}"), class_="eyebrow"),
        tag("h1", escaped(_HEADLINES[verdict]), id="verdict", data_verdict=verdict.value),
        tag("p", escaped(done)),
        tag("p", escaped(_explain_verdict(judgement)), class_="soft"),
        tag("p", escaped(f"Durability: {data.durability}."), id="durability"),
        tag("p", escaped(truncate(f"Node versions: {versions}.")), id="versions"),
    ]
    if run.interrupted:
        text = f"The run was interrupted; {format_duration(run.duration_s)} were asked for."
        parts.append(tag("p", escaped(text), class_="notice"))
    if run.trouble is not None:
        parts.append(tag("p", escaped(truncate(f"Trouble: {run.trouble}")), class_="notice"))
    parts += _render_key_figures(data), _render_omissions(data.events.omissions)
    return tag("header", *parts, class_=verdict.value)


def _render_omissions(omissions: Sequence[str]) -> str:
    """Renders a folded list of the faults, workloads and options that the run left out."""
    if not omissions:
        return ""
    items = (tag("li", escaped(truncate(each))) for each in omissions[:_LISTED_MAX])
    label = tag("summary", f"What this run left out ({len(omissions)})")
    return tag("details", label, tag("ul", *items), id="omissions")


def _explain_verdict(judgement: Judgement) -> str:
    match judgement.verdict:
        case Verdict.FINE:
            return "A valid order explains every response that the clients got."
        case Verdict.VIOLATION:
            shown = counted(judgement.violations, "violations", commas=True)
            return f"{shown} found; the evidence is below."
        case Verdict.TROUBLE:
            return "No response was wrong, but a cluster that fails may have lost data."
        case _:
            return "Nothing wrong was found, but not everything could be checked."


def _render_key_figures(data: ReportData) -> str:
    latency, summary = data.latency, data.summary
    ok, reads = summary.done, summary.reads
    figures = [
        ("succeeded", f"{ok:,}", f"{ok / summary.load_s:,.0f} a second"),
        (
            "reads answered",
            f"{sum(reads.values()):,}",
            truncate(", ".join(f"{number:,} {level}" for level, number in reads.items()), 100),
        ),
        ("unknown outcome", f"{summary.unknown:,}", "may have been applied"),
        ("failed without effect", f"{summary.refused:,}", "including expected conflicts"),
        (
            "latency p99" if ok >= _P99_SAMPLES_MIN else "highest latency",
            format_ms(latency.p99_ms),
            f"p50 {format_ms(latency.p50_ms)}",
        ),
        (
            "leader changes",
            f"{summary.leader_changes:,}" if data.events.leaders else "unknown",
            "partitions, added up",
        ),
        (
            "seconds with writes",
            f"{summary.seconds_with_writes / summary.load_s:.1%}",
            f"of {format_duration(summary.load_s)} under load",
        ),
    ]
    if summary.faults:
        longest_ms, text = summary.recovery.worst_ms, "at a fault or its repair"
        if unrecovered := summary.recovery.unrecovered:
            longest_ms, text = (
                None,
                f"no recovery seen from {counted(unrecovered, 'faults', commas=True)}",
            )
        elif not data.run.read_back:
            longest_ms, text = None, "the cluster was not seen to serve at the end"
        figures.append(("longest write outage", format_seconds(longest_ms), text))
    return tag(
        "dl",
        *(
            tag(
                "div",
                tag("dt", escaped(name)),
                tag("dd", escaped(value), tag("small", escaped(about))),
            )
            for name, value, about in figures
        ),
        class_="figures",
    )


def render_counterexamples(judgement: Judgement) -> str:
    """Renders the operations that prove violations, or "" if there are none."""
    if not judgement.findings:
        return ""
    shown = judgement.findings[:_FINDINGS_MAX]
    parts = [
        tag("h2", "Counterexamples"),
        tag(
            "p",
            "Small sets of responses that cannot all be right. In red: the first response of a"
            " register that no order explains.",
            class_="about",
        ),
    ]
    for number, finding in enumerate(shown):
        parts.append(_render_counterexample(number, finding))
    if judgement.violations > len(shown):
        more = judgement.violations - len(shown)
        parts.append(
            tag("p", escaped(f"{counted(more, 'violations', commas=True)} more."), class_="soft")
        )
    return tag("section", *parts, id="counterexample")


def _render_counterexample(number: int, finding: Finding) -> str:
    headline = finding.headline()
    parts = [tag("p", tag("strong", escaped(truncate(headline))))]
    if len(finding.operations) > 1:
        of_key = "" if finding.key is None else f" {to_cell(finding.key)}"
        drawing = timeline_svg(
            finding.operations,
            truncate(f"{finding.guarantee}{of_key}", 100),
            until_ns=finding.until_ns,
            name=f"counterexample-{number}",
        )
        parts.append(tag("figure", drawing, class_="wide"))
    if finding.operations:
        rows = operation_rows(finding.operations[:_OPERATIONS_MAX])
        parts.append(table(TABLE_HEADER, rows, class_="mono"))
        more = len(finding.operations) - len(rows)
        if more > 0:
            parts.append(
                tag(
                    "p", escaped(f"{counted(more, 'operations', commas=True)} more."), class_="soft"
                )
            )
    parts.extend([tag("p", escaped(truncate(reason))) for reason in finding.reasons])
    return tag("div", *parts, class_="finding")


def render_undecided(judgement: Judgement) -> str:
    """Renders what the history checker could not decide, and what it had to assume."""
    if not judgement.undecided and not judgement.notes:
        return ""
    lines = [f"undecided: {each.text()}" for each in judgement.undecided[:_LISTED_MAX]]
    more = judgement.undecided_objects - len(lines)
    if more > 0:
        lines.append(f"undecided: {more} more")
    lines += judgement.notes[:_LISTED_MAX]
    items = [tag("li", escaped(truncate(text))) for text in lines]
    return tag("section", tag("h2", "What remains open"), tag("ul", *items), id="open")
