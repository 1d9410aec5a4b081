"""Reads and writes `tests/durations.txt`, which has the seconds that the longer tests take.

A line names a test function, with the time of all its cases and fixtures. Tests that start
processes are slow anyway, so a line for their file has their sum.

    python -m tests.support.durations TIMES

updates the lines of the tests in the file TIMES, which `cpu_times` has written.
"""

import sys
from collections import Counter
from pathlib import Path

ROOT = Path(__file__).parents[2]
FILE = ROOT / "tests/durations.txt"
FUNCTION_S_MIN = 0.5
"""A function that takes longer is listed, and so is slow."""
FILE_S_MIN = 20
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


def update(times: Path) -> None:
    """Updates the lines of the tests in `times`. A test that has not passed keeps its line."""
    cases: dict[tuple[str, str], float] = {}
    for line in times.read_text().splitlines():
        _cpu_s, _wall_s, own_s, kind, test = line.split(maxsplit=4)
        if kind != "unfinished":
            name = file_of(test) if kind == "process" else function_of(test)
            # CI runs some tests in several builds.
            cases[name, test] = min(float(own_s), cases.get((name, test), float("inf")))
    timed: Counter[str] = Counter()
    for (name, _test), seconds in cases.items():
        timed[name] += seconds
    lines = [
        f"{name} {seconds:.2f}\n"
        for name, seconds in sorted({**read(), **timed}.items())
        if _is_long(name, seconds) and _exists(name)
    ]
    FILE.write_text("".join(lines))


if __name__ == "__main__":
    update(Path(sys.argv[1]))
