"""Jepsen's logs of a register become histories with the same meaning."""

from pathlib import Path

import pytest

from tools.jepsen_logs import main

WRITE_1 = ["0 :invoke :write 1", "0 :ok :write 1"]
START_WRITE_2 = ["1 :invoke :write 2"]


def read(value: str) -> list[str]:
    return ["9 :invoke :read nil", f"9 :ok :read {value}"]


def cas(values: str, end: str) -> list[str]:
    return [f"2 :invoke :cas {values}", f"2 {end} :cas {values}"]


def write_log(folder: Path, events: list[str]) -> None:
    lines = ["INFO  jepsen.util - " + event.replace(" ", "\t", 3) for event in events]
    (folder / "etcd.log").write_text("\n".join(lines))


@pytest.mark.parametrize(
    ("events", "verdict"),
    [
        ([*read("nil"), *WRITE_1, *read("1")], "linearizable"),
        ([*WRITE_1, *read("nil")], "violation"),
        ([*WRITE_1, *cas("[1 2]", ":ok"), *read("2")], "linearizable"),
        ([*WRITE_1, *cas("[3 2]", ":ok")], "violation"),
        ([*WRITE_1, *cas("[3 2]", ":fail"), *read("1")], "linearizable"),
        ([*WRITE_1, *cas("[1 2]", ":fail")], "violation"),
        ([*START_WRITE_2, "1 :info :write :timed-out", *read("nil"), *read("2")], "linearizable"),
        ([*START_WRITE_2, *read("2")], "linearizable"),
        ([*START_WRITE_2, *read("2"), *read("nil")], "violation"),
        ([*START_WRITE_2, "1 :fail :write 2", *read("2")], "violation"),
        ([*WRITE_1, "9 :invoke :read nil", "9 :fail :read :timed-out"], "linearizable"),
    ],
)
def test_each_log_gets_its_verdict(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], events: list[str], verdict: str
) -> None:
    write_log(tmp_path, events)
    assert main([str(tmp_path)]) == 0
    assert capsys.readouterr().out == f"etcd.log {verdict}\n"


@pytest.mark.parametrize(
    ("events", "problem"),
    [
        ([*WRITE_1, "0 :invoke :append 1"], "line 3 is not a read, write or cas"),
        (["0 :ok :write 1"], "line 1 does not follow"),
        ([*START_WRITE_2, *START_WRITE_2], "line 2 does not follow"),
    ],
)
def test_a_log_that_makes_no_sense_gets_no_verdict(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], events: list[str], problem: str
) -> None:
    write_log(tmp_path, events)
    assert main([str(tmp_path)]) == 2
    output = capsys.readouterr()
    assert problem in output.err
    assert not output.out


def test_an_empty_log_is_skipped(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    write_log(tmp_path, [])
    assert main([str(tmp_path)]) == 0
    output = capsys.readouterr()
    assert "is empty" in output.err
    assert not output.out


def test_a_folder_without_logs_is_an_error(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main([str(tmp_path)]) == 2
    assert "has no *.log files" in capsys.readouterr().err
