"""A terminal that one command has to itself: it draws the whole of it, and reads single keys.

Afterwards the terminal is as it was. That holds for Ctrl-Z, too, until `fg`.
"""

from __future__ import annotations

import asyncio
import os
import signal
import sys
import termios
from collections.abc import Callable, Sequence
from typing import Any, Final, Self

from kvstore.cli.top.top_picture import Line, Style

CTRL_C: Final = "\x03"
_COLUMNS, _LINES = 80, 24
"""Some terminals do not know their size."""
# The alternate screen, no cursor, and no second line for what does not fit on one.
_ENTER: Final = b"\x1b[?1049h\x1b[?25l\x1b[?7l"
_LEAVE: Final = b"\x1b[?7h\x1b[?25h\x1b[?1049l"
# Terminals that know these two show all that stands between them at once.
_BEGIN, _END = b"\x1b[?2026h", b"\x1b[?2026l"
_CLEAR: Final = b"\x1b[2J"
_LOCAL_MODES, _CONTROL_CHARACTERS = 3, 6
"""Places in what termios gives."""
_COLOURS: Final = {Style.GOOD: b"\x1b[32m", Style.BAD: b"\x1b[31m"}
_LOOKS: Final = {
    Style.PLAIN: b"",
    Style.GOOD: b"\x1b[1m",
    Style.BAD: b"\x1b[1m",
    Style.TITLE: b"\x1b[7m",
    Style.QUIET: b"\x1b[2m",
}


class Screen:
    """Use it with `with`, on an event loop. The functions that it is given run there."""

    def __init__(self, typed: Callable[[str], None], redraw: Callable[[], None]) -> None:
        """`typed` hears of each key. Ctrl-C is one, and SIGTERM counts as it. `redraw` draws when
        the terminal has another size."""
        self._typed = typed
        self._redraw = redraw
        self._shown: list[bytes] = []
        """The lines as they stand on the terminal."""
        self._keyboard = -1
        self._modes: list[Any] = []
        # See no-color.org.
        self._colours = {} if os.environ.get("NO_COLOR") else _COLOURS

    def __enter__(self) -> Self:
        loop = asyncio.get_running_loop()
        self._keyboard = _open_terminal()
        self._modes = termios.tcgetattr(self._keyboard)
        self._take_keys()
        _send(_ENTER)
        loop.add_reader(self._keyboard, self._read)
        loop.add_signal_handler(signal.SIGTERM, self._typed, CTRL_C)
        loop.add_signal_handler(signal.SIGWINCH, self._redraw_all)
        loop.add_signal_handler(signal.SIGTSTP, self._pause)
        loop.add_signal_handler(signal.SIGCONT, self._go_on)
        return self

    def __exit__(self, *_problem: object) -> None:
        loop = asyncio.get_running_loop()
        for each in (signal.SIGTERM, signal.SIGWINCH, signal.SIGTSTP, signal.SIGCONT):
            loop.remove_signal_handler(each)
        loop.remove_reader(self._keyboard)
        self._leave()
        os.close(self._keyboard)

    def size(self) -> tuple[int, int]:
        """Columns and lines of the terminal."""
        columns, lines = os.get_terminal_size(self._keyboard)
        return columns or _COLUMNS, lines or _LINES

    def draw(self, lines: Sequence[Line]) -> None:
        """Shows `lines` from the top. Only those that have changed are sent."""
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
        look = _LOOKS[line.style] + self._colours.get(line.style, b"")
        return b"%s%s\x1b[0m" % (look, text)

    def _read(self) -> None:
        try:
            keys = os.read(self._keyboard, 100).decode(errors="replace")
        except BlockingIOError:
            return
        except OSError:  # the terminal has gone
            keys = ""
        if not keys:
            asyncio.get_running_loop().remove_reader(self._keyboard)
        if not keys.startswith("\x1b"):  # an arrow, or the like
            for key in keys:
                self._typed(key)

    def _take_keys(self) -> None:
        modes = termios.tcgetattr(self._keyboard)
        modes[_LOCAL_MODES] &= ~(termios.ICANON | termios.ECHO)
        # Ctrl-C is a key like others: as a signal, it would also end the script around the command.
        modes[_CONTROL_CHARACTERS][termios.VINTR] = modes[_CONTROL_CHARACTERS][termios.VQUIT] = 0
        termios.tcsetattr(self._keyboard, termios.TCSADRAIN, modes)

    def _leave(self) -> None:
        _send(_LEAVE)
        termios.tcsetattr(self._keyboard, termios.TCSADRAIN, self._modes)

    def _redraw_all(self) -> None:
        self._shown = []
        self._redraw()

    def _pause(self) -> None:
        """Ctrl-Z: the shell gets its terminal back, and this process stops until `fg`."""
        loop = asyncio.get_running_loop()
        self._leave()
        loop.remove_signal_handler(signal.SIGTSTP)
        signal.raise_signal(signal.SIGTSTP)
        loop.add_signal_handler(signal.SIGTSTP, self._pause)
        _send(_ENTER)
        self._go_on()

    def _go_on(self) -> None:
        """Also after SIGSTOP, which comes without a warning."""
        self._take_keys()
        self._redraw_all()


def _send(data: bytes) -> None:
    sys.stdout.buffer.write(data)
    sys.stdout.flush()


def _open_terminal() -> int:
    """Opens the terminal that is standard output, so that keys come from there, whatever standard
    input is. An event loop makes it non-blocking, which must not happen to a shell's descriptor."""
    try:
        name = os.ttyname(sys.stdout.fileno())
    except OSError:  # it lies outside of this container
        name = "/dev/tty"
    return os.open(name, os.O_RDWR | os.O_NOCTTY)
