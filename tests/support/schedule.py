"""A pytest plugin that tells tests with a real clock from others, for `.ci/run` to overlap them.

A test with the marker `no_clock` is pure, or runs in virtual time. It passes however rarely it gets
a core, so it can run at the lowest priority. Any other test counts as one with a real clock.
"""

import inspect
import os
import signal
import zlib
from pathlib import Path

import pytest

from tests.support import durations
from tests.support.solo_time import unstalled_s

TESTS = Path(__file__).parents[1]
_FOLDERS_WITHOUT_CLOCK = tuple(
    f"tests/{name}/"
    for name in (
        "cluster",
        "codec",
        "commitlog",
        "control",
        "costs",
        "datatools/mirror",
        "replica",
        "simulation",
        "storage/apply",
        "storage/state",
    )
)
_MODULES_THAT_WAIT = {"socket", "subprocess", "threading", "time"}


def is_in_folder_without_clock(file: Path) -> bool:
    return any(file.is_relative_to(TESTS.parent / each) for each in _FOLDERS_WITHOUT_CLOCK)


def needs_no_clock(item: pytest.Function) -> bool:
    """Whether the test is in a folder of pure or simulated tests, and shows no sign of waiting."""
    return (
        item.nodeid.startswith(_FOLDERS_WITHOUT_CLOCK)
        and not any(mark.name in ("process", "chaos") for mark in item.iter_markers())
        and not inspect.iscoroutinefunction(item.function)
        and _MODULES_THAT_WAIT.isdisjoint(vars(item.module))
    )


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector: pytest.Collector):
    """The workers of a session collect each file in turn. In a new checkout, all would otherwise
    compile it and its imports at once, which costs three times as much as loading the bytecode."""
    config = collector.config
    is_shared = hasattr(config, "workerinput") and config.option.basetemp
    if not (is_shared and isinstance(collector, pytest.Module) and hasattr(os, "lockf")):
        return (yield)
    with (Path(config.option.basetemp).parent / "collecting").open("wb") as locks:
        locks.seek(zlib.crc32(collector.nodeid.encode()))  # a byte for each file
        os.lockf(locks.fileno(), os.F_LOCK, 1)
        return (yield)


@pytest.hookimpl(tryfirst=True)  # before -m deselects
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Function]) -> None:
    for item in filter(needs_no_clock, items):
        item.add_marker("no_clock")
    if config.getoption("--longest-first"):
        seconds = durations.long_files()
        items.sort(key=lambda item: -seconds.get(durations.file_of(item.nodeid), 0))


@pytest.hookimpl(wrapper=True, optionalhook=True)
def pytest_timeout_set_timer(item: pytest.Item, settings):
    """The timeout of a test without a clock does not count its waits for a core."""
    is_set = yield
    if not item.get_closest_marker("no_clock"):
        return is_set
    expire, end_s = signal.getsignal(signal.SIGALRM), unstalled_s() + settings.timeout

    def expire_or_extend(*alarm: object) -> None:
        if (left_s := end_s - unstalled_s()) > 0.001:
            signal.setitimer(signal.ITIMER_REAL, left_s)
        else:
            expire(*alarm)

    if callable(expire):
        signal.signal(signal.SIGALRM, expire_or_extend)
    return is_set
