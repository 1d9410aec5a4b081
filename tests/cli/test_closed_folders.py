"""A file in a folder that the user may not enter does not count as absent."""

import errno
import os
from collections.abc import Callable
from pathlib import Path

import pytest

from kvstore.cli.client_file import read_client_file
from kvstore.datatools.archive.store import DirectoryStore
from kvstore.datatools.files.input_directory import PARQUET_SIGNATURE, InputDirectory
from kvstore.errors import ConfigurationError
from kvstore.local.new_node import was_admitted
from kvstore.local.state import LocalNode, has_cluster
from kvstore.security.certificates import CertificateAuthority
from tests.conftest import Command, error_line

type Close = Callable[[Path], None]


@pytest.fixture
def close(monkeypatch: pytest.MonkeyPatch) -> Close:
    """Returns a function that hides the status of a folder's content, even from root, and refuses
    to create folders in it."""

    def close_folder(folder: Path) -> None:
        def refuse(name: str, resolve: Callable[[str], str]) -> None:
            call = getattr(os, name)

            def refusing(path, *arguments, **options):
                reached = [os.path.join(os.getcwd(), str(path)), resolve(str(path))]
                if any(each.startswith(f"{folder}/") for each in reached):
                    raise PermissionError(errno.EACCES, "Permission denied", str(path))
                return call(path, *arguments, **options)

            monkeypatch.setattr(os, name, refusing)

        refuse("stat", os.path.realpath)
        refuse("lstat", str)
        refuse("mkdir", str)

    return close_folder


@pytest.fixture
def config(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The empty folder that stands for ~/.config."""
    monkeypatch.delenv("KVSTORE_CLIENT_CONFIG", raising=False)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    (tmp_path / "config").mkdir()
    return tmp_path / "config"


@pytest.mark.parametrize("closed", ["config/kvstore", "config", "dotfiles", "."])
def test_a_hidden_config_file_does_not_select_the_default_cluster(
    config: Path, close: Close, closed: str
) -> None:
    if closed == "dotfiles":
        (config / "kvstore").symlink_to(config.parent / "dotfiles" / "kvstore")
    else:
        (config / "kvstore").mkdir()
    close(config.parent / closed)
    with pytest.raises(PermissionError):
        read_client_file([])


def test_only_the_closed_home_of_another_user_counts_as_one_without_a_config_file(
    config: Path, monkeypatch: pytest.MonkeyPatch, close: Close
) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
    (config / "kvstore").mkdir()
    close(config / "kvstore")
    with pytest.raises(PermissionError):
        read_client_file([])
    close(config.parent)
    assert read_client_file([])[1] == {}


def test_another_users_link_into_a_closed_folder_is_no_config_file(
    config: Path, monkeypatch: pytest.MonkeyPatch, close: Close
) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
    config.rmdir()
    config.symlink_to("dotfiles/config")
    close(config.parent / "dotfiles")
    assert read_client_file([])[1] == {}


def test_a_link_to_itself_is_no_config_file(config: Path) -> None:
    (config / "kvstore").symlink_to("kvstore")
    assert read_client_file([])[1] == {}


def test_a_closed_working_directory_is_reported_in_one_line(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, command: Command, close: Close
) -> None:
    monkeypatch.chdir(tmp_path)
    close(tmp_path)
    assert "Permission denied" in error_line(command("certs", "create", "certs", "--nodes=n1"))


@pytest.mark.parametrize("names", [["ca.pem", "ca.key"], ["ca.pem"], ["ca.key"]])
def test_a_hidden_ca_is_not_replaced(tmp_path: Path, close: Close, names: list[str]) -> None:
    for name in names:
        (tmp_path / name).symlink_to(tmp_path / "vault" / name)
    close(tmp_path / "vault")
    with pytest.raises(ConfigurationError, match=f"{names[0]}: Permission denied"):
        CertificateAuthority.open(tmp_path)


@pytest.fixture
def table(tmp_path: Path) -> Path:
    """A directory with one file that begins like Parquet."""
    (tmp_path / "0.parquet").write_bytes(PARQUET_SIGNATURE)
    return tmp_path


@pytest.mark.parametrize("closed", ["_temporary", "_temporary/0"])
def test_hidden_unfinished_rows_stop_an_import(table: Path, close: Close, closed: str) -> None:
    (table / "_temporary/0").mkdir(parents=True)
    (table / "_temporary/0/1.parquet").touch()
    close(table / closed)
    with pytest.raises(PermissionError):
        InputDirectory(table)


def test_a_link_to_hidden_unfinished_rows_stops_an_import(table: Path, close: Close) -> None:
    (table / "_temporary").symlink_to(".staging/rows")
    close(table / ".staging")
    with pytest.raises(PermissionError):
        InputDirectory(table)


def test_a_file_or_a_cycle_of_links_is_no_folder_of_unfinished_rows(table: Path) -> None:
    (table / "_temporary").touch()
    assert InputDirectory(table).warnings == []
    (table / "_temporary").unlink()
    (table / "_temporary").mkdir()
    for name, target in {"a": ".", "b": ".", "up": ".."}.items():
        (table / "_temporary" / name).symlink_to(target)
    assert InputDirectory(table).warnings == []


def test_an_import_warns_of_a_skipped_file_that_is_hidden(table: Path, close: Close) -> None:
    (table / "_more").mkdir()
    (table / "_more/1.parquet").touch()
    close(table / "_more")
    (warning,) = InputDirectory(table).warnings
    assert warning.startswith("skipped _more/1.parquet")


def test_a_node_with_hidden_data_does_not_count_as_never_admitted(
    tmp_path: Path, close: Close
) -> None:
    node = LocalNode("n4", "127.0.0.1:1")
    assert not was_admitted(tmp_path, node)
    close(tmp_path / "n4")
    with pytest.raises(PermissionError):
        was_admitted(tmp_path, node)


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
