"""Decides which tests are `slow`, and so belong to `make test-slow` instead of `make test`.

A test that starts processes is slow, unless it is marked `smoke`. Any other test is slow if
`tests/durations.txt` lists its function. All tests in the files of `NEED_LARGE_PACKAGES` are slow
too.
"""

import re
from collections.abc import Iterable
from functools import cache
from pathlib import Path

import pytest

from tests.support import durations

ROOT = Path(__file__).parents[2]
_SLOW_MARKER = re.compile(r"\bmark\.(process|slow)\b")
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
        "client/typed/test_round_trips.py",
        "compat/test_rolling_upgrade.py",
        "hosts/test_cancel_scopes.py",
        "hosts/test_hosts.py",
        "http/test_connection.py",
        "http/test_listing.py",
        "http/test_unsent_body.py",
        "http/test_users.py",
        "process/test_traces.py",
        "redis/libraries/test_busy_workers.py",
        "redis/libraries/test_client_caches.py",
        "redis/libraries/test_django_and_celery.py",
        "redis/libraries/test_idle_workers.py",
        "redis/libraries/test_job_costs.py",
        "redis/libraries/test_job_queues.py",
    )
)
"""Files that import packages of the group `dev`, so `make test` cannot even collect them."""


@cache
def may_have_slow_tests(file: Path) -> bool:
    """Returns whether the test file `file` may have a slow test, without importing the file."""
    if file in NEED_LARGE_PACKAGES or file in _listed_files():
        return True
    return _SLOW_MARKER.search(file.read_text()) is not None


@cache
def _listed_files() -> frozenset[Path]:
    return frozenset(ROOT / durations.file_of(name) for name in durations.read())


def mark_slow(items: Iterable[pytest.Item]) -> None:
    """Adds the marker `slow` to the slow ones of `items`."""
    listed = durations.read()
    for item in items:
        marks = {mark.name for mark in item.iter_markers()}
        takes_long = "process" in marks or durations.function_of(item.nodeid) in listed
        if item.path in NEED_LARGE_PACKAGES or (takes_long and "smoke" not in marks):
            item.add_marker("slow")
        if marks & {"process", "slow"} and not may_have_slow_tests(item.path):
            raise pytest.UsageError(
                f"CI would never run {item.nodeid}: write its marker `pytest.mark.process` or"
                " `pytest.mark.slow` in its own file"
            )
