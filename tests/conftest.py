"""Fixtures and helpers shared by several folders: a cluster of real nodes, and the CLI."""

import asyncio
import gc
import json
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
import structlog
from hypothesis import HealthCheck, settings

from kvstore.cli.main import main
from kvstore.local import LocalCluster
from kvstore.server.service.auth.caller_context import CALLER_CONTEXT
from kvstore.system import machine
from tests.support import (
    cpu_times,
    flaky_tests,
    nightly_tests,
    schedule,
    slow_tests,
    stages,
    surroundings,
    warm_nodes,
)
from tests.support.solo_time import SoloLoop

# A shell makes its background jobs ignore SIGINT, and the commands under test would inherit that.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)

surroundings.hide_client_settings()

# Tests run in parallel, so the duration of an example is meaningless.
settings.register_profile("kvstore", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("kvstore")


@dataclass(frozen=True, slots=True)
class Finished:
    """The exit code and output of a command."""

    code: int
    out: bytes
    err: str


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--longest-first", action="store_true", help="begin with the longest files")
    parser.addoption("--stage", choices=stages.NAMES, help="ignore the files of other stages")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    stage = config.getoption("--stage")
    if stage is None or not collection_path.match("test_*.py"):
        return None
    return None if stages.needs(stage, collection_path) else True


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "nightly: part of `make test-nightly`; see nightly.toml")
    config.pluginmanager.register(schedule)
    cpu_times.register(config)
    flaky_tests.register(config)


@pytest.hookimpl(tryfirst=True)  # before -m deselects
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    slow_tests.mark_slow(items)
    nightly_tests.mark_nightly(items)


def pytest_collection() -> None:
    """Disables the garbage collector while pytest collects tests, which produces no garbage."""
    gc.disable()


def pytest_collection_finish() -> None:
    """Freezes the modules and thousands of test items, which live until the end. Scanning them in
    every garbage collection would take up to a tenth of the CPU time."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(20_000)
    gc.enable()


def pytest_asyncio_loop_factories(
    item: pytest.Item,
) -> dict[str, Callable[[], asyncio.AbstractEventLoop]]:
    """Keeps the machine's load from causing timeouts. Tests of real nodes need the real clock."""
    return {"loop": asyncio.new_event_loop if _has_real_nodes(item) else SoloLoop}


def _has_real_nodes(item: pytest.Item) -> bool:
    return any(mark.name in ("process", "chaos") for mark in item.iter_markers())


class Command:
    """Runs `kvstore …` in this process, and returns its output and exit code."""

    def __init__(self, capture: pytest.CaptureFixture[bytes]) -> None:
        self._capture = capture

    def __call__(self, *arguments: str) -> Finished:
        self._capture.readouterr()
        code = main(arguments)
        out, err = self._capture.readouterr()
        return Finished(code, out, err.decode())


@pytest.fixture
def command(
    capsysbinary: pytest.CaptureFixture[bytes],
    monkeypatch: pytest.MonkeyPatch,
    request: pytest.FixtureRequest,
) -> Command:
    """The CLI, without the variables that point other tests to a cluster."""
    for name in ("ENDPOINTS", "TIMEOUT", "OUTPUT"):
        monkeypatch.delenv(f"KVSTORE_{name}", raising=False)
    if not _has_real_nodes(request.node):
        monkeypatch.setattr(machine, "new_event_loop", SoloLoop)
    return Command(capsysbinary)


@pytest.fixture
def without_collections() -> Iterator[None]:
    """Disables automatic garbage collection, so that reference cycles stay.

    Also freezes what earlier tests have left, so that `gc.get_objects` lists only new objects.
    They stay frozen, because `gc.unfreeze` would also undo `pytest_collection_finish`.
    """
    gc.freeze()
    gc.disable()
    yield
    gc.enable()


@pytest.fixture(scope="session", autouse=True)
def nodes_that_start_warm(request: pytest.FixtureRequest) -> Iterator[None]:
    """Lets local clusters start their nodes without importing all modules again. Not for long chaos
    runs, which need nodes started as in production."""
    is_short = any(each.get_closest_marker("chaos") is None for each in request.session.items)
    with warm_nodes.warm_nodes() if is_short else nullcontext():
        yield


@pytest.fixture(autouse=True)
def no_caller() -> None:
    """Forgets the last caller of an earlier simulation, whose event loops have no contexts."""
    CALLER_CONTEXT.set(None)


@pytest.fixture(autouse=True)
def log_of_this_test() -> Iterator[None]:
    """Undoes the log configuration of a node or gateway that runs in the test's process. That log
    goes to the test's captured stderr, which is closed afterwards, so no logger may cache it."""
    before, configure = structlog.get_config(), structlog.configure

    def without_cache(**options: object) -> None:
        configure(**options | {"cache_logger_on_first_use": False})

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(structlog, "configure", without_cache)
        yield
    if structlog.get_config()["logger_factory"] is not before["logger_factory"]:
        configure(**before)


@pytest.fixture
def cold_nodes() -> Iterator[None]:
    """In this test, nodes start as users start them."""
    with warm_nodes.cold_nodes():
        yield


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    """Three real nodes shared by the tests of one file. A test must use its own key prefix, and
    restart any node that it stops.

    The nodes exit after the file, because idle clusters in four workers take a third of a core.
    """
    with LocalCluster(partitions=16, data_dir=tmp_path_factory.mktemp("cluster")) as running:
        yield running


@pytest.fixture
def at_cluster(command: Command, cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch) -> Command:
    """The command line, pointed to the shared cluster."""
    monkeypatch.setenv("KVSTORE_ENDPOINTS", cluster.endpoints)
    monkeypatch.setenv("KVSTORE_TIMEOUT", "20")
    return command


def wait_for_status(command: Command, holds: Callable[[Any], bool]) -> Any:
    """Polls `kvstore status` until its JSON output satisfies `holds`, and returns that output.

    A single response is unreliable. Nodes are queried concurrently, so a partition appears
    leaderless during a leadership transfer (a restarted node takes back the partitions that the map
    assigns to it), and a node under load may not respond in time.
    """
    deadline_s = time.monotonic() + 30
    while True:
        finished = command("--output", "json", "status")
        assert finished.code == 0, finished.err
        status = json.loads(finished.out)
        if holds(status):
            return status
        assert time.monotonic() < deadline_s, status


def is_healthy(status: Any) -> bool:
    """Whether all nodes responded and all partitions have a leader."""
    return bool(status["healthy"])


def error_line(finished: Finished) -> str:
    """Returns the error message, after checking that it is exactly one line (so no traceback) and
    that standard output is empty."""
    lines = finished.err.splitlines()
    assert len(lines) == 1, finished.err
    assert lines[0].startswith("kvstore: ")
    assert finished.out == b""
    return lines[0].removeprefix("kvstore: ")


__all__ = ["Command", "Finished", "error_line", "is_healthy", "wait_for_status"]
