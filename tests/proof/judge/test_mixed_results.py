"""The judge of the mixed workload checks each field of a result, and what a refusal implies."""

import pytest

from kvstore.proof.judge.call import AccessAction, AtomicScope, KeyAccess, RefusalReason
from tests.proof.judge.test_mixed import FAR, A, B, HistoryBuilder, get, put

DELETES = KeyAccess(AccessAction.DELETE, A), KeyAccess(AccessAction.DELETE, B)
RECORD = {
    "result": 1,
    "revision": 2,
    "version": 2,
    "create_revision": 1,
    "has_ttl": True,
    "left_s": 50,
}


@pytest.fixture
def story():
    """Key A was written twice, and has a TTL of 50 s from second 2 on."""
    story = HistoryBuilder()
    story.write(0, 1, A, b"01")
    story.call(2, 3, put(A, b"02", ttl_s=50))
    story.change(A, b"02")
    return story


@pytest.mark.parametrize(
    "wrong",
    [
        {},
        {"result": 0},
        {"revision": 1},
        {"version": 1},
        {"create_revision": 2},
        {"has_ttl": False},
        {"left_s": 51},
    ],
    ids=str,
)
def test_each_field_of_a_record_is_judged(story, wrong):
    story.call(4, 5, KeyAccess(AccessAction.INSPECT, A, **RECORD | wrong))
    assert bool(story.finding()) == bool(wrong)


@pytest.mark.parametrize("is_strict", [False, True])
def test_only_an_older_history_may_lack_the_expiry_of_a_key_that_was_seen_gone(story, is_strict):
    story.call(60, 61, get(A, None))
    story.write(62, 63, A, b"03", is_strict=is_strict)
    assert bool(story.finding()) == is_strict


@pytest.mark.parametrize(
    ("seen", "is_strict", "is_valid"),
    [(b"02", True, False), (b"03", True, True), (b"02", False, True)],
)
def test_a_refusal_holds_at_one_moment_with_the_reads(story, seen, is_strict, is_valid):
    story.write(5, 6, A, b"03")
    story.write(7, 8, FAR, b"04")
    accesses = get(A, seen), put(FAR, b"05", if_revision=0)
    story.call(4, 9, *accesses, refusal=RefusalReason.CONDITION, is_strict=is_strict)
    assert (not story.finding()) == is_valid


@pytest.mark.parametrize(("compared", "is_valid"), [(b"01", True), (b"02", False)])
def test_the_other_branch_runs_only_if_its_comparison_fails(story, compared, is_valid):
    story.call(4, 5, KeyAccess(AccessAction.COMPARE, A, if_value=compared, result=0), put(B, b"03"))
    story.change(B, b"03")
    assert (not story.finding()) == is_valid


@pytest.mark.parametrize("count", [0, 1, 2])
def test_a_count_is_that_of_the_keys_that_existed(story, count):
    counted = [KeyAccess(AccessAction.INSPECT, key) for key in (A, B)]
    story.call(4, 5, *counted, scope=AtomicScope.KEY, count=count)
    assert (not story.finding()) == (count == 1)


@pytest.mark.parametrize("count", [0, 1, 2])
def test_a_batch_delete_counts_the_keys_that_it_has_deleted(story, count):
    story.call(4, 5, *DELETES, scope=AtomicScope.KEY, count=count)
    story.change(A, None)
    assert (not story.finding()) == (count == 1)


def test_a_batch_delete_leaves_no_key_that_existed_throughout(story):
    story.call(4, 5, *DELETES, scope=AtomicScope.KEY, count=0)
    assert story.finding()


@pytest.mark.parametrize(("end", "is_valid"), [(5, False), (None, True)])
def test_a_failed_batch_deletes_later_only_if_its_outcome_is_unknown(story, end, is_valid):
    story.call(4, end, *DELETES, scope=AtomicScope.KEY, fails=True)
    story.write(6, 7, A, b"03")
    story.change(A, None)
    assert (not story.finding()) == is_valid
