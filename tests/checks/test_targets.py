"""A chaos test runs only if a target of the Makefile names it."""

from __future__ import annotations

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]


def test_every_file_with_chaos_tests_has_a_target() -> None:
    commands = (ROOT / "Makefile").read_text().replace("\\\n", " ").splitlines()
    named = {
        ROOT / path
        for command in commands
        if "-m chaos" in command
        for path in re.findall(r"\btests/\S+", command)
    }
    assert [path for path in named if not path.exists()] == []
    files = (ROOT / "tests").rglob("test_*.py")
    marked = [file for file in files if re.search(r"mark\.chaos\b", file.read_text())]
    assert marked
    assert [file for file in marked if named.isdisjoint([file, *file.parents])] == []
