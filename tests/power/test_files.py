"""The small files that a later command relies on survive a power cut at any step."""

import errno
import os
from contextlib import suppress
from itertools import count
from pathlib import Path
from unittest.mock import Mock

import pytest

from kvstore.datatools.archive.store import DirectoryStore
from kvstore.durable import sync_directory
from kvstore.local import gateways
from kvstore.local.processes import ProcessIdentity
from kvstore.proof.chaos.power import ImageDisk, cut_power
from kvstore.security.certificates import create_certificates
from kvstore.security.tls_contexts import create_server_context


class PowerLost(BaseException):
    pass


def create_until_rename(number: int, certs: Path, *, is_flushed: bool) -> bool:
    """Stops `certs create` after a rename. Returns whether the command finished instead."""
    replace, renames = os.replace, count(1)

    def replace_and_stop(source: Path, target: Path) -> None:
        replace(source, target)
        if next(renames) == number:
            if is_flushed:
                sync_directory(target.parent)
            raise PowerLost

    with pytest.MonkeyPatch.context() as patch, suppress(PowerLost):
        patch.setattr(os, "replace", replace_and_stop)
        create_certificates(certs, ["n1"])
        return True
    return False


def load(certs: Path) -> None:
    create_server_context(certs / "ca.pem", certs / "n1.pem", certs / "n1.key", "1.3")


@pytest.mark.parametrize("is_flushed", [False, True])
def test_a_certificate_has_its_key_after_a_cut_at_any_step(
    disk: ImageDisk, is_flushed: bool
) -> None:
    certs = disk.folder / "new" / "certs"
    create_certificates(certs, ["n1"])
    steps = count(1)
    while not create_until_rename(next(steps), certs, is_flushed=is_flushed):
        cut_power([disk])
        load(certs)
    renewed = {each.name: each.read_bytes() for each in certs.iterdir()}
    assert set(renewed) == {"ca.pem", "ca.key", "n1.pem", "n1.key"}
    cut_power([disk])
    assert {name: (certs / name).read_bytes() for name in renewed} == renewed


@pytest.mark.parametrize("step", range(1, 6))
def test_an_interrupted_creation_of_the_ca_can_be_repeated(tmp_path: Path, step: int) -> None:
    assert not create_until_rename(step, tmp_path, is_flushed=False)
    create_certificates(tmp_path, ["n1"])
    load(tmp_path)


def test_certificates_are_written_where_links_are_not_supported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "symlink", Mock(side_effect=OSError(errno.EPERM, "as on FAT")))
    create_certificates(tmp_path, ["n1"])
    load(tmp_path)


def test_the_files_that_retention_deletes_stay_deleted(disk: ImageDisk) -> None:
    names = ["bases/old.backup", "increments/0/old.increment", "bases/new.backup"]
    with DirectoryStore(disk.folder) as store:
        for name in names:
            store.replace(name, b"data", None)
        store.delete(names[:2])
        cut_power([disk])
        assert [store.has(name) for name in names] == [False, False, True]


def test_a_local_gateway_keeps_its_prefix(disk: ImageDisk, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(gateways, "spawn", lambda *_: ProcessIdentity(0, "never"))
    gateways._launch(disk.folder / "gateway", [], 1, {"prefix": "shop/"})
    cut_power([disk])
    assert gateways._last_prefix(disk.folder / "gateway") == "shop/"
