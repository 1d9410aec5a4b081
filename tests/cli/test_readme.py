"""Runs every block of the README that is marked with <!-- run -->."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvstore import LocalCluster

pytestmark = pytest.mark.process

ROOT = Path(__file__).parents[2]
_BLOCK = re.compile(r"<!-- run -->\n```(console|python)\n(.*?)```", re.DOTALL)
BLOCKS: list[tuple[str, str]] = _BLOCK.findall((ROOT / "README.md").read_text())
# The README uses the default folder and ports, so the test supplies its own.
_UP = "kvstore local up"
_ENDPOINTS = "127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003"


@pytest.fixture
def environment(tmp_path: Path) -> Iterator[dict[str, str]]:
    """The environment of a user without a cluster; a new cluster gets its own ports."""
    variables = {k: v for k, v in os.environ.items() if not k.startswith("KVSTORE_")}
    variables["XDG_STATE_HOME"] = str(tmp_path)
    variables["PATH"] = f"{Path(sys.executable).parent}:{variables['PATH']}"
    variables["KVSTORE_TIMEOUT"] = "20"
    variables["KVSTORE_STRICT"] = "1"
    yield variables
    if (tmp_path / "kvstore" / "local" / "cluster.json").exists():
        subprocess.run(["kvstore", "local", "down"], env=variables, check=True)


def run(line: str, environment: dict[str, str], folder: Path = ROOT) -> str:
    """Runs `line` in a shell, checks that it succeeds, and returns its output."""
    finished = subprocess.run(
        line, shell=True, cwd=folder, env=environment, capture_output=True, text=True, check=False
    )
    assert finished.returncode == 0, f"{line}: {finished.stderr}"
    return finished.stdout


def examples(block: str) -> Iterator[tuple[str, str]]:
    """Each command of a console block, and the output that is shown for it."""
    for part in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]:
        line, _end, output = part.partition("\n")
        yield line, output


def run_commands(environment: dict[str, str], folder: Path = ROOT) -> None:
    """Runs the console blocks in `folder`, and compares their output with the README."""
    blocks = [text for kind, text in BLOCKS if kind == "console"]
    shown = 0
    for line, expected in (example for block in blocks for example in examples(block)):
        if line.startswith(_UP):
            up = line.replace(_UP, f"{_UP} --base-port 0")
            environment["KVSTORE_ENDPOINTS"] = run(up, environment, folder).strip()
            continue
        printed = run(line, environment, folder)
        if expected:
            # On a terminal, as in the README, a value is followed by a newline.
            assert printed.rstrip("\n") == expected.rstrip("\n"), line
            shown += 1
    assert shown >= 2
    run("kvstore local down --delete-data", environment, folder)


def run_program(environment: dict[str, str], python: str, folder: Path = ROOT) -> None:
    """Runs the Python block, and compares what it prints with its comments."""
    (program,) = [text for kind, text in BLOCKS if kind == "python"]
    assert _ENDPOINTS in program
    with LocalCluster(nodes=1) as cluster:
        command = [python, "-W", "error", "-c", program.replace(_ENDPOINTS, cluster.endpoints)]
        printed = subprocess.check_output(command, env=environment, cwd=folder, text=True)
    assert printed.splitlines() == re.findall(r"print\(.*# (.+)", program) != []


@pytest.mark.smoke
def test_the_commands_of_the_readme_do_what_it_shows(environment: dict[str, str]) -> None:
    run_commands(environment)


@pytest.mark.smoke
def test_the_program_of_the_readme_runs(environment: dict[str, str]) -> None:
    run_program(environment, sys.executable)
