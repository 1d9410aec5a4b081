"""Implements `kvstore backup`."""

from __future__ import annotations

import time
from argparse import Namespace
from collections.abc import AsyncGenerator
from contextlib import aclosing
from importlib.metadata import version
from pathlib import Path
from typing import Final

from kvstore.backup.file_format import BackupFooter, BackupHeader
from kvstore.backup.file_io import errors_with_path, is_standard_output, is_stream
from kvstore.backup.writer import BackupWriter
from kvstore.cli.backups.backup_summary import backup_record, describe_scope, format_mib
from kvstore.cli.options import Options
from kvstore.cli.printing import print_message, reporting_applied_write
from kvstore.cli.progress import progress
from kvstore.client import AsyncClient
from kvstore.client.admin.access import UserManager
from kvstore.client.admin.backup import (
    BackupEvent,
    BackupRestart,
    PartitionRestart,
    snapshot_events,
)
from kvstore.cluster.levels import VERSIONED_RULES
from kvstore.codec.backup import SectionEnd, SectionStart
from kvstore.errors import KVStoreError, PermissionDenied, Unavailable
from kvstore.security.access import Access

_Events = AsyncGenerator[BackupEvent | BackupRestart, None]

_NOT_UPGRADED: Final = (
    "this backup has no users and roles, and shows each partition at its own moment, so it may hold"
    " half of a transaction: finish the upgrade of all nodes to 0.3.0, and back up again"
)


def back_up(options: Options, args: Namespace) -> None:
    """Runs `kvstore backup`: writes the cluster's data to the named file, and prints a summary."""
    file: Path = args.file
    started_s = time.monotonic()
    try:
        with (
            errors_with_path(file),
            BackupWriter(file, replace=args.force, compress=args.compress) as writer,
        ):
            header, footer = options.run(
                lambda client: write_backup(client, writer, per_partition=args.per_partition)
            )
            size = writer.bytes
    except (KVStoreError, KeyboardInterrupt):
        print_message(f"{'only a part' if is_stream(file) else 'nothing'} was written to {file}")
        raise
    elapsed_s = time.monotonic() - started_s
    rate = size / (1 << 20) / elapsed_s if elapsed_s > 0 else 0.0
    line = (
        f"backed up {footer.records} records, {format_mib(size)}, in {elapsed_s:.1f} s ({rate:.1f}"
        f" MiB/s): {describe_scope(header)}"
    )
    if is_standard_output(file):
        print_message(line)
        return
    result = {"records": footer.records, "bytes": size, "seconds": round(elapsed_s, 3)}
    with reporting_applied_write():
        options.show(result, line, backup_record(file, header, footer))


async def write_backup(
    client: AsyncClient, writer: BackupWriter, *, per_partition: bool = False
) -> tuple[BackupHeader, BackupFooter]:
    """Streams the cluster's keys and users into `writer`, and returns the header and footer.

    With `per_partition`, each partition is read at its own point in time, instead of from one
    cluster-wide snapshot.
    """
    cluster = await client.cluster_map()
    settings = cluster.settings
    is_upgraded = cluster.level >= VERSIONED_RULES
    if not is_upgraded:
        print_message(_NOT_UPGRADED)
    users = await _export_users(client) if is_upgraded else None
    header = BackupHeader(
        cluster.cluster_id,
        version("kvstore"),
        time.time_ns() // 1_000_000,
        settings.partitions,
        settings.replication_factor,
        settings.key_bytes_max,
        settings.value_bytes_max,
        is_snapshot=is_upgraded and not per_partition,
        has_users=users is not None,
    )
    writer.write_header(header, users)
    source = (
        _cluster_snapshot_events(client)
        if header.is_snapshot
        else _per_partition_events(client, header.partitions)
    )
    async with aclosing(source) as events:
        await _write_events(events, writer, header.partitions)
    return header, writer.finish()


async def _cluster_snapshot_events(client: AsyncClient) -> _Events:
    try:
        async with aclosing(snapshot_events(client._core)) as events:
            async for event in events:
                yield event
    except Unavailable as problem:
        raise type(problem)(
            f"{problem}. If all partitions serve, but the cluster is too busy for a snapshot,"
            " --per-partition backs up each partition at its own moment"
        ) from problem


async def _per_partition_events(client: AsyncClient, partitions: int) -> _Events:
    for partition in range(partitions):
        async with aclosing(client.backup(partition)) as events:
            async for event in events:
                yield event


async def _write_events(events: _Events, writer: BackupWriter, partitions: int) -> None:
    partition = done = records = 0
    with progress(partitions, label="backing up") as advance:
        async for event in events:
            match event:
                case SectionStart():
                    partition, records = event.partition, 0
                    writer.begin_section(event)
                case bytes():
                    records += int.from_bytes(event[:4], "little")
                    writer.write_rows(event)
                    advance(partition, done + records)
                case SectionEnd():
                    writer.end_section(event)
                    done += event.records
                case PartitionRestart():
                    print_message(
                        f"partition {partition} was interrupted and starts over: {event.reason}"
                    )
                case BackupRestart():
                    print_message(
                        f"the snapshot is lost, and the backup starts over: {event.reason}"
                    )
                    writer.start_over()
                    done = 0


async def _export_users(client: AsyncClient) -> Access | None:
    """Returns the users and roles, or None if the caller is not an admin."""
    try:
        return await UserManager(client).export()
    except PermissionDenied:
        print_message("this backup has no users and roles: only an admin can back them up")
        return None
