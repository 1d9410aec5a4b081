"""A pytest plugin that measures the CPU time of each test, with all processes that it starts.

If the variable `TEST_TIMES` names a file, each test appends a line to it: CPU seconds, wall
seconds, those without the test's waits for a core, its kind and its id. The kind is `process`,
`function`, or `unfinished` if it has not passed. `.ci/run` prints the costliest tests.
"""

import ctypes
import os
import platform
import struct
import sys
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.solo_time import unstalled_s

_PERF_EVENT_OPEN = {"x86_64": 298, "aarch64": 241}
_SOFTWARE, _TASK_CLOCK = 1, 1
_INHERIT, _EXCLUDE_KERNEL = 1 << 1, 1 << 5
_CLOSE_ON_EXEC = 1 << 3


def open_cpu_clock() -> Callable[[], float]:
    """Returns a clock of the CPU seconds of this thread, and of all threads and processes to come.

    This is the counter that `perf stat` calls task-clock. Unlike `os.times`, it includes processes
    that still run, and nodes that have outlived their parent. Where the system refuses the counter,
    the clock includes only the children that have exited.
    """
    counter = -1
    if sys.platform == "linux" and (number := _PERF_EVENT_OPEN.get(platform.machine())):
        # `perf_event_attr` in its first version. Users may only open counters without the kernel,
        # but the task clock ignores that flag.
        flags = _INHERIT | _EXCLUDE_KERNEL
        attributes = struct.pack("IIQ24xQ16x", _SOFTWARE, 64, _TASK_CLOCK, flags)
        arguments = map(ctypes.c_long, (0, -1, -1, _CLOSE_ON_EXEC))
        counter = ctypes.CDLL(None).syscall(ctypes.c_long(number), attributes, *arguments)
    if counter < 0:
        return lambda: sum(os.times()[:4])
    return lambda: struct.unpack("Q", os.read(counter, 8))[0] / 1e9


class Meter:
    """Adds `cpu_s` and `own_s` to each report of a test's setup, call and teardown."""

    def __init__(self) -> None:
        self._clock = open_cpu_clock()
        self._reported_s = self._reported_own_s = 0.0

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_logstart(self) -> None:
        self._reported_s, self._reported_own_s = self._clock(), unstalled_s()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self):
        report = yield
        before_s, self._reported_s = self._reported_s, self._clock()
        report.cpu_s = self._reported_s - before_s
        before_s, self._reported_own_s = self._reported_own_s, unstalled_s()
        report.own_s = self._reported_own_s - before_s
        return report


class Writer:
    """Appends a line to `path` for each test that has ended."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._reports: defaultdict[str, list[pytest.TestReport]] = defaultdict(list)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._reports[report.nodeid].append(report)
        if report.when != "teardown":
            return
        reports = self._reports.pop(report.nodeid)
        seconds = [
            sum(getattr(each, name, 0.0) for each in reports)  # a worker that crashed reports none
            for name in ("cpu_s", "duration", "own_s")
        ]
        kind = "process" if "process" in report.keywords else "function"
        if not all(each.passed or hasattr(each, "wasxfail") for each in reports):
            kind = "unfinished"
        with self._path.open("a") as file:
            print(*(f"{each:8.3f}" for each in seconds), f"{kind:10}", report.nodeid, file=file)


def register(config: pytest.Config) -> None:
    """Registers the plugins if `TEST_TIMES` is set. Workers measure, and their parent writes."""
    is_worker = hasattr(config, "workerinput")
    # Removed in the process that runs tests, so that a pytest which a test starts writes nothing.
    has_workers = not is_worker and config.getoption("numprocesses", None)
    path = os.environ.get("TEST_TIMES") if has_workers else os.environ.pop("TEST_TIMES", None)
    if path and not has_workers:
        config.pluginmanager.register(Meter())
    if path and not is_worker:
        config.pluginmanager.register(Writer(Path(path)))
