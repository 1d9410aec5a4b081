"""Implements `kvstore restore --missing-in`: plans the repair, decides, and only then writes."""

from __future__ import annotations

import time
from argparse import Namespace
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import asdict, replace
from functools import cache, partial
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import IO, Final

from kvstore.backup.reader import BackupReader
from kvstore.cli.backups import repair_messages as messages
from kvstore.cli.backups.restore_source import Source, run_abortable, suggest_earlier_state
from kvstore.cli.exits import ExitCode, exit_code_of
from kvstore.cli.options import Options
from kvstore.cli.progress import progress
from kvstore.client import AsyncClient
from kvstore.client.outcomes import after_earlier_steps
from kvstore.cluster.partition.map import ClusterMap
from kvstore.codec.text import to_json
from kvstore.console.printing import counted, json_line, print_message, reporting_applied_write
from kvstore.datatools.archive.claim import BEAT_S
from kvstore.datatools.archive.head import Head, read_head
from kvstore.datatools.archive.locations import Location, open_store
from kvstore.datatools.archive.rebuild import rebuild
from kvstore.datatools.archive.repair.keys import Repair, RepairCounts, Save
from kvstore.datatools.archive.repair.losses import times_before_losses
from kvstore.datatools.archive.repair.plan import Plan, empty_plan, fill_plan
from kvstore.datatools.archive.repair.saved import Origin, SavedKeys, Timing
from kvstore.datatools.archive.repair.verdict import Backup, Findings, OlderState, Verdict, decide
from kvstore.datatools.archive.table import backup_table
from kvstore.datatools.archive.timeline import Timeline
from kvstore.datatools.bulk.rows import Row
from kvstore.datatools.files.temporary import temporary_directory
from kvstore.durable import sync_directory, sync_file
from kvstore.errors import ConfigurationError, CorruptionError, KVStoreError, PermissionDenied

_POLL_S: Final = 0.2


def restore_missing(options: Options, source: Source, args: Namespace) -> int:
    """Repairs the cluster from a backup that has been checked, and returns the exit code."""
    cluster = options.run(lambda client: client.cluster_map())
    if max(args.missing_in) >= cluster.settings.partitions:
        raise ConfigurationError(
            f"the cluster has no partition {max(args.missing_in)}: its last one is"
            f" {cluster.settings.partitions - 1}"
        )
    with _planned(options, source, cluster, args.missing_in) as plan:
        saved, found = plan.saved, plan.findings
        backup = _examine(options, source, plan, args)
        verdict, older = decide(backup), backup.older
        advice = messages.where_lost_keys_are(saved, older, args)
        if verdict is Verdict.REFUSE or saved.without_copy:
            # The message of an error is shortened, which would break a long command.
            print_message(f"nothing was restored, because {advice}")
            return ExitCode.REFUSED
        _prepare_to_reapply(plan, is_asked=args.reapply)
        adds = verdict is Verdict.REPAIR
        reapplies = args.reapply or saved.origin is Origin.STANDBY
        for line in messages.plan_lines(plan, adds=adds, reapplies=reapplies):
            print_message(line)
        counts = _carry_out(options, plan, adds=adds, reapplies=reapplies)
    if advice:
        print_message(advice)
    elif counts.outdated:
        print_message(messages.how_to_reapply(found, source, args))
    elif older is not None:
        print_message(messages.nothing_to_repair_in(older))
    elif not (backup.is_named or cluster.recovery_index or found.is_of_use):
        suggest_earlier_state(source, "the newest state has no key that the cluster lacks")
    with reporting_applied_write(is_success=not counts.damaged):
        options.show(asdict(counts), messages.summary(counts, saved, has_reapplied=reapplies))
    return ExitCode.NO if counts.damaged else ExitCode.DONE


@contextmanager
def _planned(
    options: Options,
    source: Source,
    cluster: ClusterMap,
    partitions: frozenset[int],
    later_state: SavedKeys | None = None,
) -> Iterator[Plan]:
    """Yields the plan for a repair from `source`."""
    with backup_table() as table:
        with BackupReader.open(source.file) as reader, progress(None, label="reading") as advance:
            saved = SavedKeys(table, cluster, partitions, source.until_ms or reader.header.taken_ms)
            saved.load(reader, source.recovery_index, print_message, partial(advance, 0))
        with empty_plan(saved) as plan:
            with progress(None, label="comparing") as advance:
                run_abortable(
                    options,
                    lambda client: fill_plan(client, plan, partial(advance, 0), later_state),
                )
            yield plan


def _examine(options: Options, source: Source, plan: Plan, args: Namespace) -> Backup:
    """Gathers the facts for the verdict on `source`."""
    is_named = source.until_ms is None or args.at is not None
    is_after_recovery = plan.saved.timing is Timing.AFTER_RECOVERY
    older = _older_state(options, source, plan, args.file)
    # Finding out takes seconds, so it is skipped where the answer changes nothing.
    matters = source.is_present and is_after_recovery and plan.findings.is_of_use
    is_running = matters and _backup_goes_on(args.file, source.until_ms or 0)
    return Backup(plan.findings, is_named, is_after_recovery, is_running, older)


def _older_state(
    options: Options, source: Source, given: Plan, location: Location
) -> OlderState | None:
    """If `source` is a state of a continuous backup after the latest loss, returns the last state
    before that loss. A still earlier state would bring back all that programs have deleted."""
    if source.until_ms is None or given.saved.origin is not Origin.OWN:
        return None
    with open_store(location) as store:
        timeline = Timeline(store)
        times_ms = times_before_losses(timeline, given.saved.cluster.recovery_index)
        if not times_ms or source.until_ms <= times_ms[0]:
            return None
        try:
            found = _findings_at(options, timeline, times_ms[0], given)
        except (ConfigurationError, CorruptionError):
            return None  # that time cannot be restored
    return OlderState(times_ms[0], found, has_earlier_loss=len(times_ms) > 1)


def _findings_at(options: Options, timeline: Timeline, time_ms: int, given: Plan) -> Findings:
    """Returns what the state at `time_ms` can repair, and the `given` plan cannot."""
    saved = given.saved
    with temporary_directory() as folder:
        file = Path(folder, "older.backup")
        mark, _until_ms, _users = rebuild(timeline, time_ms, file)
        source = Source(file, "", time_ms, recovery_index=mark.recovery)
        with _planned(options, source, saved.cluster, saved.partitions, saved) as plan:
            found = plan.findings
    return replace(found, mendable=max(0, found.mendable - given.findings.mendable))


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


def _prepare_to_reapply(plan: Plan, *, is_asked: bool) -> None:
    """Says what `--reapply` cannot do. If it `is_asked` for, raises PermissionDenied unless the
    plan is complete."""
    if not plan.saved.marks:
        if is_asked or plan.saved.timing is Timing.BEFORE_RECOVERY:
            print_message(messages.CANNOT_REAPPLY)
    elif is_asked and not plan.findings.has_seen_all_keys:
        raise PermissionDenied("nothing was restored: --reapply needs the right to read all keys")
    elif is_asked and plan.findings.outdated:
        print_message(messages.REUSED_REVISIONS)


def _carry_out(options: Options, plan: Plan, *, adds: bool, reapplies: bool) -> RepairCounts:
    with _saving_replaced() as save, progress(None, label="restoring") as advance:

        async def run(client: AsyncClient) -> RepairCounts:
            repair = Repair(client, plan, save, print_message)
            try:
                await repair.run(partial(advance, 0), adds=adds, reapplies=reapplies)
            except KVStoreError as problem:
                if repair.counts.changed and exit_code_of(problem) is ExitCode.REFUSED:
                    done = f"{counted(repair.counts.changed, 'keys')} had been repaired before that"
                    raise after_earlier_steps(problem, done) from problem
                raise
            return repair.counts

        return run_abortable(options, run)


@contextmanager
def _saving_replaced() -> Iterator[Save]:
    """Yields a function that durably appends keys and values to a new file for `kvstore import`."""
    with ExitStack() as files:

        @cache
        def file() -> IO[bytes]:
            new = NamedTemporaryFile(prefix="replaced-", suffix=".jsonl", delete=False)  # noqa: SIM115
            print_message(
                f"saving the values that are overwritten or deleted, without TTLs, in {new.name}"
            )
            files.enter_context(new)
            sync_directory(Path(new.name).parent)
            return new

        def save(rows: Sequence[Row[bytes]]) -> None:
            for row in rows:
                file().write(json_line({"key": to_json(row.key), "value": to_json(row.value)}))
            if rows:
                sync_file(file())

        yield save
