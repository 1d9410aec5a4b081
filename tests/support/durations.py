"""Reads and writes `tests/durations.txt`, which has the seconds that the longer tests take.

A line names a test function, with the time of all its cases and fixtures. Tests that start
processes are slow anyway, so a line for their file has their sum. `make durations` updates the
lines of the tests that it runs.
"""

from __future__ import annotations

from collections import Counter
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
FILE = ROOT / "tests/durations.txt"
FUNCTION_S_MIN = 0.5
"""A function that takes longer is listed, and so is slow."""
FILE_S_MIN = 60
"""A file that takes this long is listed, and starts before the others."""


def read() -> dict[str, float]:
    """Returns the seconds of each listed function and file."""
    rows = (line.split() for line in FILE.read_text().splitlines())
    return {name: float(seconds) for name, seconds in rows}


def function_of(node_id: str) -> str:
    return node_id.partition("[")[0]


def file_of(node_id: str) -> str:
    return node_id.partition("::")[0]


def long_files() -> dict[str, float]:
    """Returns the seconds of each file that takes at least FILE_S_MIN."""
    totals: Counter[str] = Counter()
    for name, seconds in read().items():
        totals[file_of(name)] += seconds
    return {file: seconds for file, seconds in totals.items() if seconds >= FILE_S_MIN}


def _exists(name: str) -> bool:
    file, *inner_names = name.split("::")
    path = ROOT / file
    return path.exists() and all(each in path.read_text() for each in inner_names)


def _is_long(name: str, seconds: float) -> bool:
    return seconds > (FUNCTION_S_MIN if "::" in name else FILE_S_MIN)


class Recorder:
    """A pytest plugin that updates the file. A test that does not pass keeps its line."""

    def __init__(self) -> None:
        self._seconds: Counter[str] = Counter()
        self._passed: set[str] = set()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        name_of = file_of if "process" in report.keywords else function_of
        name = name_of(report.nodeid)
        self._seconds[name] += report.duration
        if report.when == "call" and report.passed:
            self._passed.add(name)

    def pytest_sessionfinish(self) -> None:
        timed = read() | {name: self._seconds[name] for name in self._passed}
        lines = [
            f"{name} {seconds:.2f}\n"
            for name, seconds in sorted(timed.items())
            if _is_long(name, seconds) and _exists(name)
        ]
        FILE.write_text("".join(lines))
