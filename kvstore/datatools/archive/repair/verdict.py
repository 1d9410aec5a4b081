"""Decides whether a repair may use its backup, before anything is written. Does no I/O.

A backup from after the loss cannot have the lost keys. But somebody may use one to repair a later
mistake, so the repair never chooses an older state unasked. It names that state, and refuses only
on proof.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto

from kvstore.datatools.archive.repair.saved import Timing


@dataclass(slots=True)
class Findings:
    """The result of comparing a backup with the cluster. A Redis collection is one key."""

    missing: int = 0
    """Keys that the cluster lacks, and that the backup can add."""
    lost_updates: int = 0
    lost_deletions: int = 0
    mendable: int = 0
    """Collections of the cluster that lack pages, and that the backup can make whole."""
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


@dataclass(frozen=True, slots=True)
class OlderState:
    """The last state of a continuous backup before a loss, and what only that state can repair."""

    time_ms: int
    findings: Findings
    is_latest_loss: bool
    """The history does not show the deletions between an earlier loss and the last recovery."""

    @property
    def has_lost_keys(self) -> bool:
        """Whether the state has keys or pages that the cluster lacks."""
        return self.findings.missing > 0 or self.findings.mendable > 0

    @property
    def are_keys_certain(self) -> bool:
        """Whether the missing keys were lost, and not deleted since."""
        return self.findings.has_history and self.is_latest_loss

    @property
    def proves_loss(self) -> bool:
        """Whether the cluster has certainly lost something that this state has."""
        if self.findings.mendable:
            return True
        return self.findings.missing > 0 and self.are_keys_certain


class Choice(Enum):
    """How the state for a repair was chosen."""

    NAMED = auto()
    """The operator has named a file, or a time."""
    NEWEST = auto()
    """It is the newest state of a continuous backup."""
    OVERTAKEN = auto()
    """It was the newest state, but is only the recovered cluster's state of moments ago."""


class Verdict(Enum):
    """What a repair does."""

    REPAIR = auto()
    ADD_NO_KEYS = auto()
    """The keys that the cluster lacks were deleted since the recovery, so they stay absent."""
    REFUSE = auto()
    """The backup provably lacks the lost keys."""


def decide(found: Findings, timing: Timing, choice: Choice, older: OlderState | None) -> Verdict:
    """Returns the verdict on a backup. `older` is given if the backup is from after a loss."""
    if older is not None and older.proves_loss and choice is not Choice.NAMED:
        return Verdict.REFUSE
    if _were_keys_deleted(timing, choice, older):
        verdict = Verdict.ADD_NO_KEYS
        is_of_use = found.mendable > 0
    else:
        verdict = Verdict.REPAIR
        is_of_use = found.is_of_use
    if not is_of_use and _lacks_lost_keys(found, timing, older):
        return Verdict.REFUSE
    return verdict


def _were_keys_deleted(timing: Timing, choice: Choice, older: OlderState | None) -> bool:
    """Returns whether the repair is for the loss, although its backup has only later keys."""
    if timing is not Timing.AFTER_RECOVERY or choice is Choice.NAMED:
        return False
    if choice is Choice.OVERTAKEN:
        return True
    # The recovery is recent, and an earlier loss may be waiting for its repair.
    return older is not None and older.has_lost_keys and older.findings.has_history


def _lacks_lost_keys(found: Findings, timing: Timing, older: OlderState | None) -> bool:
    """Returns whether it is certain that the cluster has lost keys which the backup lacks."""
    has_emptied_partitions = found.older_than_recovery == 0
    if older is None:
        return timing is Timing.AFTER_RECOVERY and has_emptied_partitions
    if older.proves_loss:
        return True
    return older.has_lost_keys and has_emptied_partitions
