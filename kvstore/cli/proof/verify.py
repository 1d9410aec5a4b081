"""`kvstore verify`: checks a recorded history, and prints the verdict."""

from __future__ import annotations

import json
import signal
import sys
import time
from argparse import Namespace
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from kvstore.cli.exits import ExitCode
from kvstore.cli.options import Options, Output
from kvstore.cli.parser import Parser, duration, integer
from kvstore.cli.progress import ProgressCallback, progress
from kvstore.console.printing import print_message, write_json, write_line, write_table
from kvstore.errors import ConfigurationError

if TYPE_CHECKING:
    from kvstore.datatools.files.input_file import InputFile
    from kvstore.proof.judge.finding import Finding
    from kvstore.proof.judge.history import History
    from kvstore.proof.judge.judgement import Judgement
    from kvstore.proof.judge.registers.decide import SearchLimits
    from kvstore.proof.report.figures import ReportData

JUDGE_S_MAX: Final = 600.0
_SHOWN_MAX: Final = 5
"""The most findings, and the most undecided keys, that are printed."""
_OPERATIONS_SHOWN: Final = 40
_OPENINGS: Final = {"fine": "passed:", "violation": "FAILED:", "undecided": "undecided: whether"}
_COLUMNS: Final = ("promise", "verdict", "objects", "operations", "violations", "undecided")


def add_verify(parser: Parser) -> None:
    """Check a recorded history of requests and responses, of any store.

    The command checks that registers are linearizable, that each increment counts once, that no
    element of a list or set is lost, that the accounts of a bank add up, that scans are complete,
    and that no session goes back in time. If a promise is broken, it prints the few operations that
    show it. For a chaos run it also rewrites the report. The format is in
    docs/reference/format-history.md.

    exit codes:
      0  fine                       2  HISTORY cannot be read or judged
      1  a promise is broken        7  undecided: no time left, a search too large,
      3  the run ended in trouble      no successful call, or a run without its final reads

    examples:
      kvstore verify history.jsonl
      kvstore verify history.jsonl --svg counterexample.svg --timeout 1m
      kvstore verify chaos-run/
      kvstore verify history.jsonl.gz --output json | jq .verdict

    The command needs no cluster. It holds the whole history in memory, and refuses a line of over
    64 MiB. A register whose search exceeds 500,000 positions is undecided. After Ctrl-C, an
    undecided check exits with code 130.

    The output shows the first violations, with times in milliseconds. For a file, the verdict
    covers only the recorded responses, and the output says how many acknowledged writes no read
    followed.

    what each check finds:
      registers     results of get, put, delete and cas that are not linearizable
      counters      a read that lacks an increment that was acknowledged or read before, or
                    that has more than all started increments
      lists         a lost, duplicated or misplaced append; two reads that contradict
      sets          a lost, duplicated, invented or resurrected element
      banks         accounts with a wrong sum, or balances that no transfers explain
      scans         a key that appears twice or does not belong; each key also counts as a get
      sessions      a read that is older than what its client had seen in that partition; a
                    value that does not match the revision in its receipt
      transactions  results that fit no serial order, or none that respects real time
      streams       a change that is missed, repeated, out of order or invented; progress
                    ahead of its partition; a snapshot that does not fit what follows
      mixed         a result that the change stream does not explain
      progress      a call that did not succeed in time on a healthy cluster

    The checks of registers and lists are exact. Those of sets, counters and banks report no false
    violation, but accept some histories that are not linearizable:

    still accepted:
      sets      a read that mixes several moments, because each element is checked alone;
                rarely, an element that changes more often than overlapping writes allow
      counters  a value within the bounds that no choice of increments adds up to, unless the
                read overlaps no acknowledged increment and at most six of unknown outcome
      banks     a balance within the bounds that no choice of transfers adds up to; a transfer
                that is read, then missing, and then acknowledged

    The tests compare the checks of sets and counters with a search through all orders, on random
    histories of up to eight operations. Without overlapping operations, both checks find every
    violation. With overlap, they find 99% for one element of a set or for increments by 1, and
    about 70% for increments of different sizes.

    JSON: {"verdict", "operations", "violations", "undecided_objects", "promises", "findings",
    "undecided", "notes"}, as in the file verdict.json (docs/reference/format-chaos-run.md).
    """
    parser.add_argument(
        "history",
        metavar="HISTORY",
        type=Path,
        help="A file of JSON lines, optionally compressed with gzip, xz or zstd; - for standard"
        " input; or the folder of a chaos run.",
    )
    text = "How long to judge; what is left then is undecided."
    parser.option("--timeout TIME", text, duration(7 * 86400.0), default=JUDGE_S_MAX)
    text = "The sum of a bank's accounts. [default: what most reads of the bank say]"
    parser.option("--bank-total N", text, integer(None))
    parser.option("--svg FILE", "Draw the operations that break a promise as a timeline.", Path)
    parser.set_defaults(run=_verify)


def _verify(options: Options, args: Namespace) -> int:
    from kvstore.proof.report.run import EVENTS_NAME, HISTORY_NAME, RUN_NAME  # noqa: PLC0415 - not for --help

    path: Path = args.history
    beside = (path.with_name(name) for name in (RUN_NAME, EVENTS_NAME))
    if path.name == HISTORY_NAME and all(map(Path.exists, beside)):
        path = path.parent  # the history alone does not show that a chaos run has failed
    if str(path) != "-" and path.is_dir():
        report, was_interrupted = judge_run(path, args.timeout, args.bank_total)
        judgement, durability = report.judgement, report.durability
    else:
        history = _read_history(path)
        judgement, was_interrupted = _judge(history, args.timeout, args.bank_total)
        durability = "" if judgement.violations else _describe_unread_writes(history)
    if options.output is Output.JSON:
        from kvstore.proof.judge.judgement import judgement_record  # noqa: PLC0415 - not for --help

        write_json(judgement_record(judgement))
    else:
        write_line(f"{judgement.verdict.value}: {judgement.operations} operations")
        print_checks(judgement, durability, options.output)
    _draw_counterexample(judgement, args.svg)
    code = exit_code_of_verdict(judgement)
    return ExitCode.INTERRUPTED if was_interrupted and code is ExitCode.UNDECIDED else code


def exit_code_of_verdict(judgement: Judgement) -> ExitCode:
    """Returns the exit code of `kvstore verify` and `kvstore chaos` for a verdict."""
    codes = {
        "fine": ExitCode.DONE,
        "violation": ExitCode.NO,
        "trouble": ExitCode.UNAVAILABLE,
        "undecided": ExitCode.UNDECIDED,
    }
    return codes[judgement.verdict.value]


# --- reading and judging


def _read_history(path: Path) -> History:
    from kvstore.datatools.files.input_file import DECOMPRESSION_ERRORS, InputFile  # noqa: PLC0415 - not for --help
    from kvstore.proof.judge.history import History  # noqa: PLC0415

    with closing(InputFile(path)) as file, progress(file.size_bytes, label="reading") as advance:
        try:
            return History.parse(_lines_with_progress(file, advance), file.name, may_be_torn=True)
        except UnicodeDecodeError as problem:
            what = f"not {problem.encoding.upper()}; save the file as UTF-8"
            raise ConfigurationError(f"{file.name}: {what}") from problem
        except DECOMPRESSION_ERRORS as problem:
            raise ConfigurationError(
                f"{file.name}: its compressed data is damaged: {problem}"
            ) from problem


def _lines_with_progress(file: InputFile, advance: ProgressCallback) -> Iterator[str | bytes]:
    from kvstore.proof.judge.fields import bounded_lines  # noqa: PLC0415 - not for --help

    encoding = json.detect_encoding(file.contents.peek(4)[:4])
    # Programs on Windows write UTF-16.
    is_utf8 = encoding.startswith("utf-8")
    contents: Any = file.contents if is_utf8 else file.text(encoding)
    for count, line in enumerate(bounded_lines(contents, file.name)):
        advance(file.position_bytes, count)
        yield line


def _judge(history: History, timeout_s: float, bank_total: int | None) -> tuple[Judgement, bool]:
    from kvstore.proof.judge.judge import judge  # noqa: PLC0415 - not for --help

    total = len(history.operations)
    with (
        _interruptible_limits(timeout_s) as (limits, interrupts),
        progress(total, label="judging") as advance,
    ):
        judgement = judge(history, limits, bank_total=bank_total, progress=advance)
    if total and not any(each.is_ok for each in history.operations):
        judgement = _without_evidence(judgement)
    return judgement, bool(interrupts)


def _without_evidence(judgement: Judgement) -> Judgement:
    """Returns the judgement of a history without a successful call, which can break no promise."""
    from kvstore.proof.judge.judgement import Undecided  # noqa: PLC0415 - not for --help

    return replace(
        judgement,
        guarantees=tuple(replace(each, undecided=each.objects) for each in judgement.guarantees),
        undecided=(Undecided(None, "no call has succeeded"), *judgement.undecided),
        undecided_objects=judgement.undecided_objects + 1,
    )


def judge_run(directory: Path, timeout_s: float, bank_total: int | None) -> tuple[ReportData, bool]:
    """Checks the history of the chaos run in `directory`, and writes its report.

    Returns the report, and whether Ctrl-C cut it short. Raises ConfigurationError or OSError.
    """
    from kvstore.proof.report.report import REPORT_NAME, write_report  # noqa: PLC0415

    with (
        _interruptible_limits(timeout_s) as (limits, interrupts),
        progress(None, label="judging") as advance,
    ):
        report = write_report(directory, limits, bank_total=bank_total, progress=advance)
    print_message(f"the report is in {directory / REPORT_NAME}")
    return report, bool(interrupts)


@contextmanager
def _interruptible_limits(timeout_s: float) -> Iterator[tuple[SearchLimits, list[int]]]:
    """Yields limits that end the check on timeout or Ctrl-C, and a list that records the signal.

    The first Ctrl-C keeps the findings so far; the second aborts.
    """
    from kvstore.proof.judge.registers.decide import SearchLimits  # noqa: PLC0415 - not for --help

    until_s = time.monotonic() + timeout_s
    interrupts: list[int] = []

    def interrupt(signal_number: int, _frame: object) -> None:
        if interrupts:
            raise KeyboardInterrupt
        interrupts.append(signal_number)

    before = signal.signal(signal.SIGINT, interrupt)
    try:
        yield (
            SearchLimits(should_stop=lambda: bool(interrupts) or time.monotonic() > until_s),
            interrupts,
        )
    finally:
        signal.signal(signal.SIGINT, before)


# --- the verdict


def _describe_unread_writes(history: History) -> str:
    """Says how many writes could have been lost unnoticed; returns "" if none could."""
    from kvstore.proof.judge.durability import count_writes  # noqa: PLC0415 - not for --help

    writes = count_writes(history.operations)
    share = f"{writes.unread} of {writes.acknowledged.total()} acknowledged writes"
    return f"not checked for {share}, which no read followed" if writes.unread else ""


def print_checks(
    judgement: Judgement, durability: str, output: Output | None, indent: str = ""
) -> None:
    """Prints the result for each guarantee and for `durability`, and why any did not pass."""
    results = judgement.guarantees
    if output is Output.TABLE:
        rows = [
            (p.guarantee.value, p.verdict.value, p.objects, p.operations, p.violations, p.undecided)
            for p in results
        ]
        write_table(_COLUMNS, rows)
    else:
        for each in results:
            opening = indent + _OPENINGS[each.verdict.value]
            write_line(f"{opening} {each.guarantee.sentence} ({each.operations} operations)")
    if others := judgement.violations - sum(each.violations for each in results):
        write_line(f"{indent}FAILED: {others} of the checks during the run")
    if durability:
        write_line(f"{indent}durability: {durability}")
    _print_evidence(judgement, output)
    if judgement.trouble is not None:
        write_line(f"trouble: {judgement.trouble}")


def _print_evidence(judgement: Judgement, output: Output | None) -> None:
    """Prints the judge's assumptions, the first violations, and what is undecided."""
    draws_tables = output is Output.TABLE or sys.stdout.isatty()
    for note in judgement.notes:
        write_line(f"note: {note}")
    for finding in judgement.findings[:_SHOWN_MAX]:
        _print_finding(finding, draws_tables)
    if judgement.violations > _SHOWN_MAX:
        write_line(f"{judgement.violations - _SHOWN_MAX} more violations are not shown")
    for each in judgement.undecided[:_SHOWN_MAX]:
        write_line(f"undecided: {each.text()}")
    if judgement.undecided_objects > _SHOWN_MAX:
        write_line(f"{judgement.undecided_objects - _SHOWN_MAX} more are undecided")


def _print_finding(finding: Finding, draws_tables: bool) -> None:
    from kvstore.proof.judge.finding import TABLE_HEADER, operation_rows, operations_table  # noqa: PLC0415

    write_line(f"\n{finding.headline()}")
    shown = finding.operations[:_OPERATIONS_SHOWN]
    if shown and draws_tables:
        write_table(TABLE_HEADER, operation_rows(shown))
    elif shown:
        write_line(operations_table(shown))
    if len(finding.operations) > len(shown):
        write_line(f"and {len(finding.operations) - len(shown)} more operations")
    for reason in finding.reasons:
        write_line(reason)


def _draw_counterexample(judgement: Judgement, svg: Path | None) -> None:
    """Writes a timeline of the counterexample to `svg`, or says how to get one."""
    counterexample = judgement.counterexample
    if counterexample is None:
        if svg is not None:
            print_message(f"nothing to draw: {svg} is not written")
        return
    if svg is None:
        print_message("--svg FILE draws these operations as a timeline")
        return
    from kvstore.proof.report.timeline import timeline_svg  # noqa: PLC0415 - not for --help

    drawing = timeline_svg(
        counterexample.operations, counterexample.headline(), until_ns=counterexample.until_ns
    )
    try:
        svg.write_text(drawing + "\n", encoding="utf-8")
    except OSError as problem:
        raise ConfigurationError(
            f"{svg} cannot be written: {problem.strerror}; the verdict is {judgement.verdict.value}"
        ) from problem
    print_message(f"a timeline is in {svg}")
