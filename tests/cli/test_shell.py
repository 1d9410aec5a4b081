"""`kvstore shell`, with piped input and on a terminal."""

import io
import json
import os
import pty
import re
import select
import shlex
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from kvstore.cli import shell as shell_module
from kvstore.cli.commands import subcommands
from kvstore.cli.shell import BUILT_IN, NOT_IN_SHELL, PROMPT, completions
from kvstore.local import LocalCluster
from tests.client.background import BackgroundCluster
from tests.conftest import Command, Finished, error_line

KVSTORE = (sys.executable, "-m", "kvstore")
UNREACHABLE = "127.0.0.1:1"
Shell = Callable[..., Finished]


@pytest.fixture
def shell(kvstore: Command, monkeypatch: pytest.MonkeyPatch) -> Shell:
    """Pipes lines, or bytes as they are, into a shell that is connected to the fake cluster."""

    def run(*lines: str | bytes, options: tuple[str, ...] = ()) -> Finished:
        data = b"".join(x.encode() + b"\n" if isinstance(x, str) else x for x in lines)
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(data)))
        return kvstore("shell", *options)

    return run


def test_each_result_is_a_line(shell: Shell) -> None:
    finished = shell(
        "put a 1",
        "get a",
        "put 'b c' \"x y\"",
        "get 'b c'",
        "kvstore get a",
        "",
        "# get a",
        "count",
    )
    assert (finished.code, finished.err) == (0, "")
    lines = finished.out.decode().splitlines()
    assert lines[1] == "1"
    assert lines[3:] == ["x y", "1", "2"]


def test_a_script_may_have_windows_encodings_and_line_endings(shell: Shell) -> None:
    assert shell("\ufeffput a 1\r", "get a\r").out.splitlines()[-1] == b"1"
    finished = shell("put ä 2\r\nget ä\r\n# end".encode("utf-16"))
    assert (finished.out.splitlines()[-1], finished.err) == (b"2", "")


def test_a_script_keeps_bytes_that_are_not_text(shell: Shell) -> None:
    assert shell(b"put a \xe4\xff\n\xef\xbb\xbfget a").out.splitlines()[-1] == b"\xe4\xff"


def test_a_byte_order_mark_changes_no_value_in_a_legacy_locale(
    shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "getfilesystemencoding", lambda: "iso8859-1")
    assert shell("\ufeffput a ä", "get a").out.splitlines()[-1] == "ä".encode()


def test_a_line_of_damaged_utf_16_is_not_run(shell: Shell) -> None:
    finished = shell("put a 12".encode("utf-16")[:-1])
    assert (finished.code, finished.out) == (2, b"")
    assert "not UTF-16" in error_line(finished)


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("frobnicate", "no such command 'frobnicate'"),
        ("put a", "missing argument 'VALUE' (see kvstore put --help)"),
        ("get 'a", "the line cannot be read: no closing quotation"),
        ("put a -", "- stands for standard input"),
        ("import -", "- stands for standard input"),
        ("restore -", "- stands for standard input"),
        ("serve --node-id n1", "serve does not run inside of the shell"),
        ("shell", "shell does not run inside of the shell"),
        ("exit now", "exit and quit take no arguments"),
        ("timing perhaps", "timing is on or off, not 'perhaps'"),
    ],
)
def test_a_mistake_is_one_sentence_and_ends_a_script(shell: Shell, line: str, words: str) -> None:
    finished = shell(line, "put a 1")
    assert (finished.code, finished.out) == (2, b"")
    assert words in error_line(finished)


@pytest.mark.parametrize(
    ("line", "code"),
    [
        ("get missing", 1),
        ("get", 2),
        (f"get a --endpoints {UNREACHABLE} --timeout 0.2", 3),
        ("get ''", 5),
    ],
)
def test_strict_ends_at_the_first_failure_with_its_code(
    shell: Shell, background: BackgroundCluster, line: str, code: int
) -> None:
    finished = shell("put before 1", line, "put after 1", options=("--strict",))
    assert finished.code == code
    assert set(background.cluster.data) == {b"before"}


def test_all_commands_share_one_connection(shell: Shell, background: BackgroundCluster) -> None:
    lines = [f"put k{number} {number}" for number in range(20)] + ["get k7"] * 20
    assert shell(*lines).out.splitlines()[20:] == [b"7"] * 20
    assert sum(node.map_calls for node in background.cluster.nodes.values()) == 1


def test_shared_options_apply_to_all_commands_and_can_be_overridden(shell: Shell) -> None:
    finished = shell("put a 1", "get a", "get a --output simple", options=("--output", "json"))
    first, second, third = finished.out.splitlines()
    assert json.loads(first)["key"] == json.loads(second)["key"] == "a"
    assert third == b"1"


def test_arbitrary_bytes_round_trip(shell: Shell, background: BackgroundCluster) -> None:
    finished = shell(b"put k\xff 'gr\xc3\xbc\xc3\x9fe\xfe'\nget k\xff")
    assert finished.out.splitlines()[1] == b"gr\xc3\xbc\xc3\x9fe\xfe"
    assert background.cluster.data == {b"k\xff": b"gr\xc3\xbc\xc3\x9fe\xfe"}


def test_help_is_that_of_the_command_line(shell: Shell, command: Command) -> None:
    assert shell("help get").out == command("get", "--help").out
    assert shell("put --help").out == command("put", "--help").out
    listed = {line.split()[0] for line in shell("help").out.decode().splitlines()}
    assert listed == {*subcommands(), *BUILT_IN} - {*NOT_IN_SHELL, "quit"}


def test_timing_says_how_long_each_command_took(shell: Shell) -> None:
    finished = shell("count", "timing off", "count", options=("--timing",))
    assert finished.out == b"0\n0\n"
    assert re.fullmatch(r"kvstore: took \d+\.\d ms\nkvstore: timing is off\n", finished.err)
    assert "took" in shell("timing", "count").err


def test_quit_ends_the_shell(shell: Shell, background: BackgroundCluster) -> None:
    assert shell("quit", "put a 1").code == 0
    assert background.cluster.data == {}


def test_an_overlong_line_is_refused(shell: Shell, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shell_module, "_LINE_BYTES_MAX", 100)
    finished = shell("count", "put a " + "x" * 100, "count")
    assert (finished.code, finished.out) == (2, b"0\n")
    assert finished.err == "kvstore: a line is longer than 100 bytes\n"


def test_a_closed_output_pipe_is_exit_code_141() -> None:
    lines = b"help\n" * 2000
    reader = f"'{sys.executable}' -c 'import sys; sys.stdin.buffer.read(1)'"
    line = f"{shlex.join(KVSTORE)} shell | {reader}; exit ${{PIPESTATUS[0]}}"
    finished = subprocess.run(
        ("bash", "-c", line), input=lines, capture_output=True, check=False, timeout=60
    )
    assert (finished.returncode, finished.stderr) == (141, b"")


@pytest.mark.parametrize(
    ("before", "text", "expected"),
    [
        ("", "de", ["delete", "delete-range"]),
        ("", "se", []),
        ("", "ex", ["exists", "exit", "explain", "export"]),
        ("help", "loc", ["local", "locate", "lock", "locks"]),
        ("help", "ti", []),
        ("local", "st", ["start", "status", "stop"]),
        ("put a b", "--if-", ["--if-absent", "--if-revision", "--if-value"]),
        ("kvstore get", "--max", ["--max-staleness"]),
        ("get a --output", "", ["json", "simple", "table"]),
        ("get a --output", "j", ["json"]),
        ("local kill", "--d", ["--data-dir"]),
        ("get", "", []),
        ("frobnicate", "--tim", ["--timeout"]),
    ],
)
def test_completion_knows_commands_options_and_choices(
    before: str, text: str, expected: list[str]
) -> None:
    assert completions(before.split(), text) == expected


class Terminal:
    """An interactive `kvstore shell` on a pseudo-terminal."""

    def __init__(self, descriptor: int, process: subprocess.Popen[bytes]) -> None:
        self._descriptor = descriptor
        self.process = process
        self._shown = ""

    def type(self, text: str) -> None:
        os.write(self._descriptor, text.encode())

    def interrupt_prompt(self) -> None:
        """Sends Ctrl-C until a new prompt appears. If the signal arrives before Python's readline
        waits for a key, readline notices it only with the next one."""
        for _ in range(60):
            self.type("\x03")
            with suppress(AssertionError):
                self.shows(PROMPT, within_s=1.0)
                return
        raise AssertionError(f"no prompt after Ctrl-C, but {self._shown!r}")

    def shows(self, text: str, within_s: float = 60.0) -> None:
        """Waits until `text` appears in the output after the previous match."""
        deadline_s = time.monotonic() + within_s
        while text not in self._shown:
            left_s = deadline_s - time.monotonic()
            assert left_s > 0, f"{text!r} did not appear in {self._shown!r}"
            if select.select([self._descriptor], [], [], left_s)[0]:
                self._shown += os.read(self._descriptor, 4096).decode()
        self._shown = self._shown.partition(text)[2]


@contextmanager
def terminal(*arguments: str, state: Path) -> Iterator[Terminal]:
    ours, theirs = pty.openpty()
    environment = {**os.environ, "XDG_STATE_HOME": str(state), "TERM": "dumb"}
    # A session leader that opens a terminal receives its Ctrl-C.
    at = ("sh", "-c", 'exec <> "$0" >&0 2>&1; exec "$@"', os.ttyname(theirs))
    line = (*at, *KVSTORE, "shell", *arguments)
    with subprocess.Popen(line, env=environment, start_new_session=True) as process:
        try:
            yield Terminal(ours, process)
        finally:
            process.kill()
    os.close(theirs)
    os.close(ours)


@pytest.mark.process
def test_at_a_terminal_tab_completes_ctrl_c_ends_the_command_and_ctrl_d_the_shell(
    cluster: LocalCluster, tmp_path: Path
) -> None:
    with terminal("--endpoints", cluster.endpoints, "--timeout", "20", state=tmp_path) as screen:
        screen.shows(PROMPT)
        screen.type("incr\tshell/visits --b\t5\r")
        screen.shows("increment shell/visits --by 5")
        screen.shows("\n5")
        screen.shows(PROMPT)
        screen.type("half a line")
        screen.shows("half a line")
        screen.interrupt_prompt()
        screen.type("bench get --seconds 600 --keys 10 --callers 1\r")
        screen.shows("putting 10 keys first")
        screen.type("\x03")
        screen.shows("interrupted")
        screen.shows(PROMPT)
        screen.type("get shell/visits\r")
        screen.shows("\n5")
        screen.shows(PROMPT)
        screen.type("\x04")
        assert screen.process.wait(60) == 0
    history = tmp_path / "kvstore" / "history"
    assert history.stat().st_mode & 0o777 == 0o600
    assert history.read_text().splitlines()[-1] == "get shell/visits"
    with terminal("--endpoints", UNREACHABLE, "--no-history", state=tmp_path) as screen:
        screen.shows(PROMPT)
        screen.type("quit\r")
        assert screen.process.wait(60) == 0
    assert "quit" not in history.read_text()


@pytest.mark.process
def test_piped_commands_run_against_real_nodes(cluster: LocalCluster) -> None:
    script = (
        "put shell/a 1 --ttl 1h\nappend shell/a 2\nget shell/a --consistency session\n"
        "touch shell/a --no-ttl\nscan --prefix shell/a\ndelete shell/a --previous\n"
        "get shell/a\nstatus\nexplain shell/a\nlocate shell/a\n"
    )
    line = (*KVSTORE, "--endpoints", cluster.endpoints, "--timeout", "20", "shell")
    finished = subprocess.run(line, input=script.encode(), capture_output=True, check=True)
    assert finished.stderr == b"kvstore: there is no key shell/a\n"
    lines = finished.stdout.splitlines()
    assert lines[1:5] == [b"2", b"12", b"shell/a\t12", b"12"]
    assert lines[5].startswith(b"cluster ")
    assert lines[-1].startswith(b"partition ")
