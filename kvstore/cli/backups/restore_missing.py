"""Implements `kvstore restore --missing-in`.

A backup from after the loss cannot have the lost keys. But somebody may use one to repair a later
mistake, so the command never chooses an older state unasked. It names that state, and fails only
if the backup is provably of no use.
"""

from __future__ import annotations

import shlex
import time
from argparse import Namespace
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import asdict
from functools import cache, partial
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import IO, Final, NamedTuple

from kvstore.backup.reader import BackupReader
from kvstore.cli.backups.restore_source import Source, connection_options, suggest_earlier_state
from kvstore.cli.exits import ExitCode
from kvstore.cli.options import Options
from kvstore.cli.progress import progress
from kvstore.client import AsyncClient
from kvstore.cluster.partition.map import ClusterMap
from kvstore.codec.text import to_json
from kvstore.console.printing import counted, json_line, print_message, reporting_applied_write
from kvstore.datatools.archive.claim import BEAT_S
from kvstore.datatools.archive.head import Head, read_head
from kvstore.datatools.archive.locations import Location, open_store
from kvstore.datatools.archive.names import format_time
from kvstore.datatools.archive.rebuild import rebuild
from kvstore.datatools.archive.repair.keys import Need, Repair, RepairCounts, Save, find_need
from kvstore.datatools.archive.repair.losses import times_before_losses
from kvstore.datatools.archive.repair.saved import SavedKeys
from kvstore.datatools.archive.table import backup_table
from kvstore.datatools.archive.timeline import Timeline
from kvstore.datatools.bulk.rows import Row
from kvstore.datatools.files.temporary import temporary_directory
from kvstore.durable import sync_directory, sync_file
from kvstore.errors import ConfigurationError, CorruptionError, InvalidArgument

_POLL_S: Final = 0.2


class _OlderState(NamedTuple):
    """The last state of a continuous backup before a loss."""

    time_ms: int
    need: Need


def restore_missing(options: Options, source: Source, args: Namespace) -> int:
    """Repairs the cluster from a backup that has been checked, and returns the exit code."""
    cluster = options.run(lambda client: client.cluster_map())
    if max(args.missing_in) >= cluster.settings.partitions:
        raise ConfigurationError(
            f"the cluster has no partition {max(args.missing_in)}: its last one is"
            f" {cluster.settings.partitions - 1}"
        )
    with (
        _loaded(source.file, source.until_ms, cluster, args.missing_in) as saved,
        _saving_replaced() as save,
        progress(None, label="restoring") as advance,
    ):
        if source.is_present and saved.follows_recovery:
            saved.is_overtaken = _backup_goes_on(args.file, source.until_ms or 0)

        async def run(client: AsyncClient) -> Repair:
            repair = Repair(client, saved, save, print_message)
            await repair.run(partial(advance, 0))
            return repair

        repair = options.run_transfer(run)
    older = _older_state(options, source, saved, args)
    if advice := _advice(saved, older, args):
        if not repair.has_helped and _lacks_lost_keys(saved, older):
            raise InvalidArgument(f"nothing was restored, because {advice}")
        print_message(advice)
    elif source.until_ms and args.at is None and not (repair.has_helped or cluster.recovery_index):
        suggest_earlier_state(source, "the newest state has no key that the cluster lacks")
    with reporting_applied_write():
        options.show(asdict(repair.counts), _summary(repair.counts, saved))
    return ExitCode.DONE


@contextmanager
def _loaded(
    file: Path, time_ms: int | None, cluster: ClusterMap, partitions: frozenset[int]
) -> Iterator[SavedKeys]:
    with backup_table() as table:
        with BackupReader.open(file) as reader, progress(None, label="reading") as advance:
            saved = SavedKeys(table, cluster, partitions, time_ms or reader.header.taken_ms)
            saved.load(reader, print_message, partial(advance, 0))
        yield saved


def _backup_goes_on(location: Location, until_ms: int) -> bool:
    """Returns whether a continuous backup records a time after `until_ms` within a few seconds."""
    end_s = time.monotonic() + 2 * BEAT_S
    with open_store(location) as store:
        while time.monotonic() < end_s:
            head, _tag = read_head(store)
            if isinstance(head, Head) and head.confirmed_ms > until_ms:
                return True
            time.sleep(_POLL_S)
    return False


def _older_state(
    options: Options, source: Source, saved: SavedKeys, args: Namespace
) -> _OlderState | None:
    """If `source` is a state of a continuous backup after a loss, returns the last state before a
    loss, preferably one that has keys which the cluster lacks."""
    if source.until_ms is None or not saved.is_of_cluster:
        return None
    older = None
    with open_store(args.file) as store, temporary_directory() as folder:
        timeline, file = Timeline(store), Path(folder, "older.backup")
        times_ms = times_before_losses(timeline, saved.cluster.recovery_index)
        for time_ms in times_ms if times_ms and times_ms[0] < source.until_ms else ():
            with suppress(ConfigurationError, CorruptionError):  # that time cannot be restored
                rebuild(timeline, time_ms, file)
                with _loaded(file, time_ms, saved.cluster, saved.partitions) as earlier:
                    need = options.run_transfer(partial(find_need, saved=earlier))
                # The history does not show the deletions before the latest recovery.
                is_certain = need.is_certain and time_ms == times_ms[0]
                older = _OlderState(time_ms, Need(need.missing, is_certain))
            if older is None or older.need.missing:
                break
    return older


def _advice(saved: SavedKeys, older: _OlderState | None, args: Namespace) -> str:
    """Returns where the lost keys are, or nothing if this backup may have them all."""
    rest = f"--missing-in {','.join(map(str, sorted(saved.partitions)))}{connection_options(args)}"
    if older is not None:
        if not older.need.missing:
            return ""
        source = shlex.join([str(args.file), "--at", format_time(older.time_ms)])
        doubt = "" if older.need.is_certain else ", which programs may have deleted since"
        return (
            "this state is from after the cluster lost writes. The last state before that has"
            f" {counted(older.need.missing, 'keys')} that the cluster lacks{doubt}. To bring them"
            f" back, run kvstore restore {source} {rest}"
        )
    if saved.without_copy:
        reason = f"no survivor had a copy of partition {saved.without_copy[0]} for this backup"
    elif saved.follows_recovery:
        reason = "this backup is from after the cluster's recovery"
    else:
        return ""
    return (
        f"{reason}, so it cannot have the lost keys. With an older backup, the directory of a"
        f" continuous backup, or a backup of the standby as FILE, run kvstore restore FILE {rest}"
    )


def _lacks_lost_keys(saved: SavedKeys, older: _OlderState | None) -> bool:
    """Returns whether it is certain that the cluster has lost keys which `saved` does not have."""
    if older is not None and older.need.is_certain:
        return True
    return bool(saved.without_copy) or not saved.has_older_keys


def _summary(counts: RepairCounts, saved: SavedKeys) -> str:
    line = f"restored {counts.put} missing records, and kept {counts.kept} that the cluster has"
    if any(saved.marks.values()):
        line += f"; overwrote {counts.overwritten} and deleted {counts.deleted}, as in the standby"
    if counts.expired:
        line += f"; left out {counts.expired} whose TTL has ended"
    if counts.deleted_later:
        line += f"; left out {counts.deleted_later} that programs have deleted since the recovery"
    if counts.damaged:
        line += f"; could NOT repair {counted(counts.damaged, 'collections')}"
    return line


@contextmanager
def _saving_replaced() -> Iterator[Save]:
    """Yields a function that durably appends keys and values to a new file for `kvstore import`."""
    with ExitStack() as files:

        @cache
        def file() -> IO[bytes]:
            new = NamedTemporaryFile(prefix="replaced-", suffix=".jsonl", delete=False)  # noqa: SIM115
            print_message(f"saving the values that are overwritten or deleted in {new.name}")
            files.enter_context(new)
            sync_directory(Path(new.name).parent)
            return new

        def save(rows: Sequence[Row[bytes]]) -> None:
            for row in rows:
                file().write(json_line({"key": to_json(row.key), "value": to_json(row.value)}))
            if rows:
                sync_file(file())

        yield save
