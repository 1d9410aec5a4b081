"""A chaos run has one verdict in all outputs, and passes only with evidence."""

import json
from pathlib import Path

import pytest

from kvstore.proof.judge.history import History
from kvstore.proof.judge.operation import Operation, OpKind, OpOutcome
from kvstore.proof.report.report import write_report
from tests.conftest import Command
from tests.proof.report.pages import read_page
from tests.proof.report.runs import NODES, SyntheticRun, at

INCREMENTS = [
    Operation(1, OpKind.INCREMENT, b"c", at(second), OpOutcome.OK, at(second + 0.5), input=b"1")
    for second in (1, 2, 3)
]
GOOD_READ = Operation(9, OpKind.GET, b"c", at(58), OpOutcome.OK, at(59), output=b"3")
SHORT_READ = Operation(9, OpKind.GET, b"c", at(58), OpOutcome.OK, at(59), output=b"2")
FAILED_READ = Operation(9, OpKind.GET, b"c", at(58), OpOutcome.FAIL, at(59))
EARLY_READ = Operation(2, OpKind.GET, b"c", at(1.6), OpOutcome.OK, at(1.7), output=b"1")
EXIT_CODES = {"fine": 0, "violation": 1, "trouble": 3, "undecided": 7}
NONE_LOST = "3 acknowledged writes checked for loss, none lost"


@pytest.mark.parametrize(
    ("read", "info", "verdict", "durability"),
    [
        (GOOD_READ, {"read_back": True}, "fine", NONE_LOST),
        (GOOD_READ, {"read_back": True, "interrupted": True}, "fine", NONE_LOST),
        (GOOD_READ, {"read_back": True, "trouble": "n2 exited"}, "trouble", "not confirmed"),
        (SHORT_READ, {"read_back": True, "trouble": "n2 exited"}, "violation", "not confirmed"),
        (FAILED_READ, {"read_back": False, "trouble": "n2 exited"}, "trouble", "not checked"),
        (EARLY_READ, {"read_back": False, "interrupted": True}, "undecided", "not checked"),
        # Earlier releases did not record `read_back`.
        (GOOD_READ, {}, "fine", NONE_LOST),
        (GOOD_READ, {"interrupted": True}, "fine", NONE_LOST),
        (EARLY_READ, {"interrupted": True}, "undecided", "not checked"),
        (FAILED_READ, {"trouble": "n2 exited"}, "trouble", "not checked"),
        (FAILED_READ, {}, "undecided", "not checked"),
    ],
)
def test_all_outputs_agree(
    command: Command,
    tmp_path: Path,
    read: Operation,
    info: dict[str, object],
    verdict: str,
    durability: str,
) -> None:
    SyntheticRun(history=History([*INCREMENTS, read]), info=info).write(tmp_path)
    done = command("verify", str(tmp_path))
    terminal, page = done.out.decode(), read_page(tmp_path)
    record = json.loads((tmp_path / "verdict.json").read_text())
    assert done.code == EXIT_CODES[verdict]
    assert command("verify", str(tmp_path / "history.jsonl")).code == done.code
    assert terminal.partition(":")[0] == record["verdict"] == verdict
    assert ("header", "class", verdict) in page.attributes
    assert f"durability: {durability}" in terminal
    assert durability in page.text_of["durability"]
    assert record["writes_checked"] == (None if durability == "not checked" else 3)
    passes = {"passed" in terminal, 'class="fine"' in page.source, '"fine"' in json.dumps(record)}
    assert passes == {verdict == "fine"}


def test_a_guarantee_without_an_acknowledged_write_does_not_pass(tmp_path: Path) -> None:
    refused = Operation(1, OpKind.APPEND, b"list", at(4), OpOutcome.FAIL, at(5), input=b"x")
    run = SyntheticRun(history=History([*INCREMENTS, refused, GOOD_READ]))
    judgement = write_report(run.write(tmp_path)).judgement
    assert judgement.verdict.value == "fine"
    assert [each.guarantee.value for each in judgement.guarantees] == ["counters"]
    assert judgement.notes == ("lists: not checked, because no write was acknowledged",)


def test_a_bare_history_says_how_many_writes_were_never_read(
    command: Command, tmp_path: Path
) -> None:
    History([*INCREMENTS, EARLY_READ]).write(tmp_path / "history.jsonl")
    done = command("verify", str(tmp_path / "history.jsonl"))
    assert b"durability: not checked for 2 of 3 acknowledged writes" in done.out


@pytest.mark.parametrize("has_events", [True, False])
def test_the_page_shows_a_dead_cluster_as_unknown(tmp_path: Path, has_events: bool) -> None:
    run = SyntheticRun(history=History([*INCREMENTS, FAILED_READ]), info={"trouble": "dead"})
    run.add_event("leaders", 0, leaders=dict.fromkeys(NODES, 1))
    run.fault("kill", 1, 2, after_begin_ms=500, after_end_ms=50)
    run.fault("power-cut-all", 4, 5)
    run.add_event("node", 5, node="n1", state="running")
    if has_events:
        run.add_event("unreachable", 4, nodes=NODES)
    write_report(run.write(tmp_path))
    page = read_page(tmp_path)
    covered = [each.findtext("title") for each in page.chart if each.get("class") == "unknown"]
    assert covered == [f"{name} unknown, 4.0 s to 60.0 s" for name in ("leaders", *NODES)]
    assert "longest write outage</dt><dd>unknown" in page.source


ELECTION = {"event": "checked", "promise": "coordination recovers", "objects": 1, "operations": 60}
MISSED = {"event": "unchecked", "promise": "coordination recovers", "began_ns": at(5)}
FAULT = {"event": "fault-begins", "id": 1, "fault": "delay", "targets": ["n1"]}
LEADERS = "leaders and registrations were back within two TTLs"
TOO_SLOW = "coordination recovers: the cluster responded too slowly for 1 of the checks"


@pytest.mark.parametrize(
    ("events", "target", "code", "lines"),
    [
        ([ELECTION, ELECTION], "local", 0, [f"passed: {LEADERS} (120 operations)"]),
        ([ELECTION, MISSED], "local", 7, [f"undecided: whether {LEADERS}", TOO_SLOW]),
        ([ELECTION, MISSED, FAULT], "local", 0, [f"passed: {LEADERS}", f"note: {TOO_SLOW}"]),
        ([MISSED], "running", 0, [f"note: {TOO_SLOW}", "the run recorded no check of this"]),
        ([], "local", 0, ["note: coordination recovers: the run recorded no check of this"]),
    ],
)
def test_a_check_that_was_too_slow_does_not_pass_in_silence(
    command, tmp_path, events, target, code, lines
):
    info = {"read_back": True, "target": target, "workloads": ["counter", "coordination"]}
    SyntheticRun(history=History([*INCREMENTS, GOOD_READ]), info=info).write(tmp_path)
    records = [json.dumps({"at_ns": at(35), **each}) + "\n" for each in events]
    (tmp_path / "events.jsonl").write_text("".join(records))
    done = command("verify", str(tmp_path))
    assert done.code == code
    assert [line for line in lines if line not in done.out.decode()] == []
