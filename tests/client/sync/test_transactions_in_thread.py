"""A lone thread sends the reads and the commit of a small transaction over its own socket."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import Mock

import pytest

from kvstore import Client, NotANumber
from kvstore.client.sync import handover
from kvstore.client.txn.commit.two_phase import TwoPhaseCommit
from tests.client.sync.test_blocking_calls import lost, unanswered, wire  # noqa: F401 - a fixture


@pytest.fixture
def kv(background, patient):
    with Client(background.cluster.endpoints, timeout_s=30) as kv:
        for number in range(32):
            kv.put(f"warm/{number}", b"")
        kv._background._loop.set_debug(True)  # refuses calls from other threads
        yield kv


def add_x(old):
    return (old or b"") + b"x"


def test_an_update_needs_no_handover(kv, monkeypatch):
    monkeypatch.setattr(handover, "ThreadCall", calls := Mock(wraps=handover.ThreadCall))
    assert [kv.update("key", add_x) for _ in range(2)] == [b"x", b"xx"]
    assert not calls.called


@pytest.mark.parametrize("fault", [lost, unanswered])
@pytest.mark.parametrize("calls_before", [0, 1], ids=["read", "commit"])
def test_an_update_is_applied_once_if_a_call_fails(kv, wire, fault, calls_before):  # noqa: F811
    wire.faults = iter([lambda invoke: invoke()] * calls_before + [fault])
    assert kv.update("key", add_x) == b"x"
    assert next(wire.faults, None) is None
    assert kv.get_record("key").version == 1


@pytest.mark.parametrize("keys", [["{t}a"], ["{t}a", "{t}b"]])
def test_a_conflict_is_retried(kv, background, keys):
    def attempt(txn):
        values = [txn.get(key) for key in keys]
        if values[0] is None:
            rival.put(keys[0], "rival ")
        txn.put(keys[0], add_x(values[0]))

    with Client(background.cluster.endpoints, timeout_s=30) as rival:
        kv.run(attempt)
    assert kv.get(keys[0]) == b"rival x"


def test_a_rejected_commit_raises_its_error(kv):
    kv.put("{t}a", "text")
    with pytest.raises(NotANumber):
        kv.run(lambda txn: (txn.get("{t}b"), txn.increment("{t}a")))


def test_a_commit_across_partitions_continues_on_the_event_loop(kv, monkeypatch):
    async def commit(_self, **_options):
        loops.append(asyncio.get_running_loop())

    loops = []
    monkeypatch.setattr(TwoPhaseCommit, "commit", commit)
    kv.run(lambda txn: [txn.put(f"key/{number}", "1") for number in range(8)])
    assert loops == [kv._background._loop]


def test_other_threads_can_read_in_the_transaction(kv):
    kv.put("key", "1")
    with ThreadPoolExecutor(1) as threads:
        kv.run(lambda txn: txn.put("key", add_x(threads.submit(txn.get, "key").result())))
    assert kv.get("key") == b"1x"


def test_threads_that_update_one_key_lose_no_update(kv):
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(lambda _: kv.update("key", add_x), range(12)))
    assert kv.get("key") == b"x" * 12
