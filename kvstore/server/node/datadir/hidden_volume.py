"""Notices a data directory on an anonymous volume that hides a part of the user's own volume.

The image declares a volume at /var/lib/kvstore/data. If the user mounts one at /var/lib/kvstore,
the engine still creates that inner volume, and the data go with the container. The declaration must
stay, because containers without any mount keep their data in it through an upgrade.
"""

import os
import re
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from kvstore.errors import ConfigurationError
from kvstore.server.node.datadir.directory_layout import ENGINE_FOLDER, LOG_FOLDER
from kvstore.server.node.datadir.identity import IDENTITY_NAME

_MOUNT_TABLE: Final = Path("/proc/self/mountinfo")
_ANONYMOUS: Final = re.compile(r"/[0-9a-f]{64}/_data$|/volumes/[0-9a-f]{64}$")
"""The folder of a volume that has a random name: that of Docker and Podman, or of containerd."""
_ESCAPED: Final = re.compile(r"\\([0-7]{3})")


@dataclass(frozen=True, slots=True)
class _Mount:
    point: Path
    is_anonymous: bool
    can_keep_data: bool


def check_for_hidden_volume(data_dir: Path, mount_table: Path = _MOUNT_TABLE) -> str | None:
    """Returns a warning if `data_dir` has data that are not on the user's volume around it.

    Raises ConfigurationError if it has no data yet. Returns None if there is no such volume.
    """
    folder = Path(os.path.realpath(data_dir))
    by_point = {each.point: each for each in _mounts(mount_table)}
    around = [by_point[each] for each in (folder, *folder.parents[:-1]) if each in by_point]
    outer = next((each.point for each in around if each.can_keep_data), None)
    if outer is None or not around[0].is_anonymous:
        return None
    problem = (
        f"the data directory {data_dir} is not on your volume at {outer}, but on an anonymous"
        f" volume at {around[0].point}, which a new container does not get"
    )
    better = outer / "node"
    if not any(os.path.exists(folder / n) for n in (IDENTITY_NAME, LOG_FOLDER, ENGINE_FOLDER)):
        raise ConfigurationError(f"{problem}: set KVSTORE_DATA_DIR={better}")
    return (
        f"{problem}: before you remove this container, stop it, copy that directory to {better},"
        f" and set KVSTORE_DATA_DIR={better}"
    )


def _mounts(mount_table: Path) -> Iterator[_Mount]:
    """Yields this process's mounts (proc_pid_mountinfo(5)); none on other systems than Linux."""
    with suppress(OSError):
        for line in os.fsdecode(mount_table.read_bytes()).split("\n")[:-1]:
            root, point, options = line.split(" ")[3:6]
            is_anonymous = bool(_ANONYMOUS.search(root))
            is_durable = not is_anonymous and " - tmpfs " not in line
            point = _ESCAPED.sub(lambda found: chr(int(found[1], 8)), point)
            yield _Mount(Path(point), is_anonymous, is_durable and "rw" in options.split(","))
