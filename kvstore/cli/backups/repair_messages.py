"""The advice and the summary of `kvstore restore --missing-in`.

A message that names a command ends with it, so that the rest of the line can be copied.
"""

from __future__ import annotations

import shlex
from argparse import Namespace
from typing import Final

from kvstore.cli.backups.restore_source import Source, connection_options
from kvstore.console.printing import counted
from kvstore.datatools.archive.names import format_time
from kvstore.datatools.archive.repair.keys import RepairCounts
from kvstore.datatools.archive.repair.saved import Origin, SavedKeys, Timing
from kvstore.datatools.archive.repair.verdict import Findings, OlderState

CANNOT_REAPPLY: Final = (
    "only missing keys are added: --reapply needs a backup of one moment of this cluster, from"
    " before its last recovery. If the backup follows an earlier recovery, this cluster must know"
    " that one. A continuous backup can always show that, but a file only within a million log"
    " entries of that recovery"
)
REUSED_REVISIONS: Final = (
    "writes between a rollback and its recovery reuse revisions, so they may be replaced too: if"
    " programs wrote in that time, look for their values among the saved ones"
)
_AFTER_THE_LOSS: Final = (
    "this state is from after the cluster lost writes. The last state before that has"
)


def where_lost_keys_are(saved: SavedKeys, older: OlderState | None, args: Namespace) -> str:
    """Returns which backup has the lost keys, or nothing if `saved` may have them all."""
    if older is not None:
        return _describe_older_state(older, args)
    if saved.without_copy:
        reason = f"no survivor had a copy of partition {saved.without_copy[0]} for this backup"
    elif saved.timing is Timing.AFTER_RECOVERY:
        reason = "this backup is from after the cluster's recovery"
    else:
        return ""
    return (
        f"{reason}, so it cannot have the lost keys. With an older backup, the directory of a"
        " continuous backup, or a backup of the standby as FILE, run"
        f" {_command('FILE', args, reapplies=args.reapply)}"
    )


def how_to_reapply(found: Findings, source: Source, args: Namespace) -> str:
    """Returns how many lost updates and deletions `source` has, and the command for them."""
    return f"the backup also has {_offer_to_reapply(found, source.arguments, args)}"


def summary(counts: RepairCounts, saved: SavedKeys, *, has_reapplied: bool) -> str:
    """Returns the line that reports a repair."""
    line = f"restored {counts.put} missing records, and kept {counts.kept} that the cluster has"
    if has_reapplied and saved.marks:
        model = "standby" if saved.origin is Origin.STANDBY else "backup"
        line += f"; overwrote {counts.overwritten} and deleted {counts.deleted}, as in the {model}"
    if counts.outdated:
        line += f"; left {counted(counts.outdated, 'keys')} outdated"
    if counts.expired:
        line += f"; left out {counts.expired} whose TTL has ended"
    if counts.deleted_later:
        line += f"; left out {counts.deleted_later} that programs have deleted since the recovery"
    if counts.damaged:
        line += f"; could NOT repair {counted(counts.damaged, 'collections')}"
    return line


def _describe_older_state(older: OlderState, args: Namespace) -> str:
    found = older.findings
    source = shlex.join([str(args.file), "--at", format_time(older.time_ms)])
    lost = []
    if found.missing:
        doubt = "" if older.are_keys_certain else ", which programs may have deleted since"
        lost.append(f"{counted(found.missing, 'keys')} that the cluster lacks{doubt}")
    if found.mendable:
        lost.append(f"the lost pages of {counted(found.mendable, 'Redis collections')}")
    if lost:
        command = _command(source, args, reapplies=args.reapply)
        return f"{_AFTER_THE_LOSS} {', and '.join(lost)}. To bring them back, run {command}"
    if found.outdated:
        return f"{_AFTER_THE_LOSS} {_offer_to_reapply(found, source, args)}"
    return ""


def _offer_to_reapply(found: Findings, source: str, args: Namespace) -> str:
    updates = counted(found.lost_updates, "updates")
    deletions = counted(found.lost_deletions, "deletions")
    command = _command(source, args, reapplies=True)
    return f"{updates} and {deletions} that the cluster has lost. To reapply them, run {command}"


def _command(source: str, args: Namespace, *, reapplies: bool) -> str:
    partitions = ",".join(map(str, sorted(args.missing_in)))
    flag = " --reapply" if reapplies else ""
    return f"kvstore restore {source} --missing-in {partitions}{flag}{connection_options(args)}"
