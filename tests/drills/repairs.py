"""Follows either way of "Restore the lost writes" after a recovery, and judges the result."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Set
from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum, auto

from tests.drills.application import FLASH_TTL_S
from tests.drills.bank import TOTAL
from tests.drills.commands import Job
from tests.drills.drill import Drill
from tests.drills.ledger import UNREADABLE, State, differences, require_equal
from tests.support.waiting import block_until

_INTERVALS = ("1s", "250ms", "7s")
"""A repair waits for 6 s to see whether a backup is running, which the last one may not show."""
_COMMANDS_MAX = 3
"""The runbook's command, one with `--at`, and one with `--reapply`."""


class Source(StrEnum):
    """Where a repair finds the lost keys."""

    FILE = auto()
    ARCHIVE = auto()
    STANDBY = auto()


class BackupStop(StrEnum):
    """When the continuous backup stops, until the repair is over."""

    NEVER = auto()
    AFTER_RECOVERY = auto()
    AT_LOSS = auto()
    BEFORE_LOSS = auto()


def vary_backup(drill: Drill, source: Source) -> BackupStop:
    """Chooses the backup's interval and its stop. Sixty seeds in a row have every combination."""
    if source is not Source.ARCHIVE:
        return BackupStop.NEVER
    drill.interval = _INTERVALS[drill.seed // 3 % len(_INTERVALS)]
    return list(BackupStop)[drill.seed // 15 % len(BackupStop)]


@dataclass(frozen=True, slots=True)
class Loss:
    """What a disaster has destroyed, and what the operator has against it."""

    time_s: float
    partitions: Set[int]
    """The partitions to repair."""
    source: Source
    saved: State
    """The state that `source` has."""
    is_saved_newer: bool = True
    """Whether `saved` is newer than the state that has survived."""


def _backup_of(drill: Drill, source: Source) -> str:
    if source is Source.STANDBY:
        drill.shell.run(f"backup standby.backup {drill.standby.flags}")
        return "standby.backup"
    return "nightly.backup" if source is Source.FILE else drill.archive


def return_to_one_moment(drill: Drill, loss: Loss) -> None:
    """Puts all keys back to the backup's state. Every rule over several keys must hold again."""
    shell, flags, backup = drill.shell, drill.main.flags, _backup_of(drill, loss.source)
    drill.app.stop()
    if loss.source is Source.ARCHIVE and drill.backup is not None:
        drill.start_application(drill.main)
        drill.await_copies()  # so its newest state is from after the loss
        drill.app.stop()
        backup += f" --at '{_last_time_before(drill, loss.time_s)}'"
    drill.end_coverage()
    shell.run(f"backup before-repair.backup {flags}")
    line = f"restore {backup} --replace --all --yes --token-file app.token {flags}"
    drill.interrupt(line)
    shell.run(line)
    drill.start_application(drill.main)
    require_equal(drill.app.read(), loss.saved, "after the return to one moment")
    assert drill.bank.total(drill.main) == TOTAL
    drill.ledger.continue_from(loss.saved, drill.ledger.users)


def _last_time_before(drill: Drill, loss_s: float) -> str:
    lines = drill.shell.run(f"restore {drill.archive} --list --output json").out.splitlines()
    spans = [row for row in map(json.loads, lines) if row["kind"] == "restorable"]
    return max(
        row["to"] for row in spans if datetime.fromisoformat(row["from"]).timestamp() < loss_s
    )


def merge(drill: Drill, loss: Loss) -> None:
    """Merges the backup into the main site, beside its application. The ledger continues from the
    recovery. Odd seeds leave out `--reapply` at first, as the scripts of earlier releases do."""
    app, partitions = drill.app, ",".join(map(str, sorted(loss.partitions)))
    flags = drill.main.flags if drill.seed % 2 else f"--reapply {drill.main.flags}"
    line = f"restore {_backup_of(drill, loss.source)} --missing-in {partitions} {flags}"
    block_until(lambda: time.time() > loss.time_s + FLASH_TTL_S + 1)
    drill.end_coverage()
    traces, messages = _traces(drill), app.subscribe()

    said = _follow_printed_commands(drill, line)

    wrong = [f"{each!r} was published again" for each in messages()]
    wrong += [f"{key!r} has come back" for key in sorted(_traces(drill) - traces)]
    drill.start_application(drill.main)
    found = app.read()
    wrong += differences(found, _expected(drill, loss, found, said))
    total = drill.bank.total(drill.main)
    if total != TOTAL and "transactions may be applied in part" not in said:
        wrong.append(f"the bank's sum is {total} instead of {TOTAL}")
    assert not wrong, "\n".join([f"after a repair that said: {said}", *wrong])
    drill.ledger.continue_from(found, drill.ledger.users)
    for key in [key for key, value in found.items() if value == UNREADABLE]:
        began_s = time.time()
        app.kv.delete(key)
        drill.ledger.record(began_s, {key: None})


def _follow_printed_commands(drill: Drill, line: str) -> str:
    """Runs `line`, and then each command that the last one prints. Returns all their output."""
    said = ""
    for _ in range(_COMMANDS_MAX):
        drill.interrupt(line)
        job = drill.shell.start(line)
        drill.app.work_until(job.has_ended)
        said += job.wait().output
        named = re.search(r"kvstore (restore .* --missing-in .*)", job.output)
        if named is None:
            _require_honest_code(job)
            if drill.random.random() < 0.5:
                _require_honest_code(drill.shell.start(line).wait())
            return said
        if job.code != 5:
            _require_honest_code(job)
        line = named[1]
    raise AssertionError(f"the printed commands have no end: {said}")


def _require_honest_code(job: Job) -> None:
    assert job.code == (1 if "could NOT repair" in job.out else 0), job


def _traces(drill: Drill) -> set[bytes]:
    return {key for prefix in ("lock/", "flash/") for key in drill.app.kv.scan_keys(prefix=prefix)}


def _expected(drill: Drill, loss: Loss, found: State, said: str) -> State:
    """Returns the state that the manual promises. Where it leaves a choice, follows `found`."""
    ledger = drill.ledger
    expected = dict(ledger.state)
    for key in {*ledger.state, *loss.saved} - ledger.written:
        is_named = drill.app.kv.locate(key).partition in loss.partitions
        if is_named and (loss.is_saved_newer or key not in expected):
            expected.pop(key, None)
            expected |= {key: loss.saved[key]} if key in loss.saved else {}
        elif expected.get(key) == UNREADABLE:  # it has lost its pages, but not its root
            versions = [value for each in ledger.entries for value in each.state.values()]
            is_whole = found.get(key) != UNREADABLE and found.get(key) in versions
            if is_whole:
                expected[key] = found[key]
            else:
                assert key in said, f"{key} was neither repaired nor reported: {said}"
    return expected
