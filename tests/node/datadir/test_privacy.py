"""Only the node's user can read the data directory, whoever created it."""

import os
import stat
from pathlib import Path

from kvstore.server.node.datadir.privacy import make_private


def modes(folder: Path) -> set[str]:
    return {oct(stat.S_IMODE(path.stat().st_mode)) for path in (folder, *folder.rglob("*"))}


def test_make_private_removes_the_permissions_of_group_and_others(tmp_path: Path) -> None:
    data = tmp_path / "data"
    (data / "log").mkdir(parents=True, mode=0o777)
    for name in ("IDENTITY", "log/0001"):
        (data / name).write_text("secret")
        (data / name).chmod(0o644)
    data.chmod(0o755)
    (data / "log").chmod(0o777)
    assert make_private(data) == 4
    assert modes(data) == {"0o700", "0o600"}
    assert make_private(data) == 0


def test_make_private_does_not_follow_symlinks_out_of_the_directory(tmp_path: Path) -> None:
    outside = tmp_path / "outside"
    outside.write_text("somebody's")
    outside.chmod(0o644)
    data, name = tmp_path / "disk", tmp_path / "data"
    data.mkdir(mode=0o755)
    (data / "link").symlink_to(outside)
    os.symlink(data, name)
    make_private(name)
    assert oct(outside.stat().st_mode)[-3:] == "644"
    assert oct(data.stat().st_mode)[-3:] == "700"
