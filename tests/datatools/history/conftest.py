"""Connects the commands to a model of a cluster, and keeps them away from the default endpoint."""

import asyncio
import time
from types import SimpleNamespace

import pytest

from kvstore.cli.history import source
from kvstore.cli.options import Options
from kvstore.datatools.archive.names import format_time
from kvstore.datatools.history import later_writes
from kvstore.datatools.history import undo as undo_module
from tests.datatools.history.model import Model, ModelStream


@pytest.fixture
def command(command, monkeypatch):
    """The CLI. A command that is given no endpoints fails the test, because it would reach the
    developer's own cluster."""
    monkeypatch.setattr(
        Options, "find_endpoints", lambda self: self.endpoints or pytest.fail("no endpoints")
    )
    return command


@pytest.fixture
def empty_model(command, tmp_path, monkeypatch):
    """A model without a base. It is the cluster, the clock and the backup of `command`."""

    def wait_for_backup(*_arguments):
        if model.dirty:
            model.mark()
        return True

    model = Model(tmp_path / "the archive")
    monkeypatch.setenv("KVSTORE_BACKUP", str(model.folder))
    monkeypatch.setattr(time, "time", lambda: model.time_ms / 1000)
    monkeypatch.setattr(time, "time_ns", lambda: model.time_ms * 1_000_000)
    monkeypatch.setattr(Options, "run_transfer", lambda _self, work: asyncio.run(work(model)))
    monkeypatch.setattr(source, "_ask_cluster", lambda *_arguments: (model.cluster_id, None))
    monkeypatch.setattr(source, "_wait", wait_for_backup)
    monkeypatch.setattr(later_writes, "ChangedKeys", ModelStream)
    return model


@pytest.fixture
def in_seconds(empty_model, monkeypatch):
    """A model with a mark each second. Its TTLs do not run while a command does."""
    empty_model.step_ms = 1000
    clock = SimpleNamespace(time_ns=time.time_ns, monotonic=time.time)
    monkeypatch.setattr(undo_module, "time", clock)
    return empty_model


@pytest.fixture
def model(empty_model):
    """Two accounts, and a mistaken transfer that the next mark will have."""
    empty_model.put(b"a", b"10")
    empty_model.put(b"b", b"10")
    empty_model.base()
    empty_model.put(b"a", b"5")
    empty_model.put(b"b", b"15")
    return empty_model


@pytest.fixture
def undo(command):
    """Runs `kvstore undo --all`, with times in milliseconds."""

    def run(since_ms, until_ms=None, *options, yes=True):
        times = {"--since": since_ms, "--until": until_ms}
        span = [f"{name}={format_time(at)}" for name, at in times.items() if at is not None]
        return command("undo", "--all", *span, *options, *["--yes"] * yes)

    return run


@pytest.fixture
def answer(monkeypatch):
    """Makes a terminal answer `text` to the next question, after running `meanwhile`."""

    def prepare(text, meanwhile=lambda: None):
        def readline():
            meanwhile()
            return text

        monkeypatch.setattr("sys.stdin", SimpleNamespace(isatty=lambda: True, readline=readline))

    return prepare
