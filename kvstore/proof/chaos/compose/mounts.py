"""Gives the nodes of a run mounts through which they cannot change the user's data."""

import os
import shutil
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path, PurePosixPath
from typing import Final

from kvstore.proof.chaos.compose.nodes import NodeService, host_path_of
from kvstore.proof.chaos.compose.users_file import Mount, Settings, UsersFile, mounts_of

_COPY_BYTES_MAX: Final = 4 << 20
_COPIES: Final = "copies"


class RunMounts:
    """The mounts of a run's nodes.

    | the user's mount | in the run |
    | --- | --- |
    | read-only, and it exists | the same; a volume is `external`, so that no cleanup deletes it |
    | a writable file, or a file of the node's settings in a writable folder | a copy |
    | any other folder or volume | a new volume |
    | anything else, such as a socket | left out |
    """

    def __init__(self, file: UsersFile, existing_volumes: Collection[str]) -> None:
        self._file = file
        self._existing_volumes = existing_volumes
        self._new_volumes: dict[tuple[str, str], str] = {}
        """The keys of the new volumes, by the source and subpath that each replaces."""
        self._copies: dict[Path, str] = {}
        """The paths of the copies in the project's folder, by their originals."""
        self.volumes: Final[dict[str, Settings]] = {}
        """The section `volumes` of the run's project."""
        self.replaced: Final[dict[str, None]] = {}
        """The user's folders and volumes for which the run has new volumes."""
        self.left_out: Final[dict[str, None]] = {}

    def add(self, node: NodeService) -> list[Settings]:
        """Returns the `volumes` of the node's service in the run's project."""
        entries = [self._replace(node, mount) for mount in mounts_of(node.service)]
        by_target = {entry["target"]: entry for entry in entries if entry is not None}
        emptied = self.new_volume_targets(list(by_target.values()))
        for path in node.settings.files:
            source = host_path_of(node.service, path)
            if source and _can_copy(source) and any(map(path.is_relative_to, emptied)):
                by_target.setdefault(str(path), self._copy(source, path))
        return list(by_target.values())

    def new_volume_targets(self, entries: Collection[Settings]) -> list[PurePosixPath]:
        """Returns where those `entries` of a service are mounted that are new volumes."""
        new = self._new_volumes.values()
        return [PurePosixPath(each["target"]) for each in entries if each.get("source") in new]

    def write_copies(self, folder: Path) -> None:
        """Copies the mounted files into the project's `folder`. Raises OSError."""
        (folder / _COPIES).mkdir(exist_ok=True)
        for original, name in self._copies.items():
            shutil.copy(original, folder / name)
            with suppress(PermissionError):  # only root may, and a node's user must read the copy
                found = original.stat()
                os.chown(folder / name, found.st_uid, found.st_gid)

    def _replace(self, node: NodeService, mount: Mount) -> Settings | None:
        if mount.kind == "tmpfs":
            return {"type": "tmpfs", "target": str(mount.target)}
        if mount.kind == "volume":
            name = self._file.volume_name(mount.source)
            is_shared = mount.is_read_only and mount.source and name in self._existing_volumes
            return self._external(mount, name) if is_shared else self._new_volume(node, mount)
        entry = self._replace_bind(node, mount) if mount.kind == "bind" else None
        if entry is None:
            self.left_out[mount.source] = None
        return entry

    def _replace_bind(self, node: NodeService, mount: Mount) -> Settings | None:
        is_folder = os.path.isdir(mount.source)
        if mount.is_read_only and (is_folder or os.path.isfile(mount.source)):
            return _entry("bind", mount.source, mount.target) | {"read_only": True}
        if is_folder or not os.path.exists(mount.source):  # Docker would create a missing folder
            return self._new_volume(node, mount)
        path = Path(mount.source)
        return self._copy(path, mount.target) if _can_copy(path) else None

    def _external(self, mount: Mount, name: str) -> Settings:
        key = f"users-{mount.source}"
        self.volumes[key] = {"external": True, "name": name}
        # Without `nocopy`, Docker fills an empty volume with the image's files.
        options = {"nocopy": True, **({"subpath": mount.subpath} if mount.subpath else {})}
        return _entry("volume", key, mount.target) | {"read_only": True, "volume": options}

    def _new_volume(self, node: NodeService, mount: Mount) -> Settings:
        original = (mount.source, mount.subpath) if mount.source else (node.name, str(mount.target))
        key = self._new_volumes.setdefault(original, f"new-{len(self._new_volumes) + 1}")
        self.volumes[key] = {}
        if mount.source:
            self.replaced[mount.source] = None
        return _entry("volume", key, mount.target)

    def _copy(self, original: Path, target: PurePosixPath) -> Settings:
        name = self._copies.setdefault(original, f"{_COPIES}/{len(self._copies) + 1}")
        return _entry("bind", f"./{name}", target)


def _entry(kind: str, source: str, target: PurePosixPath) -> Settings:
    return {"type": kind, "source": source, "target": str(target)}


def _can_copy(path: Path) -> bool:
    return os.path.isfile(path) and path.stat().st_size <= _COPY_BYTES_MAX
