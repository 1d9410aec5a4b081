"""A repair refuses its backup only on proof, and trusts only the revisions of its own history."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from kvstore.cluster.lineage import RecoveryRecord
from kvstore.datatools.archive.repair.ancestry import is_in_lineage, is_log_in_lineage
from kvstore.datatools.archive.repair.verdict import Backup, Findings, OlderState, Verdict, decide

NAMED = {"is_named": True}
NEWEST = {"is_named": False}
RUNNING = {"is_named": False, "is_running": True}
REPAIR, ADD_NO_KEYS, REFUSE = Verdict

NOTHING = Findings(older_than_recovery=1)
KEYS = Findings(older_than_recovery=1, missing=1)
EMPTIED = Findings()
"""A backup of partitions that have no key from before the recovery."""


def older(*, has_earlier_loss: bool = False, **found: int) -> OlderState:
    return OlderState(0, Findings(**found), has_earlier_loss)


LOST_KEYS = older(missing=1, has_history=True)
LOST_PAGES = older(mendable=1)
LOST_UPDATES = older(lost_updates=1, has_history=True)
PERHAPS_DELETED = older(missing=1)
EARLIER_LOSS = older(has_earlier_loss=True)

AFTER_THE_RECOVERY = {
    "the newest state lacks lost keys": (KEYS, NEWEST, LOST_KEYS, REFUSE),
    "the newest state lacks lost pages": (KEYS, NEWEST, LOST_PAGES, REFUSE),
    "a running backup lacks lost keys": (KEYS, RUNNING, LOST_KEYS, REFUSE),
    "a named time is of no use": (NOTHING, NAMED, LOST_KEYS, REFUSE),
    "a named time repairs a later mistake": (KEYS, NAMED, LOST_KEYS, REPAIR),
    "a named time has done so before": (Findings(restored_earlier=1), NAMED, LOST_KEYS, REPAIR),
    "a named time has pages": (Findings(mendable=1), NAMED, LOST_KEYS, REPAIR),
    "only updates were lost": (NOTHING, NEWEST, LOST_UPDATES, REPAIR),
    "a stopped backup repairs a mistake a month later": (KEYS, NEWEST, PERHAPS_DELETED, REPAIR),
    "an older state only may help": (NOTHING, NEWEST, PERHAPS_DELETED, REPAIR),
    "the partitions were emptied": (EMPTIED, NEWEST, PERHAPS_DELETED, REFUSE),
    "the partitions were emptied, and are repaired": (EMPTIED, NEWEST, older(), REPAIR),
    "a running backup has just-deleted keys": (KEYS, RUNNING, older(), ADD_NO_KEYS),
    "it has only those": (Findings(missing=1), RUNNING, PERHAPS_DELETED, REFUSE),
    "it has pages": (Findings(mendable=1), RUNNING, PERHAPS_DELETED, ADD_NO_KEYS),
    "the recovery was repeated": (KEYS, NEWEST, EARLIER_LOSS, ADD_NO_KEYS),
    "a file has emptied partitions": (EMPTIED, NAMED, None, REFUSE),
    "a file has partitions that survived": (NOTHING, NAMED, None, REPAIR),
    "a file repairs a later mistake": (Findings(missing=1), NAMED, None, REPAIR),
}


@pytest.mark.parametrize("case", AFTER_THE_RECOVERY)
def test_the_verdict_on_a_backup_from_after_the_recovery(case: str) -> None:
    found, choice, older_state, verdict = AFTER_THE_RECOVERY[case]
    assert decide(Backup(found, is_after_recovery=True, older=older_state, **choice)) is verdict


@pytest.mark.parametrize("found", [EMPTIED, NOTHING, KEYS])
def test_a_backup_from_before_any_loss_is_used(found: Findings) -> None:
    assert decide(Backup(found, is_named=False, is_after_recovery=False)) is REPAIR


@pytest.mark.parametrize(("state", "verdict"), [(LOST_KEYS, REFUSE), (EARLIER_LOSS, REPAIR)])
def test_a_state_between_a_rollback_and_its_recovery_is_refused_only_on_proof(
    state: OlderState, verdict: Verdict
) -> None:
    assert decide(Backup(KEYS, is_named=False, is_after_recovery=False, older=state)) is verdict


SECOND = 1_000_000
FIRST_RECOVERY = 1_800_000_000 * SECOND
FOREIGN_RECOVERY = FIRST_RECOVERY + 5 * SECOND
LAST_RECOVERY = FIRST_RECOVERY + 10 * SECOND
CLUSTER = SimpleNamespace(lineage=(RecoveryRecord(FIRST_RECOVERY), RecoveryRecord(LAST_RECOVERY)))


@pytest.mark.parametrize(
    ("recovery", "is_known"),
    [(0, True), (FIRST_RECOVERY, True), (FOREIGN_RECOVERY, False), (FIRST_RECOVERY // 2, False)],
)
def test_only_a_recovery_that_the_cluster_knows_is_in_its_lineage(
    recovery: int, is_known: bool
) -> None:
    assert is_in_lineage(CLUSTER, recovery) == is_known
    assert is_log_in_lineage(CLUSTER, recovery + 1000) == is_known
