"""Commands keep few large values in memory, and give the same results as if they kept all."""

import tracemalloc
from random import Random
from unittest.mock import Mock

import pytest

from kvstore.codec.change import Action
from kvstore.codec.transaction import Branch, Comparison, Relation, Subject
from kvstore.server.storage.apply import changes, journal, stored_records
from kvstore.server.storage.apply.stored_records import PREFIX_BYTES
from tests.storage import model_logs
from tests.storage.apply.partition import K, Partition, change, delete, get, put, transaction
from tests.storage.apply.test_determinism import RejectingEngine, everything, interrupted
from tests.storage.apply.test_model import played

LONG = b"1" * (3 * PREFIX_BYTES)


@pytest.mark.parametrize("budget", [1 << 25, 2000, 11_000])
def test_truncated_records_change_no_result_and_no_stored_byte(monkeypatch, budget):
    monkeypatch.setattr(model_logs, "VALUES", [b"1", b"x" * len(LONG), b"x" * len(LONG) + b"y"])
    logs = [played(seed, set(model_logs.FEATURES), 20).log for seed in range(12)]
    monkeypatch.setattr(changes, "WORK_BYTES_MAX", budget)
    monkeypatch.setattr(journal, "PREVIOUS_BYTES_MAX", budget)

    def outcome(log, whole_bytes_max):
        monkeypatch.setattr(stored_records, "WHOLE_BYTES_MAX", whole_bytes_max)
        engine = RejectingEngine()
        return interrupted(engine, log, Random(1)), everything(engine)

    for log in logs:
        assert outcome(log, 0) == outcome(log, 1 << 40)


@pytest.mark.parametrize(
    "length", [0, PREFIX_BYTES - 1, PREFIX_BYTES, PREFIX_BYTES + 1, len(LONG), len(LONG) + 1]
)
def test_a_truncated_value_compares_like_the_whole_one(monkeypatch, length):
    monkeypatch.setattr(stored_records, "WHOLE_BYTES_MAX", 0)
    partition, operand = Partition(), b"1" * length
    partition.do(put(K, LONG))
    for relation, holds in ((Relation.EQUAL, operand == LONG), (Relation.LESS, operand > LONG)):
        found = partition.decide(transaction([Comparison(K, Subject.VALUE, relation, operand)], []))
        assert (found.branch is Branch.THEN) == holds
    partition.do(change(K, Action.DELETE, if_value=operand))
    assert partition.value() == (None if operand == LONG else LONG)


@pytest.mark.parametrize(
    "steps",
    [
        [change(K, Action.DELETE, if_value=LONG[: PREFIX_BYTES + n]) for n in range(500)],
        [transaction([Comparison(K, Subject.VALUE, Relation.EQUAL, LONG)] * 500, [])],
        [transaction([], [get(K)])] * 500,
    ],
    ids=["conditions", "comparisons", "gets beyond the budget"],
)
def test_a_command_does_not_read_a_truncated_record_once_per_operation(monkeypatch, steps):
    monkeypatch.setattr(stored_records, "WHOLE_BYTES_MAX", 0)
    monkeypatch.setattr(changes, "WORK_BYTES_MAX", 2 * len(LONG))
    partition = Partition()
    partition.do(put(K, LONG))
    monkeypatch.setattr(
        partition.engine, "get_many", reads := Mock(wraps=partition.engine.get_many)
    )
    partition.do(*steps)
    assert 2 <= reads.call_count <= 5
    assert partition.value() == LONG


def test_a_transaction_does_not_hold_all_values_that_it_compares_and_deletes(monkeypatch):
    partition, keys = Partition(), [b"%d" % number for number in range(64)]
    for key in keys:
        partition.do(put(key, bytes(1 << 20)))
    partition.state.keys_per_read, get_many = 4, partition.engine.get_many

    def read_copies(keys):
        return [each and bytes(memoryview(each)) for each in get_many(keys)]

    monkeypatch.setattr(partition.engine, "get_many", read_copies)
    comparisons = [Comparison(key, Subject.VALUE, Relation.NOT_EQUAL, b"") for key in keys]
    tracemalloc.start()
    try:
        partition.decide(transaction(comparisons, [*map(delete, keys)]))
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 16 << 20
    assert not any(map(partition.value, keys))
