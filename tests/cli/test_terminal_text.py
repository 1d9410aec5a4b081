"""Control codes in user data are escaped in tables, messages and on terminals, not in pipes."""

import json
import os
import sys

import pytest

from kvstore.cli.keys.ranges import write_nonblocking
from kvstore.console.printing import print_message, write, write_json, write_table
from kvstore.security.access import new_token

Capture = pytest.CaptureFixture[str]
CONTROLS = {
    "\u202e": "\\u202e",
    "\u2066": "\\u2066",
    "\u2028": "\\u2028",
    "\u2029": "\\u2029",
    "\x1b[2J": "\\x1b[2J",
}


@pytest.fixture
def terminal(capsys: Capture, monkeypatch: pytest.MonkeyPatch) -> Capture:
    monkeypatch.setattr(type(sys.stdout), "isatty", lambda _self: True)
    return capsys


@pytest.mark.parametrize(("control", "shown"), CONTROLS.items())
def test_tables_and_messages_escape_controls(capsys: Capture, control: str, shown: str) -> None:
    write_table(["key", "zone"], [[f"a{control}b".encode(), f"c{control}d"]])
    print_message(f"e{control}f")
    out, err = capsys.readouterr()
    assert out.split()[-2:] == [f"a{shown}b", f"c{shown}d"]
    assert err == f"kvstore: e{shown}f\n"


@pytest.mark.parametrize("text", ["[bold]a[/bold]", "[/x]", ":smile:", "a\\[b]", "שלום", "👩‍🔬"])
def test_tables_show_other_text_as_it_is(capsys: Capture, text: str) -> None:
    write_table(["key", "zone"], [[text.encode(), text]])
    assert capsys.readouterr().out.split()[-2:] == [text, text]


@pytest.mark.parametrize(("control", "shown"), CONTROLS.items())
def test_control_codes_are_escaped_on_a_terminal(
    terminal: Capture, control: str, shown: str
) -> None:
    write(control.encode())
    assert terminal.readouterr().out == shown
    write_json({"key": control})
    line = terminal.readouterr().out
    assert line.isascii()
    assert json.loads(line) == {"key": control}


def test_a_pipe_gets_the_exact_bytes(capsys: Capture) -> None:
    write("".join(CONTROLS).encode())
    assert capsys.readouterr().out == "".join(CONTROLS)


async def test_a_long_line_is_not_cut_within_a_character(terminal: Capture) -> None:
    line = "漢" * 5000 + "\n"
    await write_nonblocking(bytearray(line.encode()))
    assert terminal.readouterr().out == line


def test_a_message_never_shows_a_login_token(capsys: Capture) -> None:
    token = new_token()
    print_message(f"there is no file {token}")
    assert token[-20:] not in capsys.readouterr().err


def test_a_table_uses_the_whole_width_of_a_dumb_terminal(
    terminal: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TERM", "dumb")
    monkeypatch.delenv("COLUMNS", raising=False)
    monkeypatch.delenv("LINES", raising=False)
    monkeypatch.setattr(os, "get_terminal_size", lambda *_file: os.terminal_size((160, 50)))
    write_table(["key"], [["k" * 120]])
    assert "k" * 120 in terminal.readouterr().out
