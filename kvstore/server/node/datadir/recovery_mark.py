"""The RECOVERY file, which keeps a node frozen (out of Raft) until a disaster recovery ends.

The file survives any number of restarts. At first it holds only the id of the recovery attempt
that froze the node. Later it also holds the plan that the node has to carry out
(docs/internals/format-data-directory.md).
"""

import base64
import posixpath
from dataclasses import dataclass
from typing import Final

from kvstore.codec.limits import MESSAGE_BYTES_MAX
from kvstore.errors import CorruptionError
from kvstore.server.node.datadir.checksummed_file import (
    DamagedFile,
    decode_with_checksum,
    encode_with_checksum,
    read_file,
    write_file,
)
from kvstore.system.environment import FileSystem

RECOVERY_NAME: Final = "RECOVERY"
_BYTES_MAX: Final = 2 * MESSAGE_BYTES_MAX


@dataclass(frozen=True, slots=True)
class RecoveryMark:
    """The progress of a disaster recovery on this node."""

    attempt: int
    plan: bytes = b""
    """The serialized `ThawRequest`; empty until it has arrived."""
    is_rolled_back: bool = False
    """Whether the recovery was started with `--rolled-back`."""
    first_attempt: int = 0
    """The attempt that has frozen the node, if a later one has taken over."""
    commits: frozenset[tuple[bytes, int, int]] = frozenset()
    """The parts of committed transactions that an attempt has found only in dropped copies: the
    name, the partition and the index of each."""


def is_frozen(files: FileSystem, path: str) -> bool:
    """Returns whether `kvstore recover` has taken the node out of service, that is, whether the
    directory at `path` has a RECOVERY file.
    """
    try:
        return files.exists(posixpath.join(path, RECOVERY_NAME))
    except NotADirectoryError, PermissionError:
        return False  # opening the directory fails next, with a message that says what to do


def read_recovery_mark(files: FileSystem, path: str) -> RecoveryMark:
    """Returns the content of the RECOVERY file in `path`. Raises CorruptionError or OSError."""
    file_path = posixpath.join(path, RECOVERY_NAME)
    try:
        fields = decode_with_checksum(read_file(files, file_path, _BYTES_MAX))
        plan = base64.b64decode(fields["plan"])
        is_rolled_back = fields.get("rolled_back", False)
        first_attempt, parts = fields.get("first_attempt", 0), fields.get("commits", ())
        commits = frozenset((bytes.fromhex(name), at, index) for name, at, index in parts)
        return RecoveryMark(fields["attempt"], plan, is_rolled_back, first_attempt, commits)
    except (KeyError, DamagedFile) as problem:
        raise CorruptionError(f"{file_path} is damaged: {problem}") from problem


def write_recovery_mark(files: FileSystem, path: str, mark: RecoveryMark) -> None:
    """Durably replaces the RECOVERY file. Raises OSError."""
    plan = base64.b64encode(mark.plan).decode()
    fields: dict[str, object] = {"attempt": mark.attempt, "plan": plan}
    if mark.is_rolled_back:
        fields["rolled_back"] = True
    if mark.first_attempt:
        fields["first_attempt"] = mark.first_attempt
    if mark.commits:
        fields["commits"] = [(name.hex(), at, index) for name, at, index in sorted(mark.commits)]
    write_file(files, path, RECOVERY_NAME, encode_with_checksum(fields))


def remove_recovery_mark(files: FileSystem, path: str) -> None:
    """Durably removes the RECOVERY file. Raises OSError."""
    files.remove(posixpath.join(path, RECOVERY_NAME))
    files.sync_folder(path)
