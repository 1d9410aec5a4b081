"""A cut loses exactly what was not synced, and only ever hits the disk's own image."""

import os
from contextlib import closing
from pathlib import Path

import pytest

from kvstore.durable import write_durably
from kvstore.errors import ConfigurationError, InvariantViolation
from kvstore.proof.chaos.faults import describe_skipped_kinds, parse_fault_kinds, select_fault_kinds
from kvstore.proof.chaos.local_target import LocalTarget
from kvstore.proof.chaos.machine import SmallDisks
from kvstore.proof.chaos.power import ImageDisk, cut_power


def test_a_cut_keeps_what_was_synced_and_loses_the_rest(disk: ImageDisk) -> None:
    file, found = disk.folder / "file", set()
    for _ in range(3):  # any program's `sync` may save one of the writes
        write_durably(file, b"synced")
        with file.open("r+b") as opened:
            opened.write(b"cached")
        cut_power([disk])
        found.add(file.read_bytes())
    assert found - {b"cached"} == {b"synced"}


@pytest.mark.parametrize("swapped", ["folder", "_image"])
def test_no_disk_is_cut_if_one_is_another_image(
    disk: ImageDisk, tmp_path: Path, swapped: str
) -> None:
    with closing(ImageDisk(tmp_path / "other", disk.kind)) as other:
        setattr(disk, swapped, getattr(other, swapped))
        with pytest.raises(InvariantViolation, match="is not the image"):
            cut_power([other, disk])
        for name in ("disk", "other"):
            write_durably(tmp_path / name / "file", b"the disk still works")


def test_no_child_process_keeps_an_image_in_memory(disk: ImageDisk) -> None:
    assert not os.get_inheritable(disk._image)


def test_an_image_can_be_filled(disk: ImageDisk) -> None:
    SmallDisks().fill(disk.folder)
    with pytest.raises(OSError, match="No space"):
        write_durably(disk.folder / "file", bytes(64 << 10))


def test_without_root_the_faults_are_skipped_with_a_reason(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    target, kinds = LocalTarget(), parse_fault_kinds("power-cut,power-cut-all")
    assert set(kinds).isdisjoint(select_fault_kinds(target, None))
    assert any("power-cut-all, power-cut: " in each for each in describe_skipped_kinds(target))
    with pytest.raises(ConfigurationError, match=r"root|Linux"):
        select_fault_kinds(target, kinds)
