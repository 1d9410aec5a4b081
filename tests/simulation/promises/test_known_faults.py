"""Faults of release 0.11.0, planted again: random runs find each without a script."""

from dataclasses import replace

import pytest

from kvstore import OutcomeUnknown
from kvstore.client.scan import range_ops
from kvstore.client.txn.commit.two_phase import TwoPhaseCommit
from kvstore.client.txn.state import TxnState
from kvstore.operations.operation import revision_of_write
from kvstore.proof.judge.call import Feature
from kvstore.proof.simulation.clients import worker
from kvstore.proof.simulation.faults import PROFILES
from kvstore.proof.workloads.mixed import MixedWorkload, transactions
from kvstore.server.replica.expiry import KeyExpirer
from kvstore.server.service.kv.plain_calls import PlainCalls
from tests.simulation import seeds
from tests.simulation.promises.test_first_calls import add_first_calls
from tests.simulation.test_mixed import first_failure, is_lopsided, is_small

pytestmark = pytest.mark.timeout(900)


@pytest.fixture(autouse=True)
def busy_workers(monkeypatch):
    settings = worker.WorkerSettings
    monkeypatch.setattr(
        worker, "WorkerSettings", lambda *x: replace(settings(*x), think_s_mean=0.02)
    )


def test_a_put_that_revives_an_expired_key_is_found(monkeypatch):
    monkeypatch.setattr(KeyExpirer, "_expire_before_puts", lambda *_: None)
    monkeypatch.setattr(
        "kvstore.server.replica.expiry.EXPIRED_PER_TICK_MAX", 0
    )  # as behind a backlog
    assert " ttl " in first_failure(monkeypatch, Feature.PUT, Feature.TTL, Feature.SCAN)


def test_a_grpc_transaction_with_only_one_receipt_is_found(monkeypatch):
    transaction = PlainCalls._transaction

    async def with_one_receipt(*arguments):
        response = await transaction(*arguments)
        response.ClearField("receipts")
        return response

    monkeypatch.setattr(PlainCalls, "_transaction", with_one_receipt)
    assert "which the session had seen" in first_failure(
        monkeypatch, Feature.GRPC, fits=is_lopsided
    )


def test_a_rejection_after_outdated_reads_is_found(monkeypatch):
    async def trust(*_arguments, **_options):
        pass

    monkeypatch.setattr(TxnState, "_confirm_rejection", trust)
    monkeypatch.setattr(transactions, "run_with_retries", transactions.run_once)
    features = Feature.CROSS_PARTITION, Feature.COUNTER, Feature.APPEND, Feature.SCAN
    monkeypatch.setattr(worker, "MixedWorkload", lambda prefix: MixedWorkload(prefix, features))
    assert "refused" in first_failure(monkeypatch, *features)


def test_conflicts_of_new_clients_are_found(monkeypatch):
    commit = TwoPhaseCommit._commit

    async def with_an_old_start_index(self, in_order):
        self._dispatcher.indexes._applied.clear()
        try:
            return await commit(self, in_order)
        finally:
            self.had_old_start_index = False

    monkeypatch.setattr(TwoPhaseCommit, "_commit", with_an_old_start_index)
    add_first_calls(monkeypatch)
    assert "it took too long" in seeds.first_failure(PROFILES["mixed"], is_small, tuple).detail


def test_a_range_delete_that_is_sent_anew_is_found(monkeypatch):
    async def delete_page(dispatcher, _send, page, delete, _receipts, timeout_s):
        async def delete_key(key, timeout_s):
            deadline_s = dispatcher.loop.time() + timeout_s
            return revision_of_write(
                key, await dispatcher.write(delete[0], key, delete[1], deadline_s)
            )

        deleted = 0
        for key in page:
            try:
                deleted += await delete_key(key, timeout_s) != 0
            except OutcomeUnknown:
                await delete_key(key, 4 * timeout_s)
                deleted += 1
        return deleted, None

    monkeypatch.setattr(range_ops, "_delete_page", delete_page)
    assert " batch" in first_failure(monkeypatch, Feature.BATCH, Feature.PUT)
