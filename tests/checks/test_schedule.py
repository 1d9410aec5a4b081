"""The pytest plugins on which `.ci/run` relies, in a tiny checkout of their own."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import cpu_times, schedule
from tests.support.checkouts import write

ROOT = Path(__file__).parents[2]
CONFTEST = """
from tests.support import cpu_times, schedule
def pytest_addoption(parser): parser.addoption("--longest-first", action="store_true")
def pytest_configure(config):
    config.pluginmanager.register(schedule)
    cpu_times.register(config)
"""


def run_pytest(tree, files, *options):
    write(tree, {"conftest.py": CONFTEST, "pytest.ini": "", **files})
    variables = {
        "PYTHONPATH": str(ROOT),
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        "TEST_TIMES": str(tree / "times"),
    }
    command = [sys.executable, "-P", "-m", "pytest", "-q", "-p", "pytest_timeout", *options]
    command += ["--import-mode=importlib", "-W", "ignore"]
    done = subprocess.run(
        command, cwd=tree, env=os.environ | variables, capture_output=True, text=True, check=False
    )
    return done.stdout


def test_only_tests_that_show_no_sign_of_waiting_count_as_having_no_clock(tmp_path):
    files = {
        "tests/simulation/test_a.py": "import pytest\ndef test_pure(): pass\n"
        "async def test_async(): pass\n@pytest.mark.process\ndef test_process(): pass",
        "tests/simulation/test_b.py": "import threading\ndef test_threads(): pass",
        "tests/client/test_c.py": "def test_elsewhere(): pass",
    }
    output = run_pytest(tmp_path, files, "--collect-only", "-m", "no_clock")
    assert output.split()[:2] == ["tests/simulation/test_a.py::test_pure", "1/5"]


@pytest.mark.parametrize(("stalls", "result"), [(True, "1 passed"), (False, "1 failed")])
def test_a_timeout_does_not_count_the_wait_for_a_core(tmp_path, stalls, result):
    test = f"""
from time import monotonic, sleep
from tests.support import schedule
schedule.unstalled_s = (lambda: 0) if {stalls} else monotonic
def test_slow(): sleep(1)
"""
    assert result in run_pytest(tmp_path, {"tests/simulation/test_a.py": test}, "--timeout=0.2")


def test_the_cpu_time_of_a_test_includes_its_processes(tmp_path):
    test = """
import subprocess, sys
def test_idle(): pass
def test_busy():
    subprocess.run([sys.executable, "-c", "import time\\nwhile time.process_time() < 0.5: pass"])
"""
    run_pytest(tmp_path, {"test_a.py": test})
    idle, busy = (line.split() for line in (tmp_path / "times").read_text().splitlines())
    assert (idle[2], busy[2]) == ("test_a.py::test_idle", "test_a.py::test_busy")
    assert float(idle[0]) < 0.4 < float(busy[0])


def test_the_cpu_clock_includes_a_process_that_still_runs():
    clock = cpu_times.open_cpu_clock()
    if clock.__closure__ is None:
        pytest.skip("this system refuses performance counters")
    program = "import time\nwhile time.process_time() < 0.3: pass\nprint(flush=True)\ninput()"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", program], **pipes) as node:
        node.stdout.readline()
        assert clock() > 0.25
        node.communicate(b"\n")


def test_the_long_files_exist():
    files = schedule.LONG_FILES.read_text().split()
    assert [file for file in files if not (ROOT / file).exists()] == [], "run make long-list"
