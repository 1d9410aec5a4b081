"""The logic of `.ci/run`, in a checkout where `make` and the scripts are fakes."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support.checkouts import commit, write
from tools import campaigns
from tools.changes import git

ROOT = Path(__file__).parents[2]
MAKEFILE = (ROOT / "Makefile").read_text()
INSTALL = "tests/install_programs.sh"


def fake(tree: Path, program: str, script: str) -> None:
    write(tree, {program: f"#!/bin/sh\n{script}\n"})
    (tree / program).chmod(0o755)


@pytest.fixture(name="tree")
def _tree(tmp_path: Path) -> Path:
    shutil.copytree(ROOT / ".ci", tmp_path / ".ci")
    fake(tmp_path, "bin/make", 'echo "made $1"')
    fake(tmp_path, "bin/python3", "")
    fake(tmp_path, "bin/python3.15", "")
    fake(tmp_path, "bin/spin", "")
    fake(tmp_path, INSTALL, "")
    fake(tmp_path, "tests/docker/compose_check.sh", "")
    shutil.copy(ROOT / "tests/campaigns.toml", tmp_path / "tests")
    commit(tmp_path)
    release = git(tmp_path, "rev-parse", "--short", "HEAD").strip()
    write(tmp_path, {"Makefile": re.sub(r"(?m)^(RELEASE := ).*", rf"\g<1>{release}", MAKEFILE)})
    return tmp_path


def run(tree: Path, *arguments: str) -> tuple[int, str, dict[str, tuple[str, int]]]:
    """Returns the exit code, the output, and each stage's result and number of skipped tests."""
    done = subprocess.run(
        [tree / ".ci/run", *arguments],
        env={**os.environ, "PYTHON": "", "PATH": f"{tree / 'bin'}:{os.environ['PATH']}"},
        capture_output=True,
        text=True,
        check=False,
    )
    rows = re.findall(r"(?m)^(\S+) +(\w+) +\d+ s +(\d+) tests skipped$", done.stdout)
    summary = {stage: (result, int(skipped)) for stage, result, skipped in rows}
    return done.returncode, done.stdout + done.stderr, summary


def stages_of(workflow: str) -> list[str]:
    text = (ROOT / ".github/workflows" / workflow).read_text()
    (stages,) = re.findall(r"(?m)^        stage:( \[.*\]|(?:\n +- .*)+)", text)
    return re.findall(r"\w[\w-]*", stages)


def test_the_workflows_run_every_stage_and_each_target_exists(tree: Path) -> None:
    code, usual, summary = run(tree, "--strict")
    assert code == 0
    assert list(summary) == ["programs", *stages_of("ci.yml")]
    assert "made test-upgrade\n" in usual

    code, usage, summary = run(tree, "quick", "unknown")
    assert (code, summary) == (2, {})
    assert sorted(usage.partition("when named:")[2].split()) == sorted(stages_of("nightly.yml"))
    code, nightly, _ = run(tree, *stages_of("nightly.yml"))
    assert code == 0
    for target in re.findall(r"made (\S+)", usual + nightly):
        assert f"\n{target}:" in MAKEFILE or target in campaigns.read_table()


def test_a_failure_does_not_stop_later_stages_and_skipped_tests_are_counted(tree: Path) -> None:
    script = """case $1 in
    test) echo '1 failed, 80 passed, 2 skipped in 70.10s (0:01:10)'; exit 2;;
    test-real-clock) echo '7 skipped keys'; echo '1 skipped in 0.1s'; echo '10 skipped in 1.00s';;
    esac"""
    fake(tree, "bin/make", script)
    code, _, summary = run(tree, "quick", "slow", "demo")
    assert code == 1
    assert list(summary.values())[1:] == [("FAILED", 2), ("passed", 11), ("passed", 0)]


@pytest.mark.skipif(not shutil.which("setsid"), reason="needs setsid")
@pytest.mark.parametrize(("code", "result"), [(0, "passed"), (1, "FAILED")])
def test_the_models_run_in_the_background(tree, code, result):
    fake(tree, "tests/docker/compose_check.sh", "until test -e runs; do sleep 0.01; done")
    fake(tree, "bin/make", f"test $1 != models || {{ echo searched | tee -a runs; exit {code}; }}")
    exit_code, output, summary = run(tree)
    assert (exit_code, summary["models"]) == (code, (result, 0))
    assert "models | searched\n" in output
    assert (tree / "runs").read_text() == "searched\n"


def test_work_without_a_clock_runs_beside_the_other_tests_at_the_lowest_priority(tree):
    script = """touch $1.began; echo "$1 has niceness $(nice)"
    test $1 != test-no-clock || until test -e test-real-clock.began; do sleep 0.01; done"""
    fake(tree, "bin/make", script)
    niceness = dict(re.findall(r"(\S+) has niceness (\d+)", run(tree)[1]))
    for target in ("check", "models", "quick-wheel", "test-no-clock"):
        assert niceness[target] == "19"
    for target in ("test", "test-real-clock", "test-tools", "test-upgrade", "test-wheel"):
        assert niceness[target] == str(os.nice(0))


def test_a_stage_fails_if_either_of_its_parts_fails(tree):
    for target in ("test-no-clock", "test-real-clock"):
        fake(tree, "bin/make", f"test $1 != {target}")
        assert run(tree, "slow")[::2] == (1, {"programs": ("passed", 0), "slow": ("FAILED", 0)})


@pytest.mark.parametrize(
    ("stages", "code"), [(["quick", "slow"], 0), (["slow", "tools", "demo"], 1)]
)
def test_the_summary_names_the_flaky_tests_and_more_than_three_fail_the_run(tree, stages, code):
    fake(tree, "bin/make", 'test $1 = environment || echo "tests/test_$1.py" >>$FLAKY_TESTS')
    exit_code, output, _ = run(tree, *stages)
    assert exit_code == code
    assert output.partition("== summary")[2].count("FLAKY tests/test_") == 3 + code


def test_a_run_ends_with_its_times_and_its_costliest_tests(tree):
    fake(tree, "bin/make", 'for n in $(seq 30); do echo "$n.00 1.00 test_$n"; done >>$TEST_TIMES')
    output = run(tree, "quick")[1]
    assert re.findall(r"test_(\d+)", output) == [str(number) for number in range(30, 10, -1)]
    assert re.search(r"wall time \d+ s, CPU time \d+ s: \d+ cores were \d+% busy", output)


@pytest.mark.parametrize("installs", [True, False])
def test_a_faster_python_is_used_if_the_packages_install_on_it(tree: Path, installs: bool) -> None:
    fake(tree, "bin/python3", "echo /faster")
    script = f'echo "$*"; test $1 = demo || {{ mkdir .venv; exit {int(not installs)}; }}'
    fake(tree, "bin/make", script)
    code, output, _ = run(tree, "demo")
    assert code == 0
    assert "environment PYTHON=/faster" in output
    assert (tree / ".venv").exists() == installs


def test_an_existing_environment_keeps_its_python(tree: Path) -> None:
    fake(tree, "bin/python3", "echo /faster")
    (tree / ".venv").mkdir()
    assert "made environment" not in run(tree, "demo")[1]


def test_the_summary_names_the_tests_that_failed(tree: Path) -> None:
    failure = "FAILED tests/test_a.py::test_b - assert 1 == 2"
    fake(tree, "bin/make", f'test "$1" != test || {{ echo "{failure}"; exit 2; }}')
    _, output, _ = run(tree, "quick", "demo")
    assert failure in output.partition("== summary")[2]


@pytest.mark.parametrize(
    ("options", "code", "result"), [([], 0, "SKIPPED"), (["--strict"], 1, "FAILED")]
)
def test_a_missing_release_or_program_fails_only_a_strict_run(
    tree: Path, options: list[str], code: int, result: str
) -> None:
    write(tree, {"Makefile": "RELEASE := 54ac6a30\n"})
    fake(tree, INSTALL, "echo 'SKIPPED: tests that need helm'")
    exit_code, output, summary = run(tree, *options, "upgrade", "demo")
    assert exit_code == code
    assert summary == {"programs": (result, 0), "upgrade": (result, 0), "demo": ("passed", 0)}
    assert "made test-upgrade" not in output
    assert "SKIPPED: the rolling upgrade: this clone lacks commit 54ac6a30" in output
