"""Cross-partition transactions in simulation: bugs that only show in a cluster."""

from collections.abc import Callable

import pytest

from kvstore.client.txn.commit import two_phase
from kvstore.codec.steps import TxnStatus, TxnStatusKind
from kvstore.proof.simulation import limits
from kvstore.proof.simulation.faults import PROFILES
from kvstore.proof.simulation.run import SimulationRun
from kvstore.server.control import intent_resolver
from kvstore.server.replica.reads.intent_reads import IntentReads
from kvstore.server.storage.state.intents import TxnStatuses
from tests.simulation.seeds import (
    first_failure,
    only_workloads,
)

Plant = Callable[[pytest.MonkeyPatch], None]

FOUND_BY = ("transactions read one moment", "what clients saw")


def has_partitions(run: SimulationRun) -> bool:
    return run.config.nodes <= 3 and run.config.any_settings.partitions > 2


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


@pytest.mark.parametrize("plant", [reads_do_not_ask_the_primary, an_aborted_transaction_commits])
def test_a_bug_planted_in_cross_partition_transactions_is_found(
    plant: Plant, monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(monkeypatch)
    only_workloads(monkeypatch, "lists", "transfers")
    # Nodes abort transactions whose clients are still working on them.
    monkeypatch.setattr(limits, "_LOWERED_SHARE", 0.0)
    monkeypatch.setattr(two_phase, "TIMEOUT_MS_MAX", 1)
    monkeypatch.setattr(intent_resolver, "ABANDONED_AFTER_MS", 1)
    assert first_failure(PROFILES["calm"], has_partitions).invariant in FOUND_BY
