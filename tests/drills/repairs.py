"""Follows "Restore the keys of lost partitions" after a recovery, and judges the result."""

from __future__ import annotations

import re
import time
from collections.abc import Set
from dataclasses import dataclass
from enum import StrEnum, auto

from tests.drills.application import FLASH_TTL_S
from tests.drills.commands import Job
from tests.drills.drill import Drill
from tests.drills.ledger import UNREADABLE, State, differences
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


def repair(drill: Drill, loss: Loss) -> None:
    """Repairs the main site beside its application. The ledger continues from the recovery."""
    app, shell = drill.app, drill.shell
    name = {Source.FILE: "nightly", Source.STANDBY: "standby"}.get(loss.source)
    if loss.source is Source.STANDBY:
        shell.run(f"backup standby.backup {drill.standby.flags}")
    partitions = ",".join(map(str, sorted(loss.partitions)))
    file = f"{name}.backup" if name else drill.archive
    line = f"restore {file} --missing-in {partitions} {drill.main.flags}"
    block_until(lambda: time.time() > loss.time_s + FLASH_TTL_S + 1)
    drill.end_coverage()
    traces, messages = _traces(drill), app.subscribe()

    said = _follow_printed_commands(drill, line)

    wrong = [f"{each!r} was published again" for each in messages()]
    wrong += [f"{key!r} has come back" for key in sorted(_traces(drill) - traces)]
    drill.start_application(drill.main)
    found = app.read()
    wrong += differences(found, _expected(drill, loss, found, said))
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
