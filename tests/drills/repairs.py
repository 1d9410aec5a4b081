"""Follows "Restore the lost writes" after a recovery, and judges the result."""

import json
from collections.abc import Set
from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum, auto

from tests.drills.bank import TOTAL
from tests.drills.drill import Drill
from tests.drills.ledger import REDIS, UNREADABLE, State, require_equal


class Source(StrEnum):
    """Where a repair finds the lost keys."""

    FILE = auto()
    ARCHIVE = auto()
    STANDBY = auto()


@dataclass(frozen=True, slots=True)
class Loss:
    """What a disaster has destroyed, and what the operator has against it."""

    time_s: float
    source: Source
    saved: State
    """The state that `source` has."""
    empty: Set[int] = frozenset()
    """The partitions of which no copy has survived."""


def _backup_of(drill: Drill, source: Source) -> str:
    if source is Source.STANDBY:
        drill.shell.run(f"backup standby.backup {drill.standby.flags}")
        return "standby.backup"
    return "nightly.backup" if source is Source.FILE else drill.archive


def return_to_one_moment(drill: Drill, loss: Loss) -> None:
    """Puts all keys back to the backup's state. Every rule over several keys must hold again."""
    require_equal(_restore(drill, loss, "--all"), loss.saved, "after the return to one moment")
    assert drill.bank.total(drill.main) == TOTAL
    drill.ledger.continue_from(loss.saved, drill.ledger.users)


def _last_time_before(drill: Drill, loss_s: float) -> str:
    lines = drill.shell.run(f"restore {drill.archive} --list --output json").out.splitlines()
    spans = [row for row in map(json.loads, lines) if row["kind"] == "restorable"]
    return max(
        row["to"] for row in spans if datetime.fromisoformat(row["from"]).timestamp() < loss_s
    )


def refill_empty_partitions(drill: Drill, loss: Loss) -> None:
    """Puts back the partitions that had no copy. The others keep what has survived, except for
    Redis collections that reach into the refilled ones."""
    survived = drill.ledger.state
    found = _restore(drill, loss, f"--partitions {','.join(map(str, sorted(loss.empty)))}")
    expected = {}
    for key in {*survived, *loss.saved}:
        is_refilled = drill.app.kv.locate(key).partition in loss.empty
        may_be_refilled = key.startswith(REDIS) and found.get(key) == loss.saved.get(key)
        state = loss.saved if is_refilled or may_be_refilled else survived
        expected |= {key: state[key]} if key in state else {}
    require_equal(found, expected, "after the refill")
    assert UNREADABLE not in found.values()
    drill.keeps_sum = False
    drill.ledger.continue_from(found, drill.ledger.users)


def _restore(drill: Drill, loss: Loss, selection: str) -> State:
    """Runs `restore --replace`, which must revive no lock or ended session. Returns the keys."""
    shell, flags, backup = drill.shell, drill.main.flags, _backup_of(drill, loss.source)
    drill.await_end_of_sessions()
    traces = _traces(drill)
    drill.app.stop()
    if loss.source is Source.ARCHIVE and drill.backup is not None:
        drill.start_application(drill.main)
        drill.await_copies()  # so its newest state is from after the loss
        drill.app.stop()
        backup += f" --at '{_last_time_before(drill, loss.time_s)}'"
    drill.end_coverage()
    shell.run(f"backup before-repair.backup {flags}")
    line = f"restore {backup} --replace {selection} --yes --token-file app.token {flags}"
    drill.interrupt(line)
    shell.run(line)
    assert drill.ended_sessions(drill.main) <= traces
    drill.start_application(drill.main)
    assert _traces(drill) <= traces
    return drill.app.read()


def _traces(drill: Drill) -> set[bytes]:
    return {key for prefix in ("lock/", "flash/") for key in drill.app.kv.scan_keys(prefix=prefix)}
