"""Messages for users: command suggestions, hints for starting, and escaped control codes."""

import io
import json
import os
import pty
import re
import subprocess
import sys
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore import Client, LocalCluster
from kvstore.cli import progress
from kvstore.cli.shell import line_editing
from kvstore.console.printing import json_line, write, write_json
from kvstore.errors import ConfigurationError
from tests.conftest import Command, error_line


@pytest.mark.parametrize(
    ("arguments", "command_meant"),
    [
        (("SETEX", "a", "9", "1"), "put KEY VALUE --ttl TIME"),
        (("--output", "json", "rm", "a"), "delete"),
        (("snapshot", "save", "a"), "backup"),
    ],
)
def test_commands_of_other_tools_get_a_suggestion(
    command: Command, arguments: tuple[str, ...], command_meant: str
) -> None:
    finished = command(*arguments)
    assert error_line(finished).endswith(f" here: use kvstore {command_meant}")
    assert finished.code == 2


def test_an_invalid_choice_lists_the_valid_ones(
    command: Command, monkeypatch: pytest.MonkeyPatch
) -> None:
    for arguments in (("--output", "yaml", "get", "a"), ("get", "a", "--output", "yaml")):
        message = error_line(command(*arguments))
        assert all(choice in message for choice in ("'yaml'", "simple", "table", "json"))
    monkeypatch.setenv("KVSTORE_OUTPUT", "yaml")
    message = error_line(command("get", "a"))
    assert message.startswith("KVSTORE_OUTPUT is 'yaml'; it must be one of simple, table, json")


def test_an_unreachable_local_endpoint_suggests_starting_a_cluster(command: Command) -> None:
    finished = command("--endpoints", "127.0.0.1:1", "--timeout", "0.2", "get", "a")
    assert error_line(finished).endswith("no node runs here: kvstore local up starts a cluster")
    finished = command("--endpoints", "127.0.0.1:1,127.0.0.2:1", "--timeout", "0.2", "get", "a")
    assert "kvstore local up" not in error_line(finished)


def test_a_long_argument_is_truncated_in_the_error(command: Command) -> None:
    message = error_line(command("k" * 100_000))
    assert message.startswith("no such command 'kkk")
    assert message.endswith("(see kvstore --help)")
    assert len(message) < 3000


@given(st.text())
def test_a_json_object_is_one_line(text: str) -> None:
    line = json_line({"value": text})
    assert line.endswith(b"\n")
    assert line.count(b"\n") == 1
    assert json.loads(line) == {"value": text}


class Terminal(io.TextIOWrapper):
    def isatty(self) -> bool:
        return True


def test_a_terminal_gets_no_control_codes_and_a_file_every_byte(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    value = "red\x1b[31m\tnext\r\nli\rne\x9b31m ä".encode() + b"\xff"
    for stream, printed in (
        (Terminal(io.BytesIO()), "red\\x1b[31m\tnext\r\nli\\x0dne\\u009b31m ä\\xff".encode()),
        (io.TextIOWrapper(io.BytesIO()), value),
    ):
        monkeypatch.setattr(sys, "stdout", stream)
        write(value)
        stream.flush()
        assert stream.buffer.getvalue() == printed  # type: ignore[attr-defined]  # BytesIO


def test_json_on_a_terminal_stays_json(monkeypatch: pytest.MonkeyPatch) -> None:
    printed = io.BytesIO()
    monkeypatch.setattr(sys, "stdout", Terminal(printed))
    write_json({"value": "\x1b\x9b\x7f"})
    sys.stdout.flush()
    assert printed.getvalue() == rb'{"value": "\u001b\u009b\u007f"}' + b"\n"


def test_a_user_without_a_home_directory_has_a_shell_without_history(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def nowhere() -> Path:
        raise ConfigurationError("this user has no home directory")

    monkeypatch.setattr("kvstore.local.state.default_folder", nowhere)
    with line_editing(keep_history=True):
        pass


@pytest.mark.process
def test_get_prints_no_control_codes_to_a_terminal(cluster: LocalCluster) -> None:
    with Client(cluster.endpoints, timeout_s=20) as kv:
        kv.put("terminal/a", "x\x1b]0;title\x07")
    ours, theirs = pty.openpty()
    arguments = ("--timeout", "20", "get", "terminal/a", "--endpoints", cluster.endpoints)
    subprocess.run((sys.executable, "-m", "kvstore", *arguments), stdout=theirs, check=True)
    os.close(theirs)
    assert os.read(ours, 1000) == rb"x\x1b]0;title\x07" + b"\r\n"
    os.close(ours)


@pytest.mark.process
def test_long_commands_report_progress_on_standard_error(
    at_cluster: Command, cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    with Client(cluster.endpoints, timeout_s=20) as kv:
        kv.put("far/a", "1")
    monkeypatch.setattr(progress, "_LINE_AFTER_S", 0.0)
    counted = at_cluster("count")
    assert counted.code == 0
    reported = re.findall("kvstore: counting: ([0-9]+) record", counted.err)
    assert reported
    assert max(map(int, reported)) <= int(counted.out)
    rows = tmp_path / "rows.jsonl"
    rows.write_text('{"key": "far/b", "value": "2"}\n')
    assert "kvstore: importing: 1 record, 100%" in at_cluster("import", str(rows)).err
    with (tmp_path / "scan.txt").open("w") as file, monkeypatch.context() as patched:
        patched.setattr(sys, "stdout", file)
        assert "kvstore: scanning: 1 record" in at_cluster("scan", "--prefix", "far/").err
    assert (tmp_path / "scan.txt").read_text() == "far/a\t1\nfar/b\t2\n"
    assert at_cluster("scan", "--prefix", "far/").err == ""


def test_the_most_common_names_of_other_tools_are_hidden_aliases(command: Command) -> None:
    for alias, name in {"SET": "put", "del": "delete", "ls": "scan", "incr": "increment"}.items():
        assert command(alias, "--help").out == command(name, "--help").out
        assert f"  {alias.lower()} ".encode() not in command("--help").out
    assert command("version").out == command("--version").out
    assert "write --ttl" in command("set", "k", "v", "EX", "60").err
