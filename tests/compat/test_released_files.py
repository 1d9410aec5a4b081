"""The small files in a release's data directories keep their meaning. No node runs for this."""

import json
import tarfile
from pathlib import Path

import pytest

from kvstore.cluster.ids import group_of
from kvstore.codec.routing import partition_for
from kvstore.datatools.archive.store import DirectoryStore
from kvstore.datatools.archive.tail import Tail
from kvstore.datatools.archive.timeline import Timeline
from kvstore.server.node.clocks_file import load_clocks
from kvstore.server.node.outdated.files import is_left_behind, read_watermarks
from kvstore.system.real import SystemFileSystem
from tests.compat.released import V0_16, Release, for_releases_since
from tests.conftest import Command
from tests.datatools.archive.conftest import state_at

FILES = SystemFileSystem()


def _log_folders(release: Release, name: str, folder: Path) -> list[Path]:
    """Unpacks the small files of a stored cluster, and returns the folder `log` of each node."""
    with tarfile.open(release.folder / f"{name}.tar.xz") as archive:
        for member in archive:
            if member.size < 1 << 20:
                archive.extract(member, folder, filter="data")
    return sorted(folder.glob("c/*/data/log"))


@for_releases_since(V0_16)
def test_the_clocks_of_a_release_lead_back_to_the_time_of_a_write(
    release: Release, tmp_path: Path
) -> None:
    session = release.read("more")["long_session"]
    *_, expiry_ms = release.records()[b"session/long".hex()]
    clock_ms = expiry_ms - 1000 * session["ttl_s"]
    logs = _log_folders(release, "cluster", tmp_path)
    assert len(logs) == 4
    for log in logs:
        assert json.loads((log.parent / "IDENTITY").read_text())["format"] == release.level + 2
        assert read_watermarks(FILES, str(log)).logs
    group = group_of(partition_for(b"session/long", 4))
    readings = [load_clocks(FILES, str(log)).get(group) for log in logs]
    written_s = [(clock_ms + each.offset_ms) / 1000 for each in readings if each]
    assert len(written_s) >= 3  # a node may keep the reading of a partition that has moved away
    assert written_s == [pytest.approx(session["written_s"], abs=12)] * len(written_s)


@for_releases_since(V0_16, having="left_behind.tar.xz")
def test_a_node_that_a_release_has_left_behind_is_recognized(
    release: Release, tmp_path: Path
) -> None:
    logs = _log_folders(release, "left_behind", tmp_path)
    assert [is_left_behind(FILES, str(log)) for log in logs] == [True, False, False]


def test_a_continuous_backup_with_watermarks_and_an_index_of_users_opens_whole(
    command: Command, tmp_path: Path
) -> None:
    with tarfile.open(Path(__file__).with_name("unreleased") / "archive.tar.xz") as archive:
        archive.extractall(tmp_path, filter="data")
    folder = tmp_path / "archive"
    assert command("restore", str(folder), "--check").code == 0
    assert state_at(folder, None, tmp_path / "state") == {b"archived": b"step 2"}
    assert len(Tail.load(Timeline(DirectoryStore(folder))).position.watermarks) == 1
    max(folder.glob("users/*.users")).unlink()
    assert command("restore", str(folder), "--check").code == 1
