"""Checks a chaos run's history, and writes its HTML report and its JSON verdict."""

import json
from dataclasses import asdict, replace
from pathlib import Path
from typing import Final

from kvstore.durable import write_durably
from kvstore.proof.judge.durability import count_writes
from kvstore.proof.judge.history import History
from kvstore.proof.judge.judge import JudgeProgress, SearchLimits, judge
from kvstore.proof.judge.judgement import judgement_record
from kvstore.proof.judge.operation import without_expiries
from kvstore.proof.report.figures import ReportData, recoveries_of, series_of, summary_of
from kvstore.proof.report.markup import escaped, tag, truncate
from kvstore.proof.report.opening import render_counterexamples, render_header, render_undecided
from kvstore.proof.report.run import HISTORY_NAME, RunInfo, read_events, read_run
from kvstore.proof.report.sections import (
    render_chart_section,
    render_errors,
    render_guarantees,
    render_recovery,
    render_repeat_command,
    render_service,
)
from kvstore.proof.report.verdict import has_final_reads, judgement_of_run

REPORT_NAME: Final = "report.html"
VERDICT_NAME: Final = "verdict.json"
_NO_LIMITS: Final = SearchLimits()
_STYLE_FILE: Final = Path(__file__).with_name("style.css")

_FORMAT: Final = 1
"""The format version of verdict.json (docs/reference/format-chaos-run.md)."""


def write_report(
    directory: Path,
    limits: SearchLimits = _NO_LIMITS,
    *,
    bank_total: int | None = None,
    progress: JudgeProgress | None = None,
) -> ReportData:
    """Checks the run in `directory`, and atomically replaces its report.html and verdict.json.

    `bank_total` overrides the value in run.json. Raises OSError, or ConfigurationError for a run
    that cannot be read or checked.
    """
    run, events = read_run(directory), read_events(directory)
    history = History.read(directory / HISTORY_NAME)
    total = run.bank_total if bank_total is None else bank_total
    run = _adjust_for_killed_run(run, history)
    writes = count_writes(history.operations)
    run = replace(run, read_back=has_final_reads(run, history))
    of_history = judge(history, limits, bank_total=total, clients=run.clients, progress=progress)
    judgement = judgement_of_run(of_history, run, events, writes)
    performed = without_expiries(history.operations)
    series, latency = series_of(run, performed, events)
    data = ReportData(
        run, events, series, latency, summary_of(performed, events), judgement, writes
    )
    page, record = report_page(data), verdict_record(data)
    verdict = json.dumps(record, ensure_ascii=False, indent=2) + "\n"
    for name, text in ((REPORT_NAME, page), (VERDICT_NAME, verdict)):
        write_durably(directory / name, text.encode(errors="replace"), 0o666)
    return data


def _adjust_for_killed_run(run: RunInfo, history: History) -> RunInfo:
    """Corrects the end time of a killed run to that of its last recorded operation.

    The run.json of such a run was written at its start. Also marks `history` as incomplete, because
    operations in flight were never recorded.
    """
    last_ns = max([each.returned_ns or each.invoked_ns for each in history.operations], default=0)
    if not run.interrupted or last_ns <= run.ended_ns:
        return run
    history.truncation_reason = history.truncation_reason or "the run was killed before it finished"
    return replace(run, ended_ns=last_ns)


def verdict_record(data: ReportData) -> dict[str, object]:
    """Returns the contents of verdict.json: the judgement and the statistics of the run."""
    run, events, latency, summary = data.run, data.events, data.latency, data.summary
    return {
        "format": _FORMAT,
        **judgement_record(data.judgement),
        "run": {
            "command": list(run.command),
            "version": run.version,
            "seed": run.seed,
            "target": run.target,
            "length_s": round(run.length_s, 3),
            "interrupted": run.interrupted,
            "trouble": run.trouble,
            "read_back": run.read_back,
        },
        "node_versions": events.versions,
        "omitted": events.omissions,
        "writes_checked": data.writes_checked,
        "outcomes": {"ok": summary.done, "fail": summary.refused, "unknown": summary.unknown},
        "reads": summary.reads,
        "latency_ms": {"p50": latency.p50_ms, "p99": latency.p99_ms, "max": latency.max_ms},
        "leader_changes": summary.leader_changes,
        "election_timeout_ms": run.election_timeout_ms,
        "recovery": [
            {
                "fault": each.kind,
                "faults": each.faults,
                "recovered": each.recovered,
                "after_begin_ms": {"p50": each.begin_p50_ms, "p99": each.begin_p99_ms},
                "after_end_ms": {"p50": each.end_p50_ms, "p99": each.end_p99_ms},
                "worst_ms": each.worst_ms,
            }
            for each in recoveries_of(events.faults)
        ],
        "service": [
            {"fault": each.kind, "targets": list(each.targets), **asdict(each.service)}
            for each in events.faults
            if each.service is not None
        ],
        "errors": summary.errors,
        "conflicts": summary.conflicts,
    }


def report_page(data: ReportData) -> str:
    """Renders the whole HTML page."""
    title = f"kvstore chaos: {data.judgement.verdict.value}, seed {data.run.seed}"
    sections = [
        render_header(data),
        render_counterexamples(data.judgement),
        render_undecided(data.judgement),
        render_chart_section(data),
        render_service(data),
        render_recovery(data),
        render_guarantees(data.judgement),
        render_errors(data),
        render_repeat_command(data.run),
    ]
    head = tag(
        "head",
        '<meta charset="utf-8">',
        '<meta name="viewport" content="width=device-width,initial-scale=1">',
        tag("title", escaped(title)),
        f"<style>{_STYLE_FILE.read_text(encoding='utf-8')}</style>",
    )
    body = tag("body", tag("main", *sections, _footer(data.run)))
    return f"<!DOCTYPE html>\n{tag('html', head, body, lang='en')}\n"


def _footer(run: RunInfo) -> str:
    text = (
        f"Written by kvstore {run.version} from history.jsonl, events.jsonl and run.json beside"
        " this page; run kvstore verify on their directory to check them again."
    )
    return tag("footer", escaped(truncate(text)))
