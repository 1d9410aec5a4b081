"""Scans: a read of each key that begins with the prefix."""

import pytest

from kvstore.proof.judge.operation import Operation, OpKind, OpOutcome, RecordedReceipt
from kvstore.proof.judge.scans import gets_of_scans, judge_scans


def scan(*items: str, prefix: str = "s/", level: str | None = None) -> Operation:
    outputs = tuple([item.encode() for item in items])
    return Operation(
        *(7, OpKind.SCAN, prefix.encode(), 3, OpOutcome.OK, 9),
        outputs=outputs,
        node="n1",
        partition=4,
        receipt=RecordedReceipt(11, level=level),
    )


def test_a_scan_counts_as_a_get_of_each_present_or_absent_key() -> None:
    known: dict[bytes, list[Operation]] = {key: [] for key in (b"s/a", b"s/b", b"s", b"t/a", b"r")}
    gets = gets_of_scans([scan("s/a=1=2", "s/c=")], known)
    assert {get.key: get.output for get in gets} == {b"s/a": b"1=2", b"s/c": b"", b"s/b": None}
    assert {(get.op, get.client, get.invoked_ns, get.returned_ns) for get in gets} == {
        (OpKind.GET, 7, 3, 9)
    }
    assert {(get.node, get.partition) for get in gets} == {("n1", 4)}


def test_failed_and_stale_scans_count_as_no_gets() -> None:
    unanswered = Operation(1, OpKind.SCAN, b"s/", 0, OpOutcome.FAIL, 1)
    assert gets_of_scans([unanswered, scan("s/a=1", level="stale")], {b"s/a": []}) == []


def test_well_formed_scan_results_pass() -> None:
    assert judge_scans([scan(), scan("s/a=1", "s/b=1")]) == []


@pytest.mark.parametrize(
    ("items", "detail"),
    [
        (("s/a=1", "s/a=1"), '"s/a" is there twice'),
        (("t/a=1",), '"t/a" does not begin with "s/"'),
        (("s/a",), '"s/a" has no value'),
    ],
)
def test_malformed_scan_results_are_found(items: tuple[str, ...], detail: str) -> None:
    (finding,) = judge_scans([scan(*items)])
    assert detail in finding.detail
