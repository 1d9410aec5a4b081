"""The fault disk-full fills a disk, even while the node on that disk keeps writing."""

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from kvstore.errors import ConfigurationError
from kvstore.proof.chaos.machine import SmallDisks, why_disks_unavailable


@pytest.fixture
def disks(tmp_path: Path) -> Iterator[SmallDisks]:
    """Disks, of which one is mounted at `tmp_path / "disk"`."""
    if reason := why_disks_unavailable():
        pytest.skip(reason)
    made = SmallDisks()
    try:
        made.mount(tmp_path / "disk")
    except ConfigurationError as problem:  # Root in a container may lack the capability.
        pytest.skip(str(problem))
    yield made
    made.unmount()


def test_a_disk_is_filled_although_the_node_takes_space_that_was_just_free(
    disks: SmallDisks, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder, statvfs = tmp_path / "disk", os.statvfs

    def statvfs_and_write(path: Path) -> os.statvfs_result:
        found = statvfs(path)
        with suppress(OSError), (folder / "log").open("ab", buffering=0) as log:
            log.write(bytes(64 << 10))
        return found

    monkeypatch.setattr(os, "statvfs", statvfs_and_write)
    disks.fill(folder)
    assert statvfs(folder).f_bavail == 0
    disks.free_space(folder)
    assert statvfs(folder).f_bavail > 0
