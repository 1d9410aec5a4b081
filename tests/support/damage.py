"""Corrupts a node's files as a failing disk would, given a file, a kind of damage and a seed."""

from enum import StrEnum, unique
from pathlib import Path
from random import Random
from typing import Final

from kvstore.server.commitlog.survey import LogSurveyor
from kvstore.system.real import SystemFileSystem

PAGE_BYTES: Final = 4096
_FLIPS: Final = 64


@unique
class DamageKind(StrEnum):
    """A way to damage a file."""

    FLIP = "bit flipped"
    FLIPS = f"{_FLIPS} bits flipped"
    ZEROED_PAGE = "page zeroed"
    TRUNCATED = "truncated"
    DELETED = "deleted"


@unique
class DamageTarget(StrEnum):
    """The file of a data directory, or the part of a file, that is damaged."""

    OLD_SEGMENT = "older log segment"
    LAST_SEGMENT = "last log segment"
    LOG_END = "end of the log"
    """The last batch written. No later data distinguishes damage to it from a torn write."""
    SPARE_SEGMENT = "spare log segment"
    LOG_MARK = "log mark"
    TABLE = "engine table"
    MANIFEST = "engine MANIFEST"
    CURRENT = "engine CURRENT"
    ENGINE_OTHER = "engine, other files"
    IDENTITY = "IDENTITY"
    OTHER = "other files"


def files_by_target(data: Path) -> dict[DamageTarget, list[Path]]:
    """Returns the files of a data directory that can be damaged, except those set aside."""
    segments = sorted((data / "log").glob("*.segment"))
    engine = sorted((data / "engine").iterdir()) if (data / "engine").exists() else []
    found: dict[DamageTarget, list[Path]] = {place: [] for place in DamageTarget}
    found[DamageTarget.OLD_SEGMENT] = segments[:-1]
    found[DamageTarget.LAST_SEGMENT] = found[DamageTarget.LOG_END] = segments[-1:]
    for path in sorted((data / "log").iterdir()):
        if path not in segments:
            is_spare = path.suffix == ".spare"
            found[DamageTarget.SPARE_SEGMENT if is_spare else DamageTarget.LOG_MARK].append(path)
    for path in engine:
        found[_engine_target(path.name)].append(path)
    for path in sorted(data.iterdir()):
        if path.is_file():
            place = DamageTarget.IDENTITY if path.name == "IDENTITY" else DamageTarget.OTHER
            found[place].append(path)
    return {place: paths for place, paths in found.items() if paths}


def _engine_target(name: str) -> DamageTarget:
    if name.endswith(".sst"):
        return DamageTarget.TABLE
    if name.startswith("MANIFEST"):
        return DamageTarget.MANIFEST
    return DamageTarget.CURRENT if name == "CURRENT" else DamageTarget.ENGINE_OTHER


def last_batch(data: Path) -> tuple[int, int, int]:
    """Locates the last complete batch in the commit log of a stopped node.

    Returns its number, and its start and end offsets in the last segment.
    """
    surveyor = LogSurveyor(SystemFileSystem(), str(data / "log"))
    begins = 0

    def note(_record: object, position: object) -> None:
        nonlocal begins
        begins = position.offset  # type: ignore[attr-defined]

    try:
        survey = surveyor.survey(note)
    finally:
        surveyor.close()
    last = survey.segments[-1]
    return last.last_batch or 0, begins, last.used


def damage(
    path: Path, kind: DamageKind, random: Random, within: tuple[int, int] | None = None
) -> str:
    """Corrupts or deletes a file, and returns a description. `within` limits the offsets."""
    if kind is DamageKind.DELETED:
        path.unlink()
        return f"{path.name} deleted"
    with path.open("r+b", buffering=0) as file:
        size = path.stat().st_size
        low, high = within or (0, size)
        if size == 0 or low >= high:
            return f"{path.name} is empty"
        if kind is DamageKind.TRUNCATED:
            length = random.randrange(low, high)
            file.truncate(length)
            return f"{path.name} cut to {length} of {size} bytes"
        if kind is DamageKind.ZEROED_PAGE:
            start = random.randrange(low, high) // PAGE_BYTES * PAGE_BYTES
            file.seek(start)
            file.write(bytes(min(PAGE_BYTES, size - start)))
            return f"{path.name}: page at {start} zeroed"
        count = 1 if kind is DamageKind.FLIP else _FLIPS
        offsets = [random.randrange(low, high) for _ in range(count)]
        for offset in offsets:
            file.seek(offset)
            (byte,) = file.read(1)
            file.seek(offset)
            file.write(bytes([byte ^ 1 << random.randrange(8)]))
        return f"{path.name}: {kind} from byte {min(offsets)} on"
