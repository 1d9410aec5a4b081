"""Real clusters and files, on which the scenarios run in this process."""

import io
import shlex
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from typing import NamedTuple, TextIO

import pytest

from kvstore.cli.exits import run_reporting_errors
from kvstore.cli.run import run
from kvstore.datatools.archive.names import format_time
from kvstore.local import LocalCluster
from kvstore.local.plan import HOST
from kvstore.local.ports import free_ports
from kvstore.local.state import archive_of
from tests.cli.every_command.scenarios import Scenario


class Seen(BaseException):
    """Ends a command as soon as a test has seen what it looks for."""


class Result(NamedTuple):
    code: int | None
    """None if `Seen` has ended the command."""
    text: str
    """Standard output and standard error."""


class _Screen(io.RawIOBase):
    """Collects what a command prints, and ends the command once that `is_enough`."""

    def __init__(self, is_enough: Callable[[str], bool]) -> None:
        self.text = ""
        self._is_enough = is_enough

    def writable(self) -> bool:
        return True

    def write(self, data) -> int:
        was_enough = self._is_enough(self.text)
        self.text += bytes(data).decode(errors="replace")
        if not was_enough and self._is_enough(self.text):
            raise Seen
        return len(data)


class Site:
    """A cluster with a continuous backup, a standby, and the current directory."""

    def __init__(self, cluster: LocalCluster, standby: LocalCluster) -> None:
        self._names = 0
        self._words = {
            "n1": cluster.addresses["n1"],
            "standby": standby.endpoints,
            "folder": str(cluster.data_dir),
            "archive": str(archive_of(cluster.data_dir)),
            "port": str(free_ports(HOST, 1)[0]),
            "new": "",
            "marked": "1s",
        }

    def fill(self, text: str) -> str:
        for name, word in self._words.items():
            text = text.replace(f"{{{name}}}", word)
        return text

    def words(self, line: str) -> list[str]:
        return shlex.split(self.fill(line))

    def choose_new_name(self) -> None:
        self._names += 1
        self._words["new"] = f"new{self._names}"

    @contextmanager
    def prepared_for(self, scenario: Scenario) -> Iterator[None]:
        self.choose_new_name()
        for line in scenario.before:
            if line == "mark the time":
                self._words["marked"] = shlex.quote(format_time(time.time_ns() // 1_000_000 + 1))
            else:
                self.run(self.words(line))
        try:
            yield
        finally:
            for line in scenario.after:
                self.run(self.words(line))

    def run(
        self,
        words: Sequence[str],
        *,
        until: Callable[[str], bool] = lambda _text: False,
        typed: str = "count",
        output: TextIO | None = None,
        is_at_terminal: bool = False,
    ) -> Result:
        """Runs a command until it ends, or its text satisfies `until`. `typed` is its input.
        `is_at_terminal` applies to standard error."""
        screen = _Screen(until)
        stream = io.TextIOWrapper(screen, "utf-8", write_through=True)
        errors = io.TextIOWrapper(screen, "utf-8", write_through=True)
        errors.isatty = lambda: is_at_terminal
        with (
            pytest.MonkeyPatch.context() as patch,
            redirect_stdout(output or stream),
            redirect_stderr(errors),
        ):
            patch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(typed.encode())))
            try:
                code = run_reporting_errors(lambda: run(words))
            except* Seen:
                code = None
        return Result(code, screen.text)
