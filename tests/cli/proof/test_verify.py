"""verify: exit codes, output, and where histories come from."""

import gzip
import json
import lzma
import signal
import xml.etree.ElementTree as ET
from collections.abc import Callable, Sequence
from compression import zstd
from pathlib import Path

import pytest

from kvstore.cli.exits import ExitCode
from kvstore.proof.judge.history import History
from kvstore.proof.judge.operation import Operation, OpKind, OpOutcome
from kvstore.proof.judge.registers.decide import SearchLimits, check_linearizable
from kvstore.proof.judge.registers.search import SearchResult
from tests.conftest import Command, error_line
from tests.proof.judge.test_linearizability import BAD, GOOD, operations
from tests.proof.report.runs import lose_a_write, run_with_faults


def file_of(tmp_path: Path, history: History) -> str:
    path = tmp_path / "history.jsonl"
    history.write(path)
    return str(path)


@pytest.fixture
def good(tmp_path: Path) -> str:
    return file_of(tmp_path, History(operations(*GOOD["a cas"])))


@pytest.fixture
def bad(tmp_path: Path) -> str:
    return file_of(tmp_path, History(operations(*BAD["a stale read"], "9-10 put <z>")))


def hard_history() -> History:
    """Returns a history with a long search: cycles of compare-and-set, with one too many."""
    rows = ["0-1 put a", *["0-99 cas a b", "0-99 cas b c", "0-99 cas c a"] * 40]
    return History(operations(*rows, *["0-99 cas a c"] * 20, *["0-99 cas c b"] * 20))


def test_a_linearizable_history_passes(command: Command, good: str) -> None:
    finished = command("verify", good)
    assert finished.code == ExitCode.DONE
    assert finished.out.decode().splitlines() == [
        "fine: 4 operations",
        "passed: reads and writes of single keys were linearizable (4 operations)",
    ]
    assert finished.err == ""


def test_a_history_without_a_successful_call_is_undecided(command: Command, tmp_path: Path) -> None:
    finished = command("verify", file_of(tmp_path, History(operations("0-? put a", "1-? put b"))))
    assert finished.code == ExitCode.UNDECIDED
    assert finished.out.startswith(b"undecided: 2 operations")
    assert b"no call has succeeded" in finished.out
    assert b"passed" not in finished.out


def test_a_torn_last_line_is_skipped_and_reported(command: Command, good: str) -> None:
    content = Path(good).read_bytes()
    Path(good).write_bytes(content[:-20])
    finished = command("verify", good)
    assert finished.code == ExitCode.DONE
    assert finished.out.decode().splitlines() == [
        "fine: 3 operations",
        "passed: reads and writes of single keys were linearizable (3 operations)",
        "note: the end of the history is missing: its last line, 4, is torn, and was left out",
    ]


def test_a_torn_line_before_the_last_is_refused_by_its_number(command: Command, good: str) -> None:
    lines = Path(good).read_text().splitlines(keepends=True)
    Path(good).write_text("".join([lines[0], lines[1][:30] + "\n", *lines[2:]]))
    finished = command("verify", good)
    assert finished.code == ExitCode.USAGE
    assert "line 2: not JSON" in error_line(finished)


def test_a_violation_shows_the_operations_that_cannot_be_ordered(
    command: Command, bad: str
) -> None:
    finished = command("verify", bad)
    assert finished.code == ExitCode.NO
    assert finished.out.decode().splitlines() == [
        "violation: 4 operations",
        "FAILED: reads and writes of single keys were linearizable (4 operations)",
        "",
        'register "k": no order explains the answers to these of 4 operations',
        "client  operation     answer  invoked   returned",
        '0       put "k": "a"  ok      0.000 ms  0.000 ms',
        '1       put "k": "b"  ok      0.000 ms  0.000 ms',
        '2       get "k"       "a"     0.000 ms  0.000 ms',
    ]
    assert "--svg FILE draws" in finished.err


def test_a_violation_can_be_printed_as_a_table(command: Command, bad: str) -> None:
    finished = command("verify", bad, "--output", "table")
    assert finished.code == ExitCode.NO
    assert "───" in finished.out.decode()
    assert 'put "k": "b"' in finished.out.decode()


def test_json_output_has_the_verdict_and_all_findings(command: Command, bad: str) -> None:
    finished = command("verify", bad, "--output", "json")
    result = json.loads(finished.out)
    assert finished.code == ExitCode.NO
    assert result["verdict"] == "violation"
    assert result["promises"] == [
        {
            **{"promise": "registers", "verdict": "violation", "objects": 1, "operations": 4},
            **{"violations": 1, "undecided": 0},
        }
    ]
    (finding,) = result["findings"]
    assert (finding["promise"], finding["key"], finding["until_ns"]) == ("register", "k", 5)
    lines = [json.dumps(operation) for operation in finding["operations"]]
    assert [each.client for each in History.parse(lines, "h").operations] == [0, 1, 2]


def test_a_counterexample_is_drawn_to_an_svg_file(
    command: Command, bad: str, tmp_path: Path
) -> None:
    svg = tmp_path / "bad.svg"
    finished = command("verify", bad, "--svg", str(svg))
    assert finished.code == ExitCode.NO
    assert str(svg) in finished.err
    root = ET.parse(svg).getroot()
    bars = [each for each in root.iter() if each.get("class") == "kv-operation"]
    assert len(bars) == 3


def test_a_drawing_that_cannot_be_written_does_not_hide_the_verdict(
    command: Command, bad: str, tmp_path: Path
) -> None:
    finished = command("verify", bad, "--svg", str(tmp_path / "no" / "bad.svg"))
    assert finished.code == ExitCode.USAGE
    assert finished.out.startswith(b"violation")
    assert "the verdict is violation" in finished.err


def test_without_a_counterexample_there_is_nothing_to_draw(
    command: Command, good: str, tmp_path: Path
) -> None:
    svg = tmp_path / "good.svg"
    finished = command("verify", good, "--svg", str(svg))
    assert (finished.code, svg.exists()) == (ExitCode.DONE, False)
    assert "nothing to draw" in finished.err


def test_a_history_is_read_from_standard_input(
    command: Command, bad: str, standard_input: Callable[[bytes], None]
) -> None:
    standard_input(Path(bad).read_bytes())
    assert command("verify", "-").code == ExitCode.NO


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-le", "utf-32"])
def test_a_history_may_be_in_any_unicode_encoding(
    command: Command, good: str, tmp_path: Path, encoding: str
) -> None:
    saved = tmp_path / "history"
    saved.write_text(Path(good).read_text(encoding="utf-8"), encoding=encoding)
    assert command("verify", str(saved)).out == command("verify", good).out


def test_a_binary_history_is_refused_with_advice(command: Command, tmp_path: Path) -> None:
    (tmp_path / "history").write_bytes(b"\x82\x83\x84\x85\n")
    message = error_line(command("verify", str(tmp_path / "history")))
    assert message.endswith("line 1: not UTF-8; save the file as UTF-8")


@pytest.mark.parametrize("pack", [gzip.compress, lzma.compress, zstd.compress])
def test_a_history_may_be_compressed(
    command: Command, good: str, tmp_path: Path, pack: Callable[[bytes], bytes]
) -> None:
    packed = tmp_path / "history"
    packed.write_bytes(pack(Path(good).read_bytes()))
    assert command("verify", str(packed)).out == command("verify", good).out
    packed.write_bytes(packed.read_bytes()[:-20])
    assert "its compressed data is damaged" in error_line(command("verify", str(packed)))


def test_an_unreadable_history_is_a_one_line_error(
    command: Command, good: str, tmp_path: Path
) -> None:
    missing = command("verify", str(tmp_path / "none"))
    assert (missing.code, "No such file" in error_line(missing)) == (ExitCode.USAGE, True)
    path = Path(good)
    path.write_bytes(path.read_bytes() + b"{]\n")
    broken = command("verify", good)
    assert broken.code == ExitCode.USAGE
    assert "history.jsonl, line 5: not JSON" in error_line(broken)
    folder = command("verify", str(tmp_path))
    assert folder.code == ExitCode.USAGE
    assert "holds no run.json" in error_line(folder)


@pytest.mark.parametrize("seconds", ["0", "-1", "nan", "1e9"])
def test_an_invalid_timeout_is_refused(command: Command, good: str, seconds: str) -> None:
    finished = command("verify", good, "--timeout", seconds)
    assert finished.code == ExitCode.USAGE
    assert "timeout is" in error_line(finished)


def test_a_search_that_times_out_is_undecided(command: Command, tmp_path: Path) -> None:
    finished = command("verify", file_of(tmp_path, hard_history()), "--timeout", "0.001")
    assert finished.code == ExitCode.UNDECIDED
    assert finished.out.startswith(b"undecided")
    assert b"fine" not in finished.out


def test_verify_ignores_the_timeout_variable_but_honors_the_output_variable(
    command: Command, good: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KVSTORE_TIMEOUT", "0.000000001")
    assert command("verify", good).code == ExitCode.DONE
    monkeypatch.setenv("KVSTORE_OUTPUT", "json")
    assert json.loads(command("verify", good).out)["verdict"] == "fine"


def test_an_empty_history_is_undecided(command: Command, tmp_path: Path) -> None:
    assert command("verify", file_of(tmp_path, History())).code == ExitCode.UNDECIDED


def test_the_bank_total_is_derived_or_can_be_given(command: Command, tmp_path: Path) -> None:
    read = Operation(1, OpKind.BALANCES, b"b", 0, OpOutcome.OK, 1, outputs=(b"4", b"5"))
    path = file_of(tmp_path, History([read]))
    derived = command("verify", path)
    assert (derived.code, b"taken to be 9, as 1 of 1" in derived.out) == (ExitCode.DONE, True)
    assert command("verify", path, "--bank-total", "9").code == ExitCode.DONE
    assert command("verify", path, "--bank-total", "10").code == ExitCode.NO


def test_many_findings_are_counted_and_some_are_shown(command: Command, tmp_path: Path) -> None:
    reads = [
        Operation(1, OpKind.BALANCES, b"b", at, OpOutcome.OK, at + 1, outputs=(b"%d" % at,))
        for at in range(30)
    ]
    finished = command("verify", file_of(tmp_path, History(reads)), "--bank-total", "0")
    assert finished.out.count(b"the accounts add up") == 5
    assert b"24 more violations are not shown" in finished.out


def test_the_directory_of_a_chaos_run_gets_its_report(command: Command, tmp_path: Path) -> None:
    run = run_with_faults(seconds=12, clients=3)
    good = run.write(tmp_path / "good")
    finished = command("verify", str(good))
    assert (finished.code, finished.out.startswith(b"fine")) == (ExitCode.DONE, True)
    assert str(good / "report.html") in finished.err
    lose_a_write(run)
    bad = run.write(tmp_path / "bad")
    assert command("verify", str(bad)).code == ExitCode.NO
    assert "A promise was broken" in (bad / "report.html").read_text()
    assert json.loads((bad / "verdict.json").read_text())["verdict"] == "violation"


def interrupted(monkeypatch: pytest.MonkeyPatch, times: int) -> None:
    """Raises SIGINT `times` times while the first key is being checked."""

    def press_and_decide(asked: Sequence[Operation], limits: SearchLimits) -> SearchResult:
        for _ in range(times):
            signal.raise_signal(signal.SIGINT)
        return check_linearizable(asked, limits)

    monkeypatch.setattr("kvstore.proof.judge.judge.check_linearizable", press_and_decide)


def test_ctrl_c_stops_verify_and_prints_the_partial_result(
    command: Command, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = signal.getsignal(signal.SIGINT)
    interrupted(monkeypatch, times=1)
    finished = command("verify", file_of(tmp_path, hard_history()))
    assert finished.code == ExitCode.INTERRUPTED
    assert finished.out.startswith(b"undecided")
    assert signal.getsignal(signal.SIGINT) is before


def test_ctrl_c_does_not_hide_a_violation(
    command: Command, bad: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    interrupted(monkeypatch, times=1)
    assert command("verify", bad).code == ExitCode.NO


def test_a_second_ctrl_c_stops_verify_immediately(
    command: Command, bad: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    interrupted(monkeypatch, times=2)
    finished = command("verify", bad)
    assert (finished.code, finished.out, finished.err) == (ExitCode.INTERRUPTED, b"", "")
