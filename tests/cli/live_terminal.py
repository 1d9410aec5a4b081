"""A terminal emulator with a shell, to type into full-screen commands and read their screen."""

import fcntl
import os
import pty
import re
import select
import struct
import subprocess
import termios
import time
from codecs import getincrementaldecoder
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager

PROMPT = "ready>"
_PIECE = re.compile(r"\x1b\[(?P<private>\??)(?P<numbers>[0-9;]*)(?P<verb>[A-Za-z])|[^\x1b]")
_INCOMPLETE = re.compile(r"(\x1b(\[\??[0-9;]*)?)?")
"""Matches an incomplete escape sequence."""
_CURSOR, _ALTERNATE = "25", "1049"
_HARMLESS_MODES = ("7", "2004", "2026")


class LiveTerminal:
    """Understands what `kvstore top` sends, and fails for any other escape sequence."""

    def __init__(self, descriptor: int, columns: int, lines: int) -> None:
        self.has_cursor = True
        self.is_alternate = False
        self.sent = b""
        """All bytes that the terminal has received."""
        self._descriptor = descriptor
        self._decoder = getincrementaldecoder("utf-8")()
        self._unread = ""
        self._at = self._kept = (0, 0)
        self._main: dict[tuple[int, int], str] = {}
        self._cells = self._main
        self.resize(columns, lines)

    def resize(self, columns: int, lines: int) -> None:
        """Resizes the terminal, which also signals the foreground process."""
        self.columns, self.lines = columns, lines
        fcntl.ioctl(self._descriptor, termios.TIOCSWINSZ, struct.pack("4H", lines, columns, 0, 0))

    @property
    def modes(self) -> list[object]:
        """The termios attributes: echo, canonical mode and so on."""
        return termios.tcgetattr(self._descriptor)

    def type(self, keys: str) -> None:
        os.write(self._descriptor, keys.encode())

    def text(self) -> str:
        """Returns the text on the screen."""
        rows = (
            "".join(self._cells.get((line, column), " ") for column in range(self.columns))
            for line in range(self.lines)
        )
        return "\n".join(row.rstrip() for row in rows)

    def shows(self, wanted: str | Callable[[str], bool], within_s: float = 60.0) -> str:
        """Waits until the screen contains or satisfies `wanted`, and returns the screen's text."""
        deadline_s = time.monotonic() + within_s
        while not (wanted in self.text() if isinstance(wanted, str) else wanted(self.text())):
            left_s = deadline_s - time.monotonic()
            assert left_s > 0, f"{wanted!r} did not appear; the screen shows:\n{self.text()}"
            if select.select([self._descriptor], [], [], left_s)[0]:
                self._feed(os.read(self._descriptor, 65536))
        return self.text()

    def _feed(self, data: bytes) -> None:
        self.sent += data
        text = self._unread + self._decoder.decode(data)
        place = 0
        while found := _PIECE.match(text, place):
            if found["verb"]:
                self._apply_escape(found["private"], found["numbers"], found["verb"])
            else:
                self._write(found[0])
            place = found.end()
        self._unread = text[place:]
        assert _INCOMPLETE.fullmatch(self._unread), f"invalid escape sequence: {self._unread!r}"

    def _write(self, character: str) -> None:
        line, column = self._at
        if character == "\r":
            self._at = (line, 0)
        elif character == "\n":
            self._at = (line + 1, column)
        elif character == "\b":
            self._at = (line, column - 1)
        else:
            assert character.isprintable(), repr(character)
            self._cells[line, column] = character
            self._at = (line, column + 1)

    def _apply_escape(self, private: str, numbers: str, verb: str) -> None:
        match private, numbers, verb:
            case "?", _, "h" | "l" if numbers in (_CURSOR, _ALTERNATE, *_HARMLESS_MODES):
                self._switch(numbers, is_on=verb == "h")
            case "", "2", "J":
                self._cells.clear()
            case "", "" | "0", "K":
                line, column = self._at
                for each in range(column, self.columns):
                    self._cells.pop((line, each), None)
            case "", _, "H":
                line, column = (int(number) - 1 for number in numbers.split(";"))
                assert line < self.lines
                self._at = (line, column)
            case "", _, "m":
                pass
            case _:
                raise AssertionError(f"a sequence that nobody needs: {private}{numbers}{verb}")

    def _switch(self, mode: str, *, is_on: bool) -> None:
        if mode == _CURSOR:
            self.has_cursor = is_on
        elif mode == _ALTERNATE:
            assert self.is_alternate != is_on
            self.is_alternate = is_on
            self._cells = {} if is_on else self._main
            self._at, self._kept = self._kept, self._at


@contextmanager
def shell(
    environment: Mapping[str, str], columns: int = 80, lines: int = 24
) -> Iterator[LiveTerminal]:
    """Runs an interactive shell on a terminal, with job control (Ctrl-Z and fg)."""
    ours, theirs = pty.openpty()
    terminal = LiveTerminal(ours, columns, lines)
    # A session leader that opens a terminal makes it the controlling terminal.
    line = ("sh", "-c", 'exec <> "$0" >&0 2>&1; exec sh -i', os.ttyname(theirs))
    own = {**os.environ, "PS1": PROMPT, "ENV": "", "TERM": "xterm", **environment}
    with subprocess.Popen(line, env=own, start_new_session=True) as process:
        try:
            terminal.shows(PROMPT)
            yield terminal
        finally:
            os.close(theirs)
            os.close(ours)  # hangs up, which stops all processes on the terminal
            process.kill()
