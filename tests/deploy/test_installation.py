"""The README works outside the checkout, with the wheel and with an installation from git.

A client also works on Python 3.15. These tests download kvstore's dependencies, so they run only
with `make test-installation`.
"""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
import venv
from collections.abc import Callable
from pathlib import Path

import pytest

from kvstore import LocalCluster
from tests.cli.test_readme import ROOT, environment, follow_readme, run

__all__ = ["environment"]  # a fixture

pytestmark = [pytest.mark.chaos, pytest.mark.timeout(1200)]


def wheel(folder: Path) -> str:
    """Builds the source distribution, and the wheel from that."""
    subprocess.run([sys.executable, "-m", "build", "--outdir", folder, ROOT], check=True)
    (built,) = folder.glob("*.whl")
    return str(built)


def git_url(_folder: Path) -> str:
    """Returns the README's line for requirements.txt. It names the last commit, without
    uncommitted changes."""
    commit = subprocess.check_output(["git", "-C", ROOT, "rev-parse", "HEAD"], text=True)
    (line,) = (each for each in (ROOT / "README.md").read_text().splitlines() if " @ git+" in each)
    url = ROOT.as_uri().replace("://", "://localhost")  # older releases of pip demand a host
    line = line.replace("https://HOST/PATH/kvstore.git", url)
    return line.replace("COMMIT", commit.strip())


@pytest.mark.parametrize("source", [wheel, git_url])
def test_an_installation_runs_the_readme(
    source: Callable[[Path], str], environment: dict[str, str], tmp_path: Path
) -> None:
    home, installed = tmp_path / "home", tmp_path / "venv"
    venv.create(installed, symlinks=True)
    python = str(installed / "bin" / "python")
    pip = [sys.executable, "-m", "pip", "--python", python]
    subprocess.run([*pip, "install", "--quiet", source(tmp_path / "dist"), "pytest"], check=True)
    home.mkdir()
    environment["PATH"] = f"{installed / 'bin'}:{environment['PATH']}"
    environment.pop("PYTHONPATH", None)

    assert run("command -v kvstore", environment, home).startswith(str(installed))
    where = "python -c 'import kvstore.cluster; print(kvstore.cluster.__file__)'"
    assert run(where, environment, home).startswith(str(installed))
    follow_readme(environment, home)


@pytest.mark.skipif(not shutil.which("python3.15"), reason="needs python3.15")
def test_programs_on_the_next_python_get_the_same_results(tmp_path: Path) -> None:
    def results(python: str | Path) -> dict[str, object]:
        with LocalCluster() as cluster:
            command = python, "-m", "programs", cluster.endpoints
            return json.loads(subprocess.check_output(command, cwd=ROOT / "tests/compat"))

    python = tmp_path / "venv/bin/python"
    subprocess.run(["python3.15", "-m", "venv", "venv"], cwd=tmp_path, check=True)
    subprocess.run([python, "-m", "pip", "install", "--quiet", ROOT], check=True)
    assert results(python) == results(sys.executable)
    serve = python, "-m", "kvstore", "local", "up", "--base-port", "0", "--data-dir", "data"
    refused = subprocess.run(serve, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (refused.returncode, "Python 3.14" in refused.stderr) == (2, True), refused.stderr
