"""The judge finds the anomalies over predicates. A scan is a get of each key in its range."""

import pytest

from kvstore.proof.judge.call import KeyAccess
from tests.proof.judge.test_mixed import FAR, A, HistoryBuilder, get, put


def scan(*values: bytes | None) -> list[KeyAccess]:
    return [get(key, value) for key, value in zip((A, FAR), values, strict=True)]


@pytest.mark.parametrize(("second", "is_fine"), [(None, True), (b"01", False)])
def test_predicate_many_preceders_is_found(second: bytes | None, is_fine: bool) -> None:
    story = HistoryBuilder()
    story.call(1, 4, *scan(None, None), *scan(None, second))
    story.write(2, 3, FAR, b"01")
    assert ("no state of" not in story.finding()) is is_fine


@pytest.mark.parametrize(("seen", "is_fine"), [(b"01", True), (None, False)])
def test_write_skew_over_a_predicate_is_found(seen: bytes | None, is_fine: bool) -> None:
    story = HistoryBuilder()
    story.call(1, 2, *scan(None, None), put(A, b"01"))
    story.call(1, 2, *scan(seen, None), put(FAR, b"02"))
    story.change(A, b"01", "t")
    story.change(FAR, b"02", "u")
    assert ("in a cycle" not in story.finding()) is is_fine
