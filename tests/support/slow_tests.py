"""Decides which tests are `slow`, and so belong to `make test-slow` instead of `make test`.

A test that starts processes is slow, unless it is marked `smoke`. Any other test is slow if
`tests/slow.txt` lists its function. `make slow-list` writes that list from a timed run. All tests
in the files of `NEED_LARGE_PACKAGES` are slow too.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
LIST = ROOT / "tests/slow.txt"
FUNCTION_S_MAX = 0.5
"""A function is listed if its cases take longer together, with their fixtures."""
NEED_LARGE_PACKAGES = frozenset(
    ROOT / "tests" / name
    for name in (
        "datatools/archive/test_celery.py",
        "datatools/archive/test_s3.py",
        "datatools/archive/test_s3_responses.py",
        "cli/files/test_row_parquet.py",
        "cli/files/test_table_writers.py",
        "client/test_traces.py",
        "client/test_trio.py",
        "compat/test_rolling_upgrade.py",
        "hosts/test_cancel_scopes.py",
        "hosts/test_hosts.py",
        "http/test_unsent_body.py",
        "http/test_users.py",
        "process/test_traces.py",
        "redis/libraries/test_busy_celery.py",
        "redis/libraries/test_client_caches.py",
        "redis/libraries/test_django_and_celery.py",
        "redis/libraries/test_idle_workers.py",
        "redis/libraries/test_job_costs.py",
        "redis/libraries/test_job_queues.py",
    )
)
"""Files that import packages of the extra `dev`, so `make test` cannot even collect them."""


def _function_of(node_id: str) -> str:
    return node_id.partition("[")[0]


def _exists(function: str) -> bool:
    path, *_, name = function.split("::")
    return (ROOT / path).exists() and name in (ROOT / path).read_text()


def mark_slow(items: Iterable[pytest.Item]) -> None:
    """Adds the marker `slow` to the slow ones of `items`."""
    listed = set(LIST.read_text().split())
    for item in items:
        marks = {mark.name for mark in item.iter_markers()}
        takes_long = "process" in marks or _function_of(item.nodeid) in listed
        if item.path in NEED_LARGE_PACKAGES or (takes_long and "smoke" not in marks):
            item.add_marker("slow")


class Recorder:
    """A pytest plugin that updates the list. A test that does not run keeps its entry."""

    def __init__(self) -> None:
        self._seconds: defaultdict[str, float] = defaultdict(float)
        self._passed: set[str] = set()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        function = _function_of(report.nodeid)
        if "process" not in report.keywords:
            self._seconds[function] += report.duration
        if report.when == "call" and report.passed:
            self._passed.add(function)

    def pytest_sessionfinish(self) -> None:
        timed = {name: self._seconds[name] for name in self._passed}
        kept = [name for name in LIST.read_text().split() if name not in timed and _exists(name)]
        slow = [name for name, seconds in timed.items() if seconds > FUNCTION_S_MAX]
        LIST.write_text("".join(f"{name}\n" for name in sorted(kept + slow)))
