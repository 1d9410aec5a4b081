"""The plan, the advice and the summary of `kvstore restore --missing-in`.

A message that names a command ends with it, so that the rest of the line can be copied.
"""

from __future__ import annotations

import shlex
from argparse import Namespace
from collections.abc import Iterator, Sequence
from typing import Final

from kvstore.cli.backups.restore_source import Source
from kvstore.cli.suggestions import connection_options
from kvstore.console.printing import counted, shortened
from kvstore.datatools.archive.names import format_time
from kvstore.datatools.archive.repair.keys import RepairCounts
from kvstore.datatools.archive.repair.plan import Plan
from kvstore.datatools.archive.repair.saved import Origin, SavedKeys, Timing
from kvstore.datatools.archive.repair.verdict import Findings, OlderState
from kvstore.datatools.archive.replace import Effect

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
_IN_PART: Final = (
    "a merge works key by key, so transactions may be applied in part, and sums or indexes over"
    " several keys may be wrong. Only --replace puts the keys back to one moment"
)
_AFTER_THE_LOSS: Final = (
    "this state is from after the cluster lost writes. The last state before that has"
)


def planned(effect: Effect, count: int, examples: Sequence[bytes]) -> str:
    """Returns a line of a restore's plan."""
    return f"will {effect} {count} key{'s' * (count != 1)}{_listed(count, examples)}"


def plan_lines(plan: Plan, *, adds: bool, reapplies: bool) -> Iterator[str]:
    """Yields what a repair will change, and what it may leave wrong."""
    found, changes = plan.findings, plan.changes
    effects = {Effect.ADD: adds, Effect.OVERWRITE: reapplies, Effect.DELETE: reapplies}
    for effect, is_done in effects.items():
        count = changes.counts[effect] if is_done else 0
        yield planned(effect, count, changes.examples[effect][:count])
    if found.mendable:
        yield f"will mend {counted(found.mendable, 'Redis collections')}"
    if found.conflicts:
        yield _conflicts(found) + _listed(found.conflicts, plan.conflicts)
    if _may_split_transactions(plan):
        yield _IN_PART


def _may_split_transactions(plan: Plan) -> bool:
    """Returns False only if the cluster has lost nothing, or equals a backup of one moment.

    Even a merge that changes nothing leaves what the recovery has split.
    """
    saved, found = plan.saved, plan.findings
    if not saved.cluster.recovery_index:
        return found.missing > 0
    has_seen_all = found.has_seen_all_keys and len(saved.partitions) == len(
        saved.cluster.partitions
    )
    return not (saved.marks and has_seen_all) or any(plan.changes.counts.values())


def _conflicts(found: Findings) -> str:
    return (
        f"{counted(found.conflicts, 'possible conflicts')}, where a lost write may stay lost"
        " because the key was written or deleted since the recovery"
    )


def _listed(count: int, examples: Sequence[bytes]) -> str:
    more = ", …" * (count > len(examples))
    return f": {', '.join(map(shortened, examples))}{more}" if examples else ""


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


def nothing_to_repair_in(older: OlderState) -> str:
    """Returns why the repair names no command for the `older` state."""
    line = f"{_AFTER_THE_LOSS} nothing else that a merge could bring back"
    if older.findings.conflicts:
        line += f", but {_conflicts(older.findings)}"
    if older.has_earlier_loss:
        line += ". For an earlier loss or a later mistake, choose a time with --list and --at"
    return line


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
    if counts.conflicts:
        line += f"; {counted(counts.conflicts, 'possible conflicts')}"
    if counts.damaged:
        line += f"; could NOT repair {counted(counts.damaged, 'collections')}"
    return line


def _describe_older_state(older: OlderState, args: Namespace) -> str:
    found = older.findings
    source = shlex.join([str(args.file), "--at", format_time(older.time_ms)])
    lost = []
    if found.missing:
        doubt = "" if found.has_history else ", which programs may have deleted since"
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
    return (
        f"{updates} and {deletions} that the cluster seems to have lost. If programs wrote between"
        " a rollback and its recovery, their new keys and values count among these, and would be"
        f" deleted or overwritten. To reapply them, run {command}"
    )


def _command(source: str, args: Namespace, *, reapplies: bool) -> str:
    partitions = ",".join(map(str, sorted(args.missing_in)))
    flag = " --reapply" if reapplies else ""
    return f"kvstore restore {source} --missing-in {partitions}{flag}{connection_options(args)}"
