"""Full-screen control of a terminal: draws lines, and reads single keys.

The terminal is restored on exit, and after Ctrl-Z until `fg`.
"""

import asyncio
import os
import signal
import sys
import termios
from collections.abc import Callable, Sequence
from typing import Any, Final, Self

from kvstore.cli.top.top_layout import Line, Style

CTRL_C: Final = "\x03"
_COLUMNS, _LINES = 80, 24
"""The size to assume if a terminal does not report one."""
# Switch to the alternate screen, hide the cursor, and turn off line wrapping.
_ENTER: Final = b"\x1b[?1049h\x1b[?25l\x1b[?7l"
_LEAVE: Final = b"\x1b[?7h\x1b[?25h\x1b[?1049l"
# Synchronized output: terminals that support it show everything in between at once.
_BEGIN, _END = b"\x1b[?2026h", b"\x1b[?2026l"
_CLEAR: Final = b"\x1b[2J"
_LOCAL_MODES, _CONTROL_CHARACTERS = 3, 6
"""Indexes into the result of `termios.tcgetattr`."""
_COLOURS: Final = {Style.GOOD: b"\x1b[32m", Style.BAD: b"\x1b[31m"}
_ATTRIBUTES: Final = {
    Style.PLAIN: b"",
    Style.GOOD: b"\x1b[1m",
    Style.BAD: b"\x1b[1m",
    Style.TITLE: b"\x1b[7m",
    Style.QUIET: b"\x1b[2m",
}


class Screen:
    """A context manager that takes over the terminal. Its callbacks run on the event loop."""

    def __init__(self, on_key: Callable[[str], None], redraw: Callable[[], None]) -> None:
        """`on_key` receives each key press, including Ctrl-C; SIGTERM is delivered as Ctrl-C.

        `redraw` is called when the terminal is resized or the process resumes.
        """
        self._on_key = on_key
        self._redraw = redraw
        self._shown: list[bytes] = []
        """The lines currently on the terminal."""
        self._keyboard = -1
        self._modes: list[Any] = []
        # See no-color.org.
        self._colours = {} if os.environ.get("NO_COLOR") else _COLOURS

    def __enter__(self) -> Self:
        loop = asyncio.get_running_loop()
        self._keyboard = _open_terminal()
        self._modes = termios.tcgetattr(self._keyboard)
        self._enter_cbreak_mode()
        _send(_ENTER)
        loop.add_reader(self._keyboard, self._read_keys)
        loop.add_signal_handler(signal.SIGTERM, self._on_key, CTRL_C)
        loop.add_signal_handler(signal.SIGWINCH, self._redraw_all)
        loop.add_signal_handler(signal.SIGTSTP, self._suspend)
        loop.add_signal_handler(signal.SIGCONT, self._resume)
        return self

    def __exit__(self, *_problem: object) -> None:
        loop = asyncio.get_running_loop()
        for each in (signal.SIGTERM, signal.SIGWINCH, signal.SIGTSTP, signal.SIGCONT):
            loop.remove_signal_handler(each)
        loop.remove_reader(self._keyboard)
        self._restore_terminal()
        os.close(self._keyboard)

    def size(self) -> tuple[int, int]:
        """Returns the terminal's columns and lines."""
        columns, lines = os.get_terminal_size(self._keyboard)
        return columns or _COLUMNS, lines or _LINES

    def draw(self, lines: Sequence[Line]) -> None:
        """Shows `lines` from the top of the screen. Only changed lines are sent to the terminal."""
        encoded = [self._encoded(line) for line in lines]
        before = self._shown
        sent = [_BEGIN]
        if len(before) != len(encoded):
            before = [b""] * len(encoded)
            sent.append(_CLEAR)
        sent += [
            b"\x1b[%d;1H\x1b[K%s" % (row, line)
            for row, (line, old) in enumerate(zip(encoded, before, strict=True), 1)
            if line != old
        ]
        if len(sent) > 1:
            _send(b"".join((*sent, _END)))
        self._shown = encoded

    def _encoded(self, line: Line) -> bytes:
        text = line.text.encode(sys.stdout.encoding, "replace")
        attributes = _ATTRIBUTES[line.style] + self._colours.get(line.style, b"")
        return b"%s%s\x1b[0m" % (attributes, text)

    def _read_keys(self) -> None:
        try:
            keys = os.read(self._keyboard, 100).decode(errors="replace")
        except BlockingIOError:
            return
        except OSError:  # the terminal has gone
            keys = ""
        if not keys:
            asyncio.get_running_loop().remove_reader(self._keyboard)
        if not keys.startswith("\x1b"):  # ignore escape sequences, such as arrow keys
            for key in keys:
                self._on_key(key)

    def _enter_cbreak_mode(self) -> None:
        modes = termios.tcgetattr(self._keyboard)
        modes[_LOCAL_MODES] &= ~(termios.ICANON | termios.ECHO)
        # Read Ctrl-C as a key: as a signal, it would also kill the calling script.
        modes[_CONTROL_CHARACTERS][termios.VINTR] = modes[_CONTROL_CHARACTERS][termios.VQUIT] = 0
        termios.tcsetattr(self._keyboard, termios.TCSADRAIN, modes)

    def _restore_terminal(self) -> None:
        _send(_LEAVE)
        termios.tcsetattr(self._keyboard, termios.TCSADRAIN, self._modes)

    def _redraw_all(self) -> None:
        self._shown = []
        self._redraw()

    def _suspend(self) -> None:
        """Handles Ctrl-Z: restores the terminal, and stops the process until `fg`."""
        loop = asyncio.get_running_loop()
        self._restore_terminal()
        loop.remove_signal_handler(signal.SIGTSTP)
        signal.raise_signal(signal.SIGTSTP)
        loop.add_signal_handler(signal.SIGTSTP, self._suspend)
        _send(_ENTER)
        self._resume()

    def _resume(self) -> None:
        """Takes over the terminal again on resuming, even after an uncatchable SIGSTOP."""
        self._enter_cbreak_mode()
        self._redraw_all()


def _send(data: bytes) -> None:
    sys.stdout.buffer.write(data)
    sys.stdout.flush()


def _open_terminal() -> int:
    """Opens the terminal that standard output goes to, in order to read key presses.

    This works even if standard input is redirected. The terminal is opened anew because the
    event loop makes the descriptor non-blocking, and doing so to an inherited descriptor
    would break the user's shell.
    """
    try:
        name = os.ttyname(sys.stdout.fileno())
    except OSError:  # the device is outside this container
        name = "/dev/tty"
    return os.open(name, os.O_RDWR | os.O_NOCTTY)
