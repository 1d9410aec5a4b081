"""The files `watermarks`, `outdated` and `left-behind` (docs/internals/format-data-directory.md).

All are in the folder of the commit log, because they describe that log. So a recovery or a rebuild
discards them with the log.
"""

import posixpath
from collections.abc import Mapping
from dataclasses import astuple, dataclass, field
from typing import Final

import structlog

from kvstore.cluster.ids import GroupId, ReplicaId
from kvstore.cluster.watermarks import LogStart, Run, Watermark
from kvstore.server.node.datadir.checksummed_file import (
    DamagedFile,
    decode_with_checksum,
    encode_with_checksum,
    read_file,
    write_file,
)
from kvstore.system.environment import FileSystem

WATERMARKS_NAME: Final = "watermarks"
OUTDATED_NAME: Final = "outdated"
_LEFT_BEHIND_NAME: Final = "left-behind"
_WATERMARKS_BYTES_MAX: Final = 4 << 20

type WriteNote = tuple[int, int, int]
"""The term and index of a log's last entry that may be a client's write, and the index up to which
that is known."""

_log: Final = structlog.get_logger("kvstore.node")


@dataclass(frozen=True, slots=True)
class LogRuns:
    """The runs in which the log of one group has changed."""

    term: int = 0
    """The log's last term when the node started."""
    term_run: int = 0
    """The run in which that term has begun, or a later one if that is unknown."""
    written_run: int = 0
    """The last run in which a client has changed a key."""


@dataclass(frozen=True, slots=True)
class SavedWatermarks:
    """The node's own runs, and the watermarks of its peers."""

    runs: tuple[Run, ...] = ()
    served_run: int = 0
    peers: Mapping[ReplicaId, Watermark] = field(default_factory=dict)
    logs: Mapping[GroupId, LogRuns] | None = None
    """None if an older release has written the file."""
    starts: Mapping[GroupId, tuple[LogStart, ...]] = field(default_factory=dict)
    writes: Mapping[GroupId, WriteNote] = field(default_factory=dict)
    updates_clocks: bool = True
    """Whether the release that saved these keeps the file `clocks` up to date."""


def read_watermarks(files: FileSystem, log_folder: str) -> SavedWatermarks:
    """Returns the saved watermarks, or none if the file is missing or damaged. Raises OSError."""
    path = posixpath.join(log_folder, WATERMARKS_NAME)
    if not files.exists(path):
        return SavedWatermarks()
    try:
        fields = decode_with_checksum(read_file(files, path, _WATERMARKS_BYTES_MAX))
    except DamagedFile as problem:
        _log.warning("the saved watermarks are ignored", file=path, reason=str(problem))
        return SavedWatermarks()
    logs = fields.get("logs")
    return SavedWatermarks(
        tuple(Run(*run) for run in fields["runs"]),
        fields["served_run"],
        {ReplicaId(int(peer)): Watermark(*each) for peer, each in fields["peers"].items()},
        logs and {GroupId(int(group)): LogRuns(*each) for group, each in logs.items()},
        {
            GroupId(int(group)): tuple(LogStart(*start) for start in each)
            for group, each in fields.get("starts", {}).items()
        },
        {GroupId(int(group)): tuple(each) for group, each in fields.get("writes", {}).items()},
        updates_clocks=fields.get("updates_clocks", False),
    )


def write_watermarks(files: FileSystem, log_folder: str, saved: SavedWatermarks) -> None:
    """Durably replaces the saved watermarks. Raises OSError."""
    fields: dict[str, object] = {
        "runs": [(run.id, run.first_batch) for run in saved.runs],
        "served_run": saved.served_run,
        "peers": {str(peer): (each.run, each.batch) for peer, each in saved.peers.items()},
        "logs": {str(group): astuple(each) for group, each in (saved.logs or {}).items()},
        "starts": {
            str(group): [(at.run, at.term, at.index, at.revision) for at in each]
            for group, each in saved.starts.items()
        },
        "writes": {str(group): each for group, each in saved.writes.items()},
        "updates_clocks": saved.updates_clocks,
    }
    write_file(files, log_folder, WATERMARKS_NAME, encode_with_checksum(fields))


def read_outdated(files: FileSystem, log_folder: str) -> str:
    """Returns why the log is known to be outdated, or "" if it is not. Raises OSError."""
    path = posixpath.join(log_folder, OUTDATED_NAME)
    if not files.exists(path):
        return ""
    return read_file(files, path).decode(errors="replace").strip() or f"{path} exists"


def write_outdated(files: FileSystem, log_folder: str, reason: str) -> None:
    """Durably marks the log as outdated. Raises OSError."""
    write_file(files, log_folder, OUTDATED_NAME, f"{reason}\n".encode())


def is_left_behind(files: FileSystem, log_folder: str) -> bool:
    """Returns whether the node was left behind in its last run. Raises OSError."""
    return files.exists(posixpath.join(log_folder, _LEFT_BEHIND_NAME))


def write_left_behind(files: FileSystem, log_folder: str, reason_at_restart: str = "") -> None:
    """Records for a recovery that the node is left behind. With `reason_at_restart`, the node's
    next run is left behind too. Raises OSError."""
    write_file(files, log_folder, _LEFT_BEHIND_NAME, reason_at_restart.encode())


def take_left_behind(files: FileSystem, log_folder: str) -> str:
    """Removes the last run's record, and returns its reason for this run, or "". Raises OSError."""
    if not is_left_behind(files, log_folder):
        return ""
    path = posixpath.join(log_folder, _LEFT_BEHIND_NAME)
    reason = read_file(files, path).decode(errors="replace")
    files.remove(path)
    return reason
