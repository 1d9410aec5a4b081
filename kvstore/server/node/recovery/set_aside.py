"""Saves the copies that a recovery is about to replace, as a backup in the data directory."""

import posixpath
from collections.abc import Container
from contextlib import closing
from pathlib import Path
from typing import BinaryIO, cast

from kvstore.backup.writer import BackupEncoder
from kvstore.client.admin.recovery.survivor_backup import (
    ReadPage,
    write_copy,
    write_empty_section,
    write_header,
)
from kvstore.cluster.partition.map import ClusterMap
from kvstore.durable import TEMP_SUFFIX
from kvstore.errors import Unavailable
from kvstore.security.access import Access
from kvstore.system.environment import File, FileSystem


class _Appender:
    """The part of a binary file that a backup needs if no section starts over."""

    def __init__(self, file: File) -> None:
        self._file = file

    def write(self, data: bytes) -> None:
        """Appends `data`."""
        self._file.pwritev((data,), self._file.size())


async def set_aside(
    files: FileSystem,
    path: str,
    meta: tuple[ClusterMap, Access],
    partitions: Container[int],
    read: ReadPage,
    now_ms: int,
) -> None:
    """Durably writes a backup of `partitions` to `path`, unless it exists. Raises OSError."""
    folder, temp_path = posixpath.dirname(path), path + TEMP_SUFFIX
    if not files.exists(path):
        files.make_folder(folder)
        if files.exists(temp_path):
            files.remove(temp_path)
        with closing(files.open(temp_path, create=True)) as file:
            writer = BackupEncoder(cast("BinaryIO", _Appender(file)), Path(path))
            write_header(writer, *meta, now_ms)
            count = len(meta[0].partitions)
            for partition in [info.partition for info in meta[0].partitions]:
                if partition not in partitions:
                    write_empty_section(writer, partition, count)
                elif problem := await write_copy(writer, partition, count, read):
                    raise Unavailable(f"partition {partition} cannot be read: {problem}")
            writer.finish()
            file.sync()
        files.rename(temp_path, path)
    files.sync_folder(folder)
    files.sync_folder(posixpath.dirname(folder))
