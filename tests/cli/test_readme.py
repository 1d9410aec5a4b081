"""Runs the README from top to bottom: every block that is marked with <!-- run -->.

tests/deploy/test_installation.py does so in a new installation, and tests/docker/compose_check.sh
continues with the section on Compose.
"""

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.surroundings import settings_of_another_cluster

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
    variables = {k: v for k, v in os.environ.items() if not k.startswith(("KVSTORE_", "PYTEST_"))}
    variables["XDG_STATE_HOME"] = str(tmp_path)
    variables["PATH"] = f"{Path(sys.executable).parent}:{variables['PATH']}"
    variables["KVSTORE_TIMEOUT"] = "20"
    yield variables
    if (tmp_path / "kvstore" / "local" / "cluster.json").exists():
        subprocess.run(["kvstore", "local", "down"], env=variables, check=True)


def run(line: str, environment: dict[str, str], folder: Path = ROOT) -> str:
    """Runs `line` in a shell, checks that it succeeds, and returns its output."""
    finished = subprocess.run(
        line, shell=True, cwd=folder, env=environment, capture_output=True, text=True, check=False
    )
    assert finished.returncode == 0, f"{line}: {finished.stdout}{finished.stderr}"
    return finished.stdout


def examples(block: str) -> Iterator[tuple[str, str]]:
    """Each command of a console block, and the output that is shown for it."""
    for part in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]:
        line, _end, output = part.partition("\n")
        yield line, output


def start_cluster(environment: dict[str, str], folder: Path) -> None:
    """Starts the local cluster, and changes `environment` as the command advises."""
    printed = run(f"{_UP} --base-port 0 2>&1", environment, folder)
    advice = re.findall(r"for other commands: (.*)", printed)
    variables = run("\n".join([*advice, "env -0"]), environment, folder).split("\0")[:-1]
    environment.clear()
    environment.update(each.split("=", 1) for each in variables)


def run_console_block(block: str, environment: dict[str, str], folder: Path) -> None:
    """Runs the commands of a console block, and compares their output with the README."""
    for line, expected in examples(block):
        if line.startswith(_UP):
            start_cluster(environment, folder)
            continue
        printed = run(line, environment, folder)
        if expected:
            # On a terminal, as in the README, a value is followed by a newline.
            assert printed.rstrip("\n") == expected.rstrip("\n"), line


def run_test(block: str, environment: dict[str, str], folder: Path) -> None:
    """Runs a test beside the checkout's settings, with only the plugin that the README installs."""
    shutil.copy(ROOT / "pyproject.toml", folder)
    (folder / "test_orders.py").write_text(block)
    plugins = {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_PLUGINS": "kvstore.testing.plugin"}
    assert "1 passed" in run("pytest test_orders.py", environment | plugins, folder)


def run_program(block: str, environment: dict[str, str], folder: Path) -> None:
    """Runs a program, and compares what it prints with its comments."""
    assert _ENDPOINTS in block
    (folder / "program.py").write_text(block.replace(_ENDPOINTS, environment["KVSTORE_ENDPOINTS"]))
    printed = run("python -W error program.py", environment, folder)
    assert printed.splitlines() == re.findall(r"print\(.*# (.+)", block) != []


def follow_readme(environment: dict[str, str], folder: Path) -> None:
    """Runs the blocks in `folder`, in order, and with no cluster but those that they start."""
    of_new_terminal = dict(environment)
    for kind, block in BLOCKS:
        if kind == "console":
            run_console_block(block, environment, folder)
        elif block.startswith("def test_"):
            run_test(block, of_new_terminal, folder)
        else:
            run_program(block, environment, folder)


@pytest.mark.smoke
def test_the_readme_works_from_top_to_bottom(environment: dict[str, str], tmp_path: Path) -> None:
    assert [kind for kind, _block in BLOCKS].count("python") == 2
    with settings_of_another_cluster(tmp_path) as variables:
        environment |= variables
        follow_readme(environment, tmp_path)


def test_the_readme_can_be_read_in_a_few_minutes() -> None:
    assert len((ROOT / "README.md").read_text().split()) <= 1010
