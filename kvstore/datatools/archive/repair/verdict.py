"""Decides whether a repair may use its backup, before anything is written. Does no I/O.

A backup from before the loss is always used. One from after the loss cannot have the lost keys,
but an operator may mean it for a later mistake. The first rule that fits decides:

1. The operator has named no time, and the continuous backup has an older state with data that are
   certainly lost. The repair refuses, and names that state. It never chooses one unasked.
2. The backup can repair nothing, although data are certainly lost. The repair refuses, because
   success would mislead.
3. The operator has named no time, and can hardly mean the newest state. The repair adds none of
   its keys, because programs have deleted them since the recovery.
4. Otherwise the repair uses the backup.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto


@dataclass(slots=True)
class Findings:
    """The result of comparing a backup with the cluster. A Redis collection is one key."""

    missing: int = 0
    """Keys that the cluster lacks, and that the backup can add."""
    lost_updates: int = 0
    lost_deletions: int = 0
    mendable: int = 0
    """Collections of the cluster that lack pages, and that the backup can make whole."""
    conflicts: int = 0
    """Keys that differ from the backup, but were written or deleted since the recovery."""
    kept: int = 0
    expired: int = 0
    deleted_later: int = 0
    restored_earlier: int = 0
    """Keys that were created again with the backup's value, as an earlier repair would have."""
    older_than_recovery: int = 0
    """Keys of the backup that were last written before the cluster's last recovery."""
    has_history: bool = False
    """Whether the history shows that nobody has deleted the missing keys since the recovery."""
    has_seen_all_keys: bool = True
    """Whether the user may read all keys. Otherwise the lost deletions are unknown."""

    @property
    def outdated(self) -> int:
        """The number of keys that have lost an update or a deletion."""
        return self.lost_updates + self.lost_deletions

    @property
    def is_of_use(self) -> bool:
        """Whether the backup can repair anything, or has done so in an earlier run."""
        return any((self.missing, self.outdated, self.mendable, self.restored_earlier))

    @property
    def proves_loss(self) -> bool:
        """Whether the backup has keys or pages that the cluster has lost, and not just deleted."""
        return self.mendable > 0 or (self.missing > 0 and self.has_history)


@dataclass(frozen=True, slots=True)
class OlderState:
    """The last state of a continuous backup before the latest loss."""

    time_ms: int
    findings: Findings
    """What only this state can repair."""
    has_earlier_loss: bool = False
    """Whether the continuous backup has also recorded a loss before this state."""


@dataclass(frozen=True, slots=True)
class Backup:
    """What is known of the backup that a repair was given."""

    findings: Findings
    is_named: bool
    """Whether the operator has named a file or a time, and not left it at the newest state."""
    is_after_recovery: bool
    is_running: bool = False
    """Whether it is a continuous backup that is still recording, and so only moments old."""
    older: OlderState | None = None
    """Given if it is a continuous backup's state from after a loss."""


class Verdict(Enum):
    """What a repair does."""

    REPAIR = auto()
    ADD_NO_KEYS = auto()
    """It only mends Redis collections."""
    REFUSE = auto()


def decide(backup: Backup) -> Verdict:
    """Applies the four rules of this module."""
    if not backup.is_named and backup.older is not None and backup.older.findings.proves_loss:
        return Verdict.REFUSE
    adds_keys = not _is_hardly_meant(backup)
    is_of_use = backup.findings.is_of_use if adds_keys else backup.findings.mendable > 0
    if not is_of_use and _lacks_lost_data(backup):
        return Verdict.REFUSE
    return Verdict.REPAIR if adds_keys else Verdict.ADD_NO_KEYS


def _lacks_lost_data(backup: Backup) -> bool:
    """Returns whether the cluster has certainly lost data that `backup` lacks."""
    # A recovery has emptied the partitions if none of their keys is older than that recovery.
    were_emptied = backup.findings.older_than_recovery == 0
    if backup.older is None:
        return were_emptied and backup.is_after_recovery
    older = backup.older.findings
    # No history is needed for emptied partitions: all that they held before the recovery is lost.
    return older.proves_loss or (were_emptied and older.missing > 0)


def _is_hardly_meant(backup: Backup) -> bool:
    """Returns whether the operator is after a loss, and not after a mistake since the recovery."""
    if backup.is_named or not backup.is_after_recovery:
        return False
    # A running backup is moments old, so it differs from the cluster only by recent deletions.
    # After several losses, `older` shows only the latest, so an earlier one may still be meant.
    return backup.is_running or (backup.older is not None and backup.older.has_earlier_loss)
