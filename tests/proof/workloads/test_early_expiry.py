"""A read proves an early expiry only if no write, delay or clock fault can explain it."""

from math import inf

import pytest

from kvstore.proof.judge.operation import Operation, OpKind, OpOutcome
from kvstore.proof.workloads.early_expiry import EarlyExpiryChecker

S = 1_000_000_000


@pytest.fixture
def checker():
    return EarlyExpiryChecker()


def begin(checker, at_s, ttl_s, kind=OpKind.PUT):
    operation = Operation(1, kind, b"k", int(at_s * S), OpOutcome.UNKNOWN, input=b"v")
    checker.begin_write(operation, ttl_s)
    return operation


def end(checker, operation, at_s, outcome=OpOutcome.OK, applied=None):
    operation.outcome, operation.applied = outcome, applied
    operation.returned_ns = None if outcome is OpOutcome.UNKNOWN else int(at_s * S)
    assert checker.end(operation) is None


def put(checker, from_s, to_s, ttl_s):
    end(checker, begin(checker, from_s, ttl_s), to_s)


def miss(checker, from_s, to_s):
    """Returns the checker's finding about a read that does not find the key."""
    return checker.end(
        Operation(2, OpKind.GET, b"k", int(from_s * S), OpOutcome.OK, returned_ns=int(to_s * S))
    )


def test_a_key_that_is_absent_within_its_ttl_is_reported_once(checker):
    put(checker, 1, 1.1, ttl_s=2)
    assert miss(checker, 2.6, 2.7) == (
        "client 2 found k absent 1.700 s after client 1 began to give it a TTL of 2.000 s"
    )
    assert miss(checker, 2.71, 2.72) is None


@pytest.mark.parametrize(
    ("write_ends_s", "read_s"),
    [(1.1, (3.0, 3.1)), (1.1, (1.2, 3.0)), (2.9, (2.95, 3.0)), (1.3, (1.2, 1.4))],
    ids=["on time", "a slow read", "a slow write", "a read during the write"],
)
def test_delays_cause_no_alarm(checker, write_ends_s, read_s):
    put(checker, 1, write_ends_s, ttl_s=2)
    assert miss(checker, *read_s) is None


@pytest.mark.parametrize("outcome", [None, OpOutcome.UNKNOWN, OpOutcome.OK])
def test_a_write_that_may_come_last_explains_an_expiry_after_its_own_ttl(checker, outcome):
    other = begin(checker, 1, ttl_s=0.5)
    put(checker, 10, 10.1, ttl_s=3)
    if outcome:
        end(checker, other, 10.15, outcome)
    assert miss(checker, 10.5, 10.6) is None
    put(checker, 11, 11.1, ttl_s=3)
    assert miss(checker, 11.2, 11.3)


def test_replaced_and_failed_writes_explain_nothing(checker):
    put(checker, 1, 1.1, ttl_s=0.5)
    put(checker, 1.2, 1.3, ttl_s=3)
    end(checker, begin(checker, 1.3, 0.5), 1.4, OpOutcome.FAIL)
    end(checker, begin(checker, 1.4, 0.5, OpKind.CAS), 1.5, applied=False)
    assert miss(checker, 2.9, 3)


def test_a_touch_may_shorten_a_ttl(checker):
    put(checker, 1, 1.1, ttl_s=3)
    end(checker, begin(checker, 1.2, 0.5, OpKind.CAS), 1.3, applied=True)
    assert miss(checker, 1.7, 1.8) is None


def test_only_a_ttl_that_overlaps_a_clock_fault_is_exempt(checker):
    put(checker, 1, 1.1, ttl_s=3)
    for steady_since_ns in (inf, 1.2 * S):
        checker.clocks_steady_since_ns = steady_since_ns
        assert miss(checker, 1.3, 1.4) is None
    put(checker, 2, 2.1, ttl_s=3)
    assert miss(checker, 2.2, 2.3)
