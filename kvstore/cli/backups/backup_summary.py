"""Describes a backup file, for the output of `backup` and `restore`."""

from datetime import UTC, datetime
from pathlib import Path

from kvstore.backup.file_format import BackupFooter, BackupHeader


def describe_scope(header: BackupHeader) -> str:
    """Returns a phrase that describes a backup's scope.

    The phrase says whether all partitions were captured at the same moment, and whether the
    backup includes users and roles.
    """
    moment = "one moment" if header.is_snapshot else "each partition at its own moment"
    return f"{moment}, {'with' if header.has_users else 'no'} users and roles"


def backup_record(
    file: Path | str, header: BackupHeader, footer: BackupFooter
) -> dict[str, object]:
    """Returns the JSON description of a backup file."""
    try:
        taken = datetime.fromtimestamp(header.taken_ms / 1000, UTC).isoformat(timespec="seconds")
    except OverflowError, ValueError:
        taken = f"{header.taken_ms} ms after 1970"
    return {
        "file": str(file),
        "cluster_id": header.cluster_id,
        "written_by": header.written_by,
        "taken": taken,
        "records": footer.records,
        "snapshot": header.is_snapshot,
        "has_users": header.has_users,
        "partitions": [
            {
                "partition": section.start.partition,
                "applied_index": section.start.applied_index,
                "revision": section.start.revision,
                "records": section.end.records,
            }
            for section in footer.sections
        ],
        "file_hash": hex_hash(footer.file_hash),
    }


def hex_hash(number: int) -> str:
    """Formats a 64-bit hash."""
    return f"{number:016x}"


def format_mib(size: int) -> str:
    """Formats a number of bytes in MiB, such as "1.5 MiB"."""
    return f"{size / (1 << 20):.1f} MiB"
