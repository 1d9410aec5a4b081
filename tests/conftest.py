"""What tests of several folders share: one cluster of real nodes, and the command line."""

from __future__ import annotations

import asyncio
import gc
import json
import os
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from dataclasses import dataclass
from typing import Any

import pytest
from hypothesis import HealthCheck, settings

from kvstore.cli.fast import short_call
from kvstore.cli.main import main
from kvstore.local import LocalCluster, plan
from kvstore.system import machine
from tests.compat import released
from tests.support import warm_nodes
from tests.support.solo_time import SoloLoop

# A shell has what it starts in the background ignore Ctrl-C, and commands would inherit that.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)

# Tests run beside others, so how long an example takes says nothing.
settings.register_profile("kvstore", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("kvstore")


@dataclass(frozen=True, slots=True)
class Finished:
    """A command that has run."""

    code: int
    out: bytes
    err: str


def pytest_collection() -> None:
    """Nothing that is collected becomes garbage, so nobody has to look for any meanwhile."""
    gc.disable()


def pytest_collection_finish() -> None:
    """Modules and thousands of tests stay until the end. To look through them again and again
    would take up to a tenth of the processor time."""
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
    """Runs the command line in this process: what `kvstore …` prints, and its exit code."""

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
    """The command line, untouched by the variables of whoever runs the tests."""
    for name in ("ENDPOINTS", "TIMEOUT", "OUTPUT"):
        monkeypatch.delenv(f"KVSTORE_{name}", raising=False)
    if not _has_real_nodes(request.node):
        monkeypatch.setattr(machine, "new_event_loop", SoloLoop)
    return Command(capsysbinary)


@pytest.fixture(scope="session", autouse=True)
def ports_of_this_worker() -> Iterator[None]:
    """Workers draw ports from shares of their own: else one could find a port free that the other
    has just given to a node that does not listen yet."""
    number = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
    workers = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
    free = [port for port in plan._outside_ephemeral() if port not in released.PORTS]
    share = free[number::workers]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(plan, "_outside_ephemeral", lambda: share)
        yield


@pytest.fixture(scope="session", autouse=True)
def nodes_that_start_warm(request: pytest.FixtureRequest) -> Iterator[None]:
    """Local clusters start their nodes without loading all modules again. Not for long rounds of
    faults, which want nodes as users have them."""
    is_short = any(each.get_closest_marker("chaos") is None for each in request.session.items)
    with warm_nodes.warm_nodes() if is_short else nullcontext():
        yield


@pytest.fixture
def cold_nodes() -> Iterator[None]:
    """In this test, nodes start as users start them."""
    with warm_nodes.cold_nodes():
        yield


@pytest.fixture(scope="session")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    """Three real nodes that tests share. Keys begin with the test's own prefix; nodes that a test
    ends it starts again."""
    with LocalCluster(data_dir=tmp_path_factory.mktemp("cluster")) as running:
        yield running


@pytest.fixture
def at_cluster(command: Command, cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch) -> Command:
    """The command line, pointed to the shared cluster."""
    monkeypatch.setenv("KVSTORE_ENDPOINTS", cluster.endpoints)
    monkeypatch.setenv("KVSTORE_TIMEOUT", "20")
    return command


@pytest.fixture
def patient_short_commands(monkeypatch: pytest.MonkeyPatch) -> None:
    """Short commands wait for a slow node, instead of leaving the call to the full client."""
    monkeypatch.setattr(short_call, "TIMEOUT_S", 30.0)
    monkeypatch.setattr(short_call, "_MAP_TIMEOUT_S", 30.0)


def status_when(command: Command, holds: Callable[[Any], bool]) -> Any:
    """What `kvstore status` says as soon as it does what is asked of it.

    No single answer is to be relied on: nodes are asked one beside the other, so that a partition
    whose leadership moves just then (a node that comes back takes over what the map gives it) seems
    to have no leader, and under load a node may not answer in time.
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
    """All nodes answered, and all partitions have a leader."""
    return bool(status["healthy"])


def one_sentence(finished: Finished) -> str:
    """What an error said: exactly one line, without a traceback, and nothing as a result."""
    lines = finished.err.splitlines()
    assert len(lines) == 1, finished.err
    assert lines[0].startswith("kvstore: ")
    assert finished.out == b""
    return lines[0].removeprefix("kvstore: ")


__all__ = ["Command", "Finished", "is_healthy", "one_sentence", "status_when"]
