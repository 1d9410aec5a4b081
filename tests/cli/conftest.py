"""A fake cluster, and the command line pointed to it."""

import io
from collections.abc import Callable, Iterator
from tempfile import TemporaryFile

import pytest

from tests.client.background import BackgroundCluster, in_background
from tests.conftest import Command


@pytest.fixture
def background() -> Iterator[BackgroundCluster]:
    with in_background() as background:
        yield background


@pytest.fixture
def kvstore(
    command: Command, background: BackgroundCluster, monkeypatch: pytest.MonkeyPatch
) -> Command:
    """The command line, pointed to a fake cluster."""
    monkeypatch.setenv("KVSTORE_ENDPOINTS", ",".join(background.cluster.endpoints))
    monkeypatch.setenv("KVSTORE_TIMEOUT", "20")
    return command


@pytest.fixture
def standard_input(monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[bytes], None]]:
    """Returns a function that sets the content of standard input."""
    with TemporaryFile() as file:
        text = io.TextIOWrapper(file)  # dropping it would close the file

        def give(data: bytes) -> None:
            file.write(data)
            file.seek(0)
            monkeypatch.setattr("sys.stdin", text)

        yield give
