"""The pytest plugins on which `.ci/run` relies, in a tiny checkout of their own."""

import os
import subprocess
import sys
from pathlib import Path
from unittest.mock import Mock

import pytest

from tests.support import cpu_times, durations, slow_tests, stages
from tests.support.checkouts import write

ROOT = Path(__file__).parents[2]
CONFTEST = """
from tests.support import cpu_times, flaky_tests, schedule
def pytest_addoption(parser): parser.addoption("--longest-first", action="store_true")
def pytest_configure(config):
    config.pluginmanager.register(schedule)
    cpu_times.register(config)
    flaky_tests.register(config)
"""


def run_pytest(tree, files, *options, **more_variables):
    write(tree, {"conftest.py": CONFTEST, "pytest.ini": "", **files})
    variables = {
        "PYTHONPATH": str(ROOT),
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        "TEST_TIMES": str(tree / "times"),
        **more_variables,
    }
    command = [sys.executable, "-P", "-m", "pytest", "-q", "-p", "pytest_timeout", *options]
    command += ["--import-mode=importlib", "-W", "ignore"]
    done = subprocess.run(
        command, cwd=tree, env=os.environ | variables, capture_output=True, text=True, check=False
    )
    return f"{done.stdout}\nexit code {done.returncode}"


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


def test_workers_collect_a_file_in_turn(tmp_path):
    test = """
import os, time
os.mkdir("collecting"); time.sleep(0.5); os.rmdir("collecting")
def test_it(): pass
"""
    assert "1 passed" in run_pytest(tmp_path, {"test_a.py": test}, "-p", "xdist.plugin", "-n", "2")


def test_the_cpu_time_of_a_test_includes_its_processes(tmp_path):
    test = """
import subprocess, sys
def test_idle(): pass
def test_busy():
    subprocess.run([sys.executable, "-c", "import time\\nwhile time.process_time() < 0.5: pass"])
"""
    run_pytest(tmp_path, {"test_a.py": test})
    idle, busy = (line.split() for line in (tmp_path / "times").read_text().splitlines())
    assert (idle[4], busy[4]) == ("test_a.py::test_idle", "test_a.py::test_busy")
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


FAILS_AT_FIRST = """
import os, pytest
@pytest.mark.parametrize("case", {cases})
def test_it(case, tmp_path):
    if not os.path.exists(case):
        open(case, "w").close()
        print("the log of the first run")
        assert False
    {later}
"""


@pytest.mark.parametrize(
    ("folder", "cases", "later", "flaky", "code"),
    [
        ("client", ["a b::c"], "pass", 1, 0),
        ("client", ["a", "b", "c"], "pass", 3, 0),
        ("client", ["a", "b", "c", "d"], "pass", 0, 1),
        ("client", ["a", "b"], "assert case == 'a'", 1, 1),
        ("client", ["a"], "pytest.skip()", 0, 1),
        ("simulation", ["a"], "pass", 0, 1),
    ],
)
def test_up_to_three_failed_tests_with_a_real_clock_may_pass_in_a_second_run(
    tmp_path, folder, cases, later, flaky, code
):
    files = {f"tests/{folder}/test_a.py": FAILS_AT_FIRST.format(cases=cases, later=later)}
    (listed := tmp_path / "flaky").touch()
    workers = ("-p", "xdist.plugin", "-n", "1") if flaky == 1 else ()
    output = run_pytest(tmp_path, files, *workers, FLAKY_TESTS=str(listed))
    assert output.endswith(f"exit code {code}")
    assert len(listed.read_text().splitlines()) == flaky
    logs = output.split("\nFLAKY ")[1:]
    assert ["--- Captured stdout call\nthe log of the" in each for each in logs] == [True] * flaky


@pytest.mark.parametrize(
    "later",
    [
        "def test_z(request): request.addfinalizer(lambda: 1 / 0)",
        "def test_z(): pytest.exit('enough', returncode=1)",
    ],
    ids=["teardown", "exit"],
)
def test_no_test_is_repeated_if_the_session_has_another_problem(tmp_path, later):
    files = {"test_a.py": FAILS_AT_FIRST.format(cases=["a"], later="pass") + later}
    output = run_pytest(tmp_path, files, FLAKY_TESTS=str(tmp_path / "flaky"))
    assert ("FLAKY" in output, output.endswith("exit code 1")) == (False, True)


def test_the_long_files_exist():
    files = durations.long_files()
    assert files
    assert [file for file in files if not (ROOT / file).exists()] == [], "run make durations"


def test_recording_updates_the_durations_of_the_tests_that_passed(tmp_path, monkeypatch):
    monkeypatch.setattr(durations, "ROOT", tmp_path)
    monkeypatch.setattr(durations, "FILE", tmp_path / "durations.txt")
    tests = """
import time, pytest
def test_faster(): pass
def test_failed(): assert False
@pytest.mark.parametrize("seconds", [0.3, 0.31])
def test_new(seconds): time.sleep(seconds)
def unselected(): pass
"""
    run_pytest(tmp_path, {"test_a.py": tests})
    with (tmp_path / "times").open("a") as times:
        times.write("1 90 70 process test_a.py::nodes[a b]\n1 90 80 process test_a.py::nodes[a b]")
    before = ("test_faster", "test_failed", "gone", "unselected")
    durations.FILE.write_text("".join(f"test_a.py::{name} 3\n" for name in before))

    durations.update(tmp_path / "times")

    recorded = durations.read()
    assert (new_s := recorded.pop("test_a.py::test_new")) > 0.55
    assert recorded == {"test_a.py": 70, "test_a.py::test_failed": 3, "test_a.py::unselected": 3}
    assert durations.long_files() == {"test_a.py": pytest.approx(76 + new_s)}


@pytest.mark.parametrize(
    ("text", "needed_by"),
    [
        ("def test_a(): pass", ["quick"]),
        ("@pytest.mark.slow", ["quick", "real-clock"]),
        ("@pytest.mark.process", ["quick", "real-clock"]),
        ("pytestmark = pytest.mark.process", ["real-clock"]),
        ("pytestmark = pytest.mark.process\n@pytest.mark.smoke", ["quick", "real-clock"]),
    ],
)
def test_a_stage_collects_the_files_that_may_have_its_tests(tmp_path, text, needed_by):
    write(tmp_path, {"test_a.py": text})
    assert [
        each for each in stages.NAMES if stages.needs(each, tmp_path / "test_a.py")
    ] == needed_by


def test_a_slow_test_in_a_file_that_no_slow_stage_collects_is_an_error(tmp_path):
    write(tmp_path, {"test_a.py": "from marks import pytestmark"})
    item = Mock(path=tmp_path / "test_a.py", nodeid="test_a.py::test_a")
    item.iter_markers.return_value = [pytest.mark.slow]
    with pytest.raises(pytest.UsageError, match="CI would never run test_a"):
        slow_tests.mark_slow([item])
