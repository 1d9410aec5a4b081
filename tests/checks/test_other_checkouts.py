"""A checkout works where Git makes no symbolic links, and its tests do not assume Linux."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import macos

ROOT = Path(__file__).parents[2]

pytestmark = pytest.mark.process


def test_the_client_imports_in_a_checkout_without_symbolic_links(tmp_path: Path) -> None:
    for package in ("cluster", "kvstore"):
        shutil.copytree(ROOT / package, tmp_path / package, symlinks=True)
    (tmp_path / "kvstore/cluster").unlink()
    (tmp_path / "kvstore/cluster").write_text("../cluster")
    program = "from kvstore import Client, cluster; print(*cluster.__path__)"
    found = subprocess.check_output([sys.executable, "-c", program], cwd=tmp_path, text=True)
    assert found == f"{tmp_path / 'cluster'}\n"


def test_the_fast_tests_of_system_calls_pass_on_simulated_macos(tmp_path: Path) -> None:
    files = ["system", "benchmarks/test_measuring.py", "net/http2/client/test_connecting.py"]
    options = ["-m", "not slow and not chaos", "-pno:cacheprovider", f"--basetemp={tmp_path}"]
    subprocess.run(
        [sys.executable, "-m", "pytest", *options, *(f"tests/{file}" for file in files)],
        cwd=ROOT,
        env={**os.environ, "PYTHONPATH": macos.__path__[0]},
        check=True,
    )
