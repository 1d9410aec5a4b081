"""A pytest plugin that gives a failed test with a real clock one more run, alone.

It is active if the variable `FLAKY_TESTS` names a file, as under `.ci/run`. If every failed test
then passes, so does the session. Each such test is printed as flaky with its first log, and gets a
line in that file. A test without a clock fails only for a reason, and is never repeated.
"""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

FLAKY_MAX = 3
"""More flaky tests fail a run of CI, so a session with more failures repeats none."""


class Repeater:
    """Collects the failures of a session, and repeats them at its end."""

    def __init__(self, config: pytest.Config, path: Path) -> None:
        self._config, self._path = config, path
        self._environment = dict(os.environ)
        self._failures: dict[str, list[pytest.TestReport]] = {}
        self._can_repeat = True

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        self._can_repeat &= not report.failed

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed:
            self._failures.setdefault(report.nodeid, []).append(report)
            # A failed teardown or a crashed worker may be the fault of an earlier test.
            is_own = report.when in ("setup", "call")
            self._can_repeat &= is_own and "no_clock" not in report.keywords

    def pytest_keyboard_interrupt(self) -> None:  # also `pytest.exit`
        self._can_repeat = False

    @pytest.hookimpl(wrapper=True, tryfirst=True)  # after the summary, and after the workers' end
    def pytest_sessionfinish(self, session: pytest.Session):
        yield
        has_ended = not (session.shouldfail or session.shouldstop)
        has_only_failures = session.exitstatus == pytest.ExitCode.TESTS_FAILED and has_ended
        if has_only_failures and self._can_repeat and 0 < len(self._failures) <= FLAKY_MAX:
            results = [self._passes_alone(test) for test in self._failures]
            if all(results):
                session.exitstatus = pytest.ExitCode.OK

    def _passes_alone(self, test: str) -> bool:
        again = subprocess.run(
            [sys.executable, "-m", "pytest", "-m", "", "-rp", "-p", "no:cacheprovider", test],
            cwd=self._config.rootpath,
            env=self._environment,
            capture_output=True,
            text=True,
            errors="replace",
            check=False,
        )
        # A test that is skipped also exits with 0.
        if again.returncode or not re.search(r"(?m)^PASSED ", again.stdout):
            print(f"\n{test} has failed alone too:\n{again.stdout}{again.stderr}", flush=True)
            return False
        print(f"\nFLAKY {test} has passed alone. Its first log:")
        for report in self._failures[test]:
            sections = (f"--- {title}\n{text}" for title, text in report.sections)
            print(report.longreprtext, *sections, sep="\n", flush=True)
        with self._path.open("a") as file:
            file.write(f"{test}\n")
        return True


def register(config: pytest.Config) -> None:
    """Registers the plugin if `FLAKY_TESTS` is set. Workers and nested runs do not inherit that."""
    if path := os.environ.pop("FLAKY_TESTS", None):
        config.pluginmanager.register(Repeater(config, Path(path)))
