"""Lets the user change a text in an editor, through a private temporary file."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from types import FrameType
from typing import Final

from kvstore.errors import ConfigurationError

_SUFFIX: Final = re.compile(rb"\.[a-z][a-z0-9]{0,4}\Z")


def choose_editor() -> str:
    """Returns the command line of the user's editor. Raises ConfigurationError if there is none."""
    is_dumb = os.environ.get("TERM") == "dumb"
    for name in ("EDITOR",) if is_dumb else ("VISUAL", "EDITOR"):
        if editor := os.environ.get(name, "").strip():
            return editor
    if os.name == "nt":
        return "notepad"
    if is_dumb or not sys.stdin.isatty():
        raise ConfigurationError("there is no terminal for vi; set EDITOR, or use kvstore put")
    return "vi"


def suffix_for(key: bytes, value: bytes) -> str:
    """Returns a file suffix from which an editor can tell the syntax of `value`."""
    with suppress(ValueError, RecursionError):
        if isinstance(json.loads(value), dict | list):
            return ".json"
    return found[0].decode() if (found := _SUFFIX.search(key)) else ".txt"


class Draft:
    """A text in a file. Its folder is private too, for the swap files and backups of editors."""

    def __init__(self, original: bytes, suffix: str) -> None:
        self._original = original
        self.path = Path(tempfile.mkdtemp(prefix="kvstore-edit-"), f"value{suffix}")
        try:
            self.path.touch(0o600)
            self.path.write_bytes(original)
        except OSError:
            self.remove()
            raise

    def edit(self, editor: str) -> None:
        """Runs `editor` on the file. Raises ConfigurationError if the editor fails."""
        code = _run(editor, self.path)
        if code in (-signal.SIGINT, 128 + signal.SIGINT):
            raise KeyboardInterrupt
        if code:
            raise ConfigurationError(
                f"the editor {editor!r} has failed with code {code}, so nothing was written;"
                " VISUAL or EDITOR chooses the editor"
            )

    def changed_text(self) -> bytes | None:
        """Returns the new text, or None if it is unchanged or the file is gone.

        If the original had no final newline, the text lacks the one that editors add.
        """
        try:
            text = saved = self.path.read_bytes()
        except FileNotFoundError:
            return None
        if not self._original.endswith(b"\n") and saved.endswith(b"\n"):
            is_crlf = saved.endswith(b"\r\n") and not self._original.endswith(b"\r")
            text = saved[: -2 if is_crlf else -1]
        return None if text == self._original else text

    def keep(self, text: bytes) -> None:
        """Makes the file hold exactly `text`, which `changed_text` has returned."""
        with suppress(OSError):
            os.truncate(self.path, len(text))

    def has_other_files(self) -> bool:
        """Returns whether the editor has left files of its own, as after a crash."""
        return any(each != self.path for each in self.path.parent.glob("*"))

    def remove(self) -> None:
        """Deletes the file and its folder."""
        shutil.rmtree(self.path.parent, ignore_errors=True)


def _run(editor: str, file: Path) -> int:
    """Returns the editor's exit code. SIGTERM ends the editor, and raises KeyboardInterrupt."""
    command: str | list[str] = ["/bin/sh", "-c", f'{editor} "$@"', editor, str(file)]
    if os.name == "nt":
        command = f'{editor} "{file}"'
    running: subprocess.Popen[bytes] | None = None
    received: set[int] = set()

    def on_signal(number: int, _frame: FrameType | None) -> None:
        received.add(number)  # `abort_on_sigterm` passes SIGTERM on to this handler
        if number == signal.SIGTERM and running is not None:
            running.terminate()

    with _handling_terminal_keys(on_signal):
        running = subprocess.Popen(command, shell=os.name == "nt")  # noqa: S603 - the user's command
        if signal.SIGTERM in received:
            running.terminate()
        code = running.wait()
    if signal.SIGTERM in received:
        raise KeyboardInterrupt
    return code


@contextmanager
def _handling_terminal_keys(handler: Callable[[int, FrameType | None], None]) -> Iterator[None]:
    """Passes the signals of Ctrl-C and Ctrl-\\ to `handler`. They are meant for the editor."""
    with ExitStack() as stack:
        for name in ("SIGINT", "SIGQUIT"):
            with suppress(AttributeError, ValueError):  # on Windows, or outside the main thread
                number = getattr(signal, name)
                stack.callback(signal.signal, number, signal.signal(number, handler))
        yield
