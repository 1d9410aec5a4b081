"""Cross-partition transactions in simulation: bugs that only show in a cluster."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from kvstore.codec.steps import TxnStatus, TxnStatusKind
from kvstore.proof.simulation.campaign import Task, run_task
from kvstore.proof.simulation.clients import guest
from kvstore.replica.reads.intent_reads import IntentReads
from kvstore.storage.state.intents import TxnStatuses

Plant = Callable[[pytest.MonkeyPatch], None]

FOUND_BY = ("transactions read one moment", "what clients saw")


def reads_do_not_ask_the_primary(patch: pytest.MonkeyPatch) -> None:
    """A committed transaction is invisible in partitions where its intent is unresolved."""
    patch.setattr(IntentReads, "defer_if_blocked", lambda *_: False)


def an_aborted_transaction_commits(patch: pytest.MonkeyPatch) -> None:
    """tikv#921: a late step is accepted after the abort, and half of it takes effect."""
    get = TxnStatuses.get

    def only_commits(txn_statuses: TxnStatuses, name: bytes) -> TxnStatus | None:
        txn_status = get(txn_statuses, name)
        return (
            None
            if txn_status is not None and txn_status.kind is TxnStatusKind.ABORTED
            else txn_status
        )

    patch.setattr(TxnStatuses, "get", only_commits)


@pytest.fixture
def busy_with_transactions(monkeypatch: pytest.MonkeyPatch) -> None:
    """Limits the simulated clients to transactional workloads and watches."""
    chosen = {name: guest.WORKLOADS[name] for name in ("lists", "transfers", "watch")}
    monkeypatch.setattr(guest, "WORKLOADS", chosen)
    monkeypatch.setattr(guest, "_WORKLOADS_MAX", 2)
    monkeypatch.setattr(guest, "_WATCH_SHARE", 0.0)


@pytest.mark.usefixtures("busy_with_transactions")
@pytest.mark.parametrize(
    ("plant", "profile", "seed"),
    [
        (reads_do_not_ask_the_primary, "calm", 0),
        (an_aborted_transaction_commits, "everything", 127),
    ],
)
def test_a_bug_planted_in_cross_partition_transactions_is_found(
    plant: Plant, profile: str, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`seed` finds the bug today. If the workload changes, one of the next seeds should."""
    plant(monkeypatch)
    failures = (run_task(Task(each, profile)).failure for each in range(seed, seed + 20))
    found = next((failure for failure in failures if failure is not None), None)
    assert found is not None
    assert found.invariant in FOUND_BY
