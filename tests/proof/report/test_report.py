"""The report of a chaos run: its contents, and that it is self-contained, safe and bounded."""

import json
import re
from pathlib import Path
from random import Random
from typing import Any

import pytest

from kvstore.errors import ConfigurationError
from kvstore.proof.judge.history import History
from kvstore.proof.judge.judge import SearchLimits
from kvstore.proof.judge.judgement import Verdict
from kvstore.proof.judge.operation import Operation, OpKind, OpOutcome
from kvstore.proof.report.charts import FAULTS_DRAWN_MAX
from kvstore.proof.report.report import write_report
from tests.proof.report.pages import Page, read_page
from tests.proof.report.runs import BEGIN, SyntheticRun, at, lose_a_write, run_with_faults


@pytest.fixture(scope="module")
def good(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = run_with_faults(seconds=40, clients=4).write(tmp_path_factory.mktemp("good"))
    assert write_report(directory).judgement.verdict is Verdict.FINE
    return directory


@pytest.fixture(scope="module")
def bad(tmp_path_factory: pytest.TempPathFactory) -> Path:
    run = run_with_faults(2, seconds=20, clients=4)
    lose_a_write(run)
    directory = run.write(tmp_path_factory.mktemp("bad"))
    assert write_report(directory).judgement.verdict is Verdict.VIOLATION
    return directory


def verdict(directory: Path) -> dict[str, Any]:
    record: dict[str, Any] = json.loads((directory / "verdict.json").read_text())
    return record


def titles(page: Page, class_: str) -> list[str]:
    """Returns the tooltips of the chart's elements of a class."""
    found = [each for each in page.chart.iter() if each.get("class") == class_]
    return [each.findtext("title") or "" for each in found]


def test_the_verdict_is_the_first_heading(good: Path, bad: Path) -> None:
    assert read_page(good).headings[0] == "Every checked promise was kept"
    assert ("h1", "data-verdict", "fine") in read_page(good).attributes
    assert read_page(bad).headings[0] == "A promise was broken"
    assert ("header", "class", "violation") in read_page(bad).attributes


def test_a_page_is_self_contained(good: Path, bad: Path) -> None:
    for directory in (good, bad):
        page = read_page(directory)
        names = {name for _tag, name, _value in page.attributes}
        assert not names & {"src", "href", "onload", "onclick"}
        assert "<script" not in page.source
        assert "url(" not in page.source.replace("url(#", "")
        assert "@import" not in page.source
        assert len(page.source) < 300_000


def test_each_fault_is_drawn_with_its_start_time(bad: Path) -> None:
    page = read_page(bad)
    begins = [
        event
        for line in (bad / "events.jsonl").read_text().splitlines()
        if (event := json.loads(line))["event"] == "fault-begins"
    ]
    reported = titles(page, "fault")
    assert len(reported) == len(begins) > 1
    for event in begins:
        second = (event["at_ns"] - BEGIN) / 1e9
        words = f"{event['fault']} of {event['targets'][0]}, {second:.1f} s to "
        assert any(title.startswith(words) for title in reported)


def test_fault_bars_are_positioned_by_time(tmp_path: Path) -> None:
    run = SyntheticRun(seconds=100)
    run.fault("kill", 25, 50)
    run.fault("kill", 75, None)
    write_report(run.write(tmp_path))
    chart = read_page(tmp_path).chart
    bars = [each for each in chart.iter("rect") if each.get("class") == "fault"]
    first, second = [(float(e.get("x", "")), float(e.get("width", ""))) for e in bars]
    assert first[1] == pytest.approx(second[1], abs=0.2)
    assert first[0] + 2 * first[1] == pytest.approx(second[0], abs=0.5)
    assert second[0] + second[1] == pytest.approx(1080 - 14, abs=0.2)


def test_throughput_latency_leaders_and_nodes_are_drawn(good: Path) -> None:
    page = read_page(good)
    classes = {each.get("class") for each in page.chart.iter()}
    assert {"reads", "writes", "p50", "p99", "error", "layer c0", "change", "band"} <= classes
    assert {"down", "paused"} & classes
    labels = [each.text for each in page.chart.iter("text")]
    assert {"operations", "latency", "errors", "led by", "n1", "n2", "n3"} <= set(labels)
    moments = [each for each in page.chart.iter("g") if each.get("class") == "pointers"]
    assert len(moments[0]) == 40
    assert re.fullmatch(
        r"0 s to 1 s: \d+/s, p50 \S+ ms, p99 \S+ ms, \d+ failed, \d+ unknown",
        moments[0][0].findtext("title") or "",
    )


def test_the_counterexample_is_a_table_and_a_drawing(bad: Path) -> None:
    page = read_page(bad)
    rows = page.rows_of["counterexample"]
    assert rows[0] == ["client", "operation", "answer", "invoked", "returned"]
    assert len(rows) == 4
    assert rows[3][1] == 'get "register/3"'
    (drawing,) = page.timelines
    bars = [each for each in drawing.iter() if each.get("class") == "kv-operation"]
    assert len(bars) == 3
    assert 'register "register/3": no order explains' in page.text_of["counterexample"]


def test_a_good_run_has_no_counterexample(good: Path) -> None:
    page = read_page(good)
    assert "counterexample" not in page.text_of
    assert page.timelines == []


@pytest.mark.parametrize(
    ("outage", "share"), [((), "100.0%"), ((24, 25), "80.0%"), ((20, 28, 29, 30), "70.0%")]
)
def test_seconds_with_writes_count_outages_but_not_the_start_or_the_final_reads(
    tmp_path: Path, outage: tuple[int, ...], share: str
) -> None:
    run = SyntheticRun(seconds=60)
    for second in range(20, 31):
        outcome = OpOutcome.FAIL if second in outage else OpOutcome.OK
        put = Operation(0, OpKind.PUT, b"k", at(second), outcome, at(second + 0.1), input=b"v")
        run.history.add(put)
    run.history.add(Operation(0, OpKind.GET, b"k", at(50), OpOutcome.OK, at(51), output=b"v"))
    write_report(run.write(tmp_path))
    assert f"with writes</dt><dd>{share}<small>of 10 s" in (tmp_path / "report.html").read_text()


def test_recovery_time_is_reported_in_seconds(tmp_path: Path) -> None:
    run = SyntheticRun(seconds=60)
    run.fault("kill", 1, 5, after_begin_ms=750, after_end_ms=50)
    run.fault("kill", 10, 15, ["n1", "n2"], after_begin_ms=1500, detail="both")
    run.fault("pause", 20, None)
    write_report(run.write(tmp_path))
    rows = read_page(tmp_path).rows_of["recovery"]
    assert rows[1] == ["kill", "2", "1", "0.75 s", "1.50 s", "0.05 s", "unknown"]
    assert rows[2] == ["pause", "1", "0", *["unknown"] * 4]
    assert rows[3][:3] == ["all", "3", "1"]
    assert rows[5] == ["1.0 s", "kill", "n1", "4.0 s", "0.75 s", "0.05 s", ""]
    assert rows[6] == ["10.0 s", "kill", "n1, n2", "5.0 s", "1.50 s", "unknown", "both"]
    assert rows[7][3] == "to the end"
    (kill, _pause, every) = verdict(tmp_path)["recovery"]
    assert kill["after_begin_ms"] == {"p50": 750.0, "p99": 1500.0}
    assert (every["fault"], every["worst_ms"]) == ("all", 1500.0)


def test_errors_are_counted_by_kind(tmp_path: Path) -> None:
    run = SyntheticRun()
    run.add_event("error", 1, kind="Unavailable", count=3)
    run.add_event("error", 2, kind="Unavailable", count=4)
    run.add_event("error", 2, kind="OutcomeUnknown", count=1)
    write_report(run.write(tmp_path))
    rows = read_page(tmp_path).rows_of["errors"]
    assert [row[:2] for row in rows] == [["Unavailable", "7"], ["OutcomeUnknown", "1"]]
    assert verdict(tmp_path)["errors"] == {"Unavailable": 7, "OutcomeUnknown": 1}


def test_the_report_gives_the_seed_and_command_to_reproduce_the_run(tmp_path: Path) -> None:
    command = ["kvstore", "chaos", "--seed", "17", "--note", "it's <b>"]
    write_report(SyntheticRun(info={"command": command}).write(tmp_path))
    page = read_page(tmp_path)
    assert page.text_of["command"] == "kvstore chaos --seed 17 --note 'it'\"'\"'s <b>'"
    assert ["seed", "17"] in page.rows_of["repeat"]


def test_each_guarantee_is_listed_with_its_verdict(bad: Path) -> None:
    rows = read_page(bad).rows_of["promises"]
    reported = {row[0].split(":")[0]: row[1] for row in rows[1:]}
    assert reported == {"registers": "violation", "counters": "fine"}


def test_verdict_json_has_the_same_results_as_the_page(good: Path, bad: Path) -> None:
    record = verdict(good)
    assert (record["format"], record["verdict"], record["violations"]) == (1, "fine", 0)
    assert record["run"]["seed"] == 17
    assert record["operations"] == sum(record["outcomes"].values())
    assert record["reads"].keys() == {"linearizable"}
    assert 0 < record["latency_ms"]["p50"] < record["latency_ms"]["p99"]
    broken = verdict(bad)
    assert broken["verdict"] == "violation"
    assert broken["findings"][0]["key"] == "register/3"
    assert len(broken["findings"][0]["operations"]) == 3


def test_a_run_that_was_interrupted_says_so(tmp_path: Path, good: Path) -> None:
    write_report(SyntheticRun(info={"interrupted": True, "duration_s": 600.0}).write(tmp_path))
    assert "interrupted; 10 min were asked for" in read_page(tmp_path).source
    assert "interrupted;" not in read_page(good).source


def test_a_run_without_operations_is_undecided(tmp_path: Path) -> None:
    directory = SyntheticRun(seconds=0).write(tmp_path)
    (directory / "events.jsonl").unlink()
    assert write_report(directory).judgement.verdict is Verdict.UNDECIDED
    page = read_page(directory)
    assert page.headings[0] == "Undecided"
    assert "there is no operation in it" in page.text_of["open"]


def test_the_verdict_is_undecided_if_the_judge_runs_out_of_time(good: Path, tmp_path: Path) -> None:
    for name in ("run.json", "history.jsonl", "events.jsonl"):
        (tmp_path / name).write_bytes((good / name).read_bytes())
    judgement = write_report(tmp_path, SearchLimits(should_stop=lambda: True)).judgement
    assert judgement.verdict is Verdict.UNDECIDED
    assert "no time left" in read_page(tmp_path).text_of["open"]
    assert verdict(tmp_path)["verdict"] == "undecided"


def test_the_total_of_the_banks_comes_from_the_run(tmp_path: Path) -> None:
    read = Operation(
        1, OpKind.BALANCES, b"bank/0", at(1), OpOutcome.OK, at(2), outputs=(b"4", b"5")
    )
    run = SyntheticRun(history=History([read]), info={"bank_total": 10})
    assert write_report(run.write(tmp_path)).judgement.verdict is Verdict.VIOLATION
    assert "add up to 9, not to 10" in read_page(tmp_path).text_of["counterexample"]
    assert write_report(tmp_path, bank_total=9).judgement.violations == 0


def test_untrusted_text_is_escaped(tmp_path: Path) -> None:
    nasty = "<img src=x onerror=alert(1)>\"'&\x00\ud800"
    run = SyntheticRun(
        info={
            **{"command": [nasty], "version": nasty, "target": nasty, "workloads": [nasty]},
            **{"faults": [nasty], "nodes": [nasty]},
        }
    )
    run.fault(nasty, 1, 2, [nasty], after_begin_ms=1, detail=nasty)
    run.add_event("leaders", 1, leaders={nasty: 3})
    run.add_event("node", 1, node=nasty, state="down")
    run.add_event("error", 1, kind=nasty, count=1)
    key = nasty[:-1].encode()
    run.history.add(Operation(1, OpKind.PUT, key, at(1), OpOutcome.OK, at(2), input=key))
    run.history.add(Operation(2, OpKind.GET, key, at(3), OpOutcome.OK, at(4)))
    run.history.add(
        Operation(2, OpKind.INCREMENT, key + b"?", at(3), OpOutcome.OK, at(4), input=b"1")
    )
    run.history.add(Operation(2, OpKind.PUT, key + b"?", at(3), OpOutcome.OK, at(4), input=b"1"))
    assert write_report(run.write(tmp_path)).judgement.verdict is Verdict.VIOLATION
    page = read_page(tmp_path)
    assert not any(tag == "img" or name == "onerror" for tag, name, _value in page.attributes)
    assert "<img" not in page.source
    assert page.chart is not None
    assert len(page.timelines) == 1


def test_the_size_of_a_report_is_bounded_for_any_run(tmp_path: Path) -> None:
    random = Random(1)
    run = SyntheticRun(seconds=3 * 3600, info={"command": ["x" * 100_000]})
    nodes = [f"node-{number}-{'x' * 200}" for number in range(200)]
    for number in range(1500):
        second = 7.0 * number
        kind = f"{random.randrange(300)} {'y' * 500}"
        run.fault(kind, second, second + 1, nodes[:50], after_begin_ms=5, detail="z" * 5000)
        run.add_event("node", second, node=random.choice(nodes), state="down")
        run.add_event("leaders", second, leaders={node: random.randrange(9) for node in nodes[:20]})
        run.add_event("error", second, kind=f"{random.randrange(500)} {'e' * 500}", count=1)
    for number in range(3000):
        key = b"bank/%d" % (number % 1000) + b"k" * 1000
        outputs = (b"1" * 1000, b"%d" % number)
        times = (at(number), OpOutcome.OK, at(number) + 5)
        read = Operation(number, OpKind.BALANCES, key, *times, outputs=outputs)
        run.history.add(read)
        run.history.add(Operation(1, OpKind.ADD, key + b"s", *times, input=b"1"))
        run.history.add(Operation(1, OpKind.GET, key + b"s", *times))
    assert write_report(run.write(tmp_path), bank_total=0).judgement.violations == 3000
    page = read_page(tmp_path)
    assert len(page.source) < 2_000_000
    assert len(titles(page, "fault")) <= FAULTS_DRAWN_MAX
    assert (tmp_path / "verdict.json").stat().st_size < 2_000_000


def test_rewriting_a_report_gives_the_same_page_and_leaves_no_extra_files(good: Path) -> None:
    before = (good / "report.html").read_text()
    assert write_report(good).judgement.verdict is Verdict.FINE
    assert (good / "report.html").read_text() == before
    assert {path.name for path in good.iterdir()} == {
        *("run.json", "history.jsonl", "events.jsonl", "report.html", "verdict.json"),
    }


def test_a_history_that_cannot_be_read_leaves_the_old_report(bad: Path, tmp_path: Path) -> None:
    for path in bad.iterdir():
        (tmp_path / path.name).write_bytes(path.read_bytes())
    before = (tmp_path / "report.html").read_text()
    (tmp_path / "history.jsonl").write_text("{}\n")
    with pytest.raises(ConfigurationError, match=r"history\.jsonl, line 1"):
        write_report(tmp_path)
    assert (tmp_path / "report.html").read_text() == before


def killed(run: SyntheticRun, directory: Path, cut: int) -> Path:
    """Writes `run` as if it had been killed.

    run.json is the one from its start, and the other files lack their last `cut` bytes.
    """
    run.info |= {"ended_ns": BEGIN + 1, "interrupted": True}
    run.write(directory)
    for name in ("history.jsonl", "events.jsonl"):
        content = (directory / name).read_bytes()
        (directory / name).write_bytes(content[: len(content) - cut])
    return directory


def test_a_killed_run_is_judged_by_its_complete_lines_and_the_report_says_so(
    tmp_path: Path,
) -> None:
    run = run_with_faults(seconds=20, clients=4)
    judgement = write_report(killed(run, tmp_path, cut=12)).judgement
    assert [each.reason for each in judgement.undecided] == [
        "not all keys were read back at the end"
    ]
    assert judgement.verdict is Verdict.UNDECIDED
    assert judgement.operations == len(run.history.operations) - 1
    record = verdict(tmp_path)
    assert "is torn, and was left out" in record["notes"][0]
    assert record["run"]["length_s"] > 15
    assert "is torn, and was left out" in (tmp_path / "report.html").read_text()


def test_a_run_killed_between_two_lines_also_counts_as_truncated(
    tmp_path: Path,
) -> None:
    run = run_with_faults(seconds=20, clients=4)
    late = max(each.returned_ns or 0 for each in run.history.operations) + 1
    key = b"register/late"
    run.history.add(
        Operation(1, OpKind.GET, key, late, OpOutcome.OK, late + 1, output=b"unheard of")
    )
    judgement = write_report(killed(run, tmp_path, cut=0)).judgement
    assert judgement.verdict is Verdict.UNDECIDED
    assert "killed before it finished" in judgement.notes[0]


def test_a_torn_event_line_before_the_last_is_an_error(tmp_path: Path) -> None:
    killed(run_with_faults(seconds=20, clients=4), tmp_path, cut=0)
    events = tmp_path / "events.jsonl"
    events.write_text('{"at_ns":\n' + events.read_text())
    with pytest.raises(ConfigurationError, match=r"events\.jsonl, line 1"):
        write_report(tmp_path)
