"""A file in a folder that the user may not enter does not count as absent."""

from __future__ import annotations

import errno
import os
from collections.abc import Callable
from pathlib import Path

import pytest

from kvstore.cli.client_file import read_client_file
from kvstore.datatools.archive.store import DirectoryStore
from kvstore.local.state import has_cluster
from tests.conftest import Command, error_line

type Close = Callable[[Path], None]


@pytest.fixture
def close(monkeypatch: pytest.MonkeyPatch) -> Close:
    """Returns a function that hides the status of a folder's content, even from root."""
    stat = os.stat

    def close_folder(folder: Path) -> None:
        def refusing_stat(path, **options):
            if str(path).startswith(f"{folder}/"):
                raise PermissionError(errno.EACCES, "Permission denied", str(path))
            return stat(path, **options)

        monkeypatch.setattr(os, "stat", refusing_stat)

    return close_folder


def test_a_hidden_config_file_does_not_select_the_default_cluster(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, close: Close
) -> None:
    monkeypatch.delenv("KVSTORE_CLIENT_CONFIG", raising=False)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    (tmp_path / "kvstore").mkdir()
    close(tmp_path / "kvstore")
    with pytest.raises(PermissionError):
        read_client_file([])
    close(tmp_path)  # the home of another user
    assert read_client_file([])[1] == {}


def test_hidden_increments_are_not_reported_as_missing(tmp_path: Path, close: Close) -> None:
    (tmp_path / "increments" / "000000000").mkdir(parents=True)
    close(tmp_path / "increments")
    with DirectoryStore(tmp_path) as store:
        with pytest.raises(PermissionError):
            list(store.pages("increments", sized_after="z"))
        with pytest.raises(PermissionError):
            store.has("increments/000000000/a.increment")


def test_a_hidden_archive_is_not_called_a_file(
    tmp_path: Path, command: Command, close: Close
) -> None:
    close(tmp_path)
    finished = command("restore", str(tmp_path / "archive"), "--list")
    assert error_line(finished).endswith("archive: Permission denied")


def test_a_hidden_local_cluster_does_not_count_as_absent(tmp_path: Path, close: Close) -> None:
    assert not has_cluster(tmp_path)
    close(tmp_path)
    with pytest.raises(PermissionError):
        has_cluster(tmp_path)
