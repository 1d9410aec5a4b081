"""Finds the user's data in the output of `docker compose config`, of Compose 1 or Compose 2."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from pathlib import Path, PurePosixPath
from typing import Final

_IMAGE_FOLDER: Final = "/var/lib/kvstore"
"""Contains the data directory, unless KVSTORE_DATA_DIR names another."""


def existing_data(config: str, existing_volumes: Collection[str]) -> Iterator[str]:
    """Describes the volumes and data folders that a new project of `config` would change or delete.

    Compose separates projects only by putting a project's name before those of its volumes.
    """
    volumes = _entries(config, "volumes")
    written = set()
    for service in _entries(config, "services").values():
        if re.search(r"^    profiles:", service, re.MULTILINE):  # the run enables no profile
            continue
        data_dir = _value(service, "KVSTORE_DATA_DIR") or _IMAGE_FOLDER
        for source, target in _writable_mounts(service):
            written.add(source)
            folder = _value(volumes[source], "device") if source in volumes else source
            has_data = _overlap(target, data_dir) or _overlap(target, _IMAGE_FOLDER)
            if has_data and folder.startswith("/") and _may_have_files(folder):
                yield f"folder {folder}"
    for key, volume in volumes.items():
        name = _value(volume, "name")
        # `down --volumes` deletes even a read-only volume, unless the volume is external.
        if name in existing_volumes and (key in written or _value(volume, "external") != "true"):
            yield f"volume {name}"


def _entries(config: str, section: str) -> dict[str, str]:
    """Returns the text of each entry of a top-level `section`, by key."""
    text = "".join(re.findall(rf"^{section}:\n((?: .*\n|\n)*)", config, re.MULTILINE))
    entries = re.findall(r"^  (\S+):(.*\n(?:   .*\n|\n)*)", text, re.MULTILINE)
    return {key.strip("'\""): entry for key, entry in entries}


def _value(text: str, key: str) -> str:
    found = re.search(rf"^ *{key}: (.+)", text, re.MULTILINE)
    return found[1].strip("'\"") if found else ""


def _writable_mounts(service: str) -> Iterator[tuple[str, str]]:
    """Yields the source and target of each mount, in short or long syntax, unless read-only."""
    mounts = "".join(re.findall(r"^    volumes:\n((?:    [ -].*\n)*)", service, re.MULTILINE))
    for mount in re.split(r"^ +- ", mounts, flags=re.MULTILINE)[1:]:
        if target := _value(mount, "target"):
            if _value(mount, "read_only") != "true":
                yield _value(mount, "source"), target
        else:
            source, target, mode, *_ = [*" ".join(mount.split()).strip("'\"").split(":"), "", ""]
            if target and "ro" not in mode.split(","):
                yield source, target


def _overlap(one: str, other: str) -> bool:
    return PurePosixPath(one).is_relative_to(other) or PurePosixPath(other).is_relative_to(one)


def _may_have_files(folder: str) -> bool:
    try:
        return any(Path(folder).iterdir())
    except OSError as problem:  # the folder may belong to the containers' user
        return not isinstance(problem, FileNotFoundError | NotADirectoryError)
