"""A pytest plugin that leaves out the client's tests that cannot run under Wine."""

import signal
from pathlib import Path

import pytest

_CLIENT = Path(__file__).parents[1] / "client"
_IGNORED_FILES = (
    # These import the modules of a node.
    "lock/test_acquiring_write.py",
    "test_time_constants.py",
    "transport/test_relays.py",
    "txn/test_receipts.py",
    # Windows has no fork.
    "sync/test_forks.py",
    # These need packages that the Windows Python does not get: trio, which fails under Wine, and
    # libraries for data frames.
    "test_trio.py",
    "typed/test_round_trips.py",
)
_SKIPPED_TESTS = {
    "test_parent_and_child_of_a_fork_read_at_the_same_time": "Windows has no fork",
    "test_parent_and_child_can_both_make_calls_after_a_fork": "Windows has no fork",
    "test_a_child_cannot_use_the_watch_of_its_parent_but_can_resume_from_its_cursor": (
        "Windows has no fork"
    ),
    "test_an_async_watch_raises_in_a_forked_child": "Windows has no fork",
    "test_ctrl_c_ends_a_loop_that_waits_and_loses_nothing": "os.kill cannot send Ctrl-C",
    "test_views_are_kept_alive_while_the_reader_pauses": "it counts timers shorter than a tick",
}


def pytest_configure() -> None:
    """Tests raise SIGUSR1 only to run a signal handler, so any other signal will do."""
    signal.SIGUSR1 = signal.SIGBREAK


def pytest_ignore_collect(collection_path: Path) -> bool | None:
    return collection_path in [_CLIENT / name for name in _IGNORED_FILES] or None


def pytest_collection_modifyitems(items: list[pytest.Function]) -> None:
    for item in items:
        if reason := _SKIPPED_TESTS.get(item.originalname):
            item.add_marker(pytest.mark.skip(reason=reason))
