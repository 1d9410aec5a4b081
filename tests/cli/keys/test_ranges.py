"""Scans in reverse and by cursor, count and delete-range against three real nodes."""

import io
import json
import sys

import pytest

from tests.conftest import Command, error_line

pytestmark = pytest.mark.process


class Terminal(io.StringIO):
    """A standard input that claims to be a terminal."""

    def isatty(self) -> bool:
        return True


@pytest.fixture
def filled(at_cluster: Command, request: pytest.FixtureRequest) -> str:
    """Writes nine keys under a prefix unique to this test, and returns the prefix."""
    prefix = f"ranges/{request.node.name}/"
    for number in range(9):
        at_cluster("put", f"{prefix}{number}", str(number))
    return prefix


def keys(out: bytes) -> list[str]:
    return [line.rpartition("/")[2] for line in out.decode().splitlines()]


def test_a_scan_in_reverse_begins_with_the_last_key(at_cluster: Command, filled: str) -> None:
    finished = at_cluster("scan", "--prefix", filled, "--reverse", "--limit", "4")
    assert keys(finished.out) == ["8\t8", "7\t7", "6\t6", "5\t5"]


def test_a_consistent_scan_prints_the_same_as_a_plain_scan(
    at_cluster: Command, filled: str
) -> None:
    usual = at_cluster("scan", "--prefix", filled)
    assert at_cluster("scan", "--prefix", filled, "--consistent") == usual


@pytest.mark.parametrize("direction", [(), ("--reverse",)])
def test_a_scan_resumes_from_a_printed_cursor(
    at_cluster: Command, filled: str, direction: tuple[str, ...]
) -> None:
    line = ("scan", "--keys-only", "--prefix", filled, "--limit", "3", "--print-cursor")
    finished = at_cluster(*line, *direction)
    found = keys(finished.out)
    while page := keys(finished.out):
        word, cursor = finished.err.removeprefix("kvstore: ").split()
        assert word == "cursor"
        finished = at_cluster(
            "scan", "--keys-only", "--limit", "4", "--cursor", cursor, "--print-cursor"
        )
        assert page != keys(finished.out)
        found += keys(finished.out)
    assert found == sorted("012345678", reverse=bool(direction))


def test_a_damaged_cursor_is_refused(at_cluster: Command) -> None:
    finished = at_cluster("scan", "--cursor", "AQEAA")
    assert finished.code == 5
    assert "the cursor cannot be used" in error_line(finished)


def test_keys_are_counted(at_cluster: Command, filled: str) -> None:
    assert at_cluster("count", "--prefix", filled).out == b"9\n"
    assert at_cluster("count", "--start", f"{filled}2", "--end", f"{filled}5").out == b"3\n"
    answer = at_cluster("--output", "json", "count", "--prefix", f"{filled}none")
    assert json.loads(answer.out) == {"count": 0}
    assert "9" in at_cluster("--output", "table", "count", "--prefix", filled).out.decode()


def test_a_prefix_is_deleted_without_confirmation(at_cluster: Command, filled: str) -> None:
    finished = at_cluster("delete-range", "--prefix", filled, "--start", f"{filled}3")
    assert (finished.code, finished.out) == (0, b"deleted 6 keys\n")
    assert at_cluster("count", "--prefix", filled).out == b"3\n"
    again = at_cluster("--output", "json", "delete-range", "--prefix", filled)
    assert json.loads(again.out) == {"deleted": 3}
    assert at_cluster("count", "--prefix", filled).out == b"0\n"


def test_a_range_without_a_prefix_is_deleted_only_after_confirmation(
    at_cluster: Command, filled: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    line = ("delete-range", "--start", f"{filled}2", "--end", f"{filled}5")
    monkeypatch.setattr(sys, "stdin", Terminal("n\n"))
    finished = at_cluster(*line)
    assert (finished.code, finished.out) == (1, b"")
    assert f"delete all keys from '{filled}2' on, up to '{filled}5'?" in finished.err
    assert finished.err.endswith("kvstore: nothing was deleted\n")
    assert at_cluster("count", "--prefix", filled).out == b"9\n"
    monkeypatch.setattr(sys, "stdin", Terminal("y\n"))
    assert at_cluster(*line).out == b"deleted 3 keys\n"
    assert at_cluster(*line, "--yes").out == b"deleted 0 keys\n"
    assert at_cluster("count", "--prefix", filled).out == b"6\n"


def test_a_glob_pattern_as_key_gets_a_hint(at_cluster: Command, filled: str) -> None:
    for command in (["get"], ["watch", "--limit=0"]):
        hint = at_cluster(*command, f"{filled}*").err
        assert ("no pattern" in hint, f"--prefix {filled}" in hint) == (True, True)


def test_a_glob_pattern_as_prefix_gets_a_hint(at_cluster: Command, filled: str) -> None:
    for command in ("scan", "count", "delete-range"):
        finished = at_cluster(command, "--prefix", f"{filled}*")
        assert finished.err.endswith(f"did you mean --prefix {filled}?\n")


def test_each_command_on_a_range_takes_a_pattern(at_cluster, filled, monkeypatch):
    odd = ("--match", f"{filled}[13579]")
    listed = at_cluster("scan", *odd, "--keys-only", "--reverse", "--limit", "2").out
    assert listed == f"{filled}7\n{filled}5\n".encode()
    assert at_cluster("count", *odd).out == b"4\n"
    assert (
        at_cluster("watch", *odd, "--snapshot", "--limit", "1").out
        == f"put\t{filled}1\t1\n".encode()
    )
    assert at_cluster("export", "-", *odd).out.count(b"\n") == 4
    assert "needs --yes" in error_line(at_cluster("delete-range", *odd))
    monkeypatch.setattr(sys, "stdin", Terminal("y\n"))
    deleted = at_cluster("delete-range", *odd)
    assert (deleted.out, "all keys that match" in deleted.err) == (b"deleted 4 keys\n", True)
    assert at_cluster("count", "--prefix", filled).out == b"5\n"


@pytest.mark.parametrize("line", ["scan", "count", "watch", "delete-range --yes", "export -"])
def test_an_empty_pattern_is_refused(at_cluster, line):
    assert at_cluster(*line.split(), "--match", "").code == 2


def test_a_star_inside_a_prefix_or_key_gets_a_hint(at_cluster, filled):
    for words in (["count", "--prefix"], ["get"], ["watch", "--limit=0"]):
        assert f"--match '{filled}*/x'" in at_cluster(*words, f"{filled}*/x").err


@pytest.mark.parametrize("output", ["simple", "table", "json"])
def test_only_a_terminal_gets_long_values_cut(at_cluster, filled, monkeypatch, output):
    at_cluster("put", f"{filled}long", "x" + "é" * 1000)
    line = ("scan", "--prefix", filled, "--output", output)
    assert at_cluster(*line).out.decode().count("é") == 1000
    monkeypatch.setattr(type(sys.stdout), "isatty", lambda _self: True)
    monkeypatch.setenv("COLUMNS", "400")
    shown, is_cut = at_cluster(*line), output != "json"
    assert shown.out.decode().count("é") == (99 if is_cut else 1000)
    assert ("é… (2,001 bytes)" in shown.out.decode(), "1 long value cut" in shown.err) == (
        is_cut,
    ) * 2


@pytest.mark.parametrize(
    ("words", "advice"),
    [
        (["delete-range", "--prefix", "a/", "--match", "*1", "--match", "*2"], "given twice"),
        (["delete-range", "--prefix", "a/", "--match", "a/[!1]"], "[^ to negate"),
        (["delete-range", "--prefix", "a/", "*/log"], "write --match '*/log'"),
        (["count", "--match", "README.md", "LICENSE"], "the pattern in quotes"),
    ],
)
def test_a_habit_that_would_select_other_keys_is_refused(command, words, advice):
    assert advice in error_line(command(*words))


@pytest.mark.parametrize("line", ["scan", "count", "export -"])
def test_a_pattern_that_is_no_glob_and_finds_nothing_gets_a_hint(at_cluster, line):
    for pattern in ("none/.*/state", r"^none/\d+$", "none/{a,b}/*", "none/%", "none/"):
        assert "is a glob" in at_cluster(*line.split(), "--match", pattern).err
    assert "is a glob" not in at_cluster(*line.split(), "--match", r"none/{t}/[\!]*").err
