"""Requests that arrive long after they were sent, and clients that know nothing of the past."""

import pytest

from kvstore import OutcomeUnknown, Put
from kvstore.codec.command import OperationKind
from kvstore.server.control import intent_resolver
from tests.simulation.stage import a_stage, key_in, replica_of
from tests.simulation.test_transaction_races import has_step

FIRST, LAST = key_in(0, "cache/"), key_in(3, "cache/")
is_put, is_delete = has_step(OperationKind.PUT), has_step(OperationKind.DELETE)


@pytest.fixture
def stage():
    with a_stage() as stage:
        yield stage


def test_a_range_delete_that_has_returned_deletes_nothing_later(stage):
    """An older open write keeps the partition from refusing the client's late requests."""
    caller, other = stage.program(), stage.program()
    caller.run(caller.kv.put(FIRST, "old"))
    caller.start_until(caller.kv.put(key_in(0), "", timeout_s=30), is_put)
    deleting = caller.start(caller.kv.delete_range(prefix="cache/"))
    caller.holds = lambda *request: is_put(*request) or is_delete(*request)
    stage.wait(4.9)
    caller.holds = lambda *request: is_put(*request) and not is_delete(*request)
    assert stage.result(deleting) == 1

    other.run(other.kv.put(FIRST, "new"))
    caller.release()
    stage.wait(1)
    assert other.run(other.kv.get(FIRST)) == b"new"


def test_a_range_delete_reports_an_unknown_outcome_after_five_timeouts(stage):
    caller = stage.program()
    caller.run(caller.kv.put(FIRST, "old"))
    began_s = stage.cluster.now_s
    with pytest.raises(OutcomeUnknown):
        stage.result(
            caller.start_until(caller.kv.delete_range(prefix="cache/", timeout_s=2), is_delete)
        )
    assert 10 <= stage.cluster.now_s - began_s < 11.5


@pytest.mark.parametrize("is_new", [True, False], ids=["new client", "idle client"])
def test_the_first_commit_succeeds_after_an_abort_was_forgotten(stage, is_new, monkeypatch):
    monkeypatch.setattr(intent_resolver, "ABORTS_KEPT_MS", 100)
    caller, dying = stage.program(), stage.program()
    if not is_new:
        caller.run(caller.kv.cluster_map())
    both = dying.kv.transaction(then=[Put(FIRST, ""), Put(LAST, "")])
    dying.start_until(both, has_step(OperationKind.COMMIT))
    dying.end_process()
    state = replica_of(stage.leader(3), 3).state
    stage.until(lambda: state.txn_statuses.min_start_index)

    async def count_both():
        async with caller.kv.begin() as txn:
            txn.increment(FIRST)
            txn.increment(LAST)

    caller.run(count_both())
    assert list(caller.run(caller.kv.get_many([FIRST, LAST])).values()) == [b"1", b"1"]
