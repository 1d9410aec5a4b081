"""Weaker reads are exempt from linearizability checks, but not from session guarantees."""

import json
from dataclasses import replace

import pytest

from kvstore.proof.judge.history import History
from kvstore.proof.judge.judge import judge
from kvstore.proof.judge.judgement import Guarantee, Judgement, Verdict
from kvstore.proof.judge.operation import Operation, OpKind, OpOutcome, RecordedReceipt


def done(kind: OpKind, begin: int, end: int, **more: object) -> Operation:
    operation = Operation(1, OpKind.TRANSFER, b"k", begin, OpOutcome.OK, end)
    return replace(operation, op=kind, **more)  # type: ignore[arg-type]


def at(revision: int, level: str | None = None) -> dict[str, object]:
    return {"partition": 0, "receipt": RecordedReceipt(revision, level=level)}


OUTDATED = {
    Guarantee.REGISTERS: (
        done(OpKind.PUT, 0, 1, input=b"1"),
        done(OpKind.GET, 2, 3, output=None),
    ),
    Guarantee.COUNTERS: (
        done(OpKind.INCREMENT, 0, 1, input=b"2"),
        done(OpKind.GET, 2, 3, output=None),
    ),
    Guarantee.LISTS: (
        done(OpKind.APPEND, 0, 1, input=b"x"),
        done(OpKind.GET, 2, 3, output=None),
        done(OpKind.GET, 4, 5, output=b"x"),
    ),
    Guarantee.SETS: (
        done(OpKind.ADD, 0, 1, input=b"x"),
        done(OpKind.MEMBERS, 2, 3, outputs=()),
    ),
    Guarantee.BANKS: (
        done(OpKind.BALANCES, 0, 1, outputs=(b"5", b"5")),
        done(OpKind.BALANCES, 2, 3, outputs=(b"5", b"4")),
    ),
}
"""Histories whose second operation reads what no linearizable read could."""


def verdicts_and_counts(judgement: Judgement) -> dict[Guarantee, tuple[Verdict, int]]:
    return {each.guarantee: (each.verdict, each.operations) for each in judgement.guarantees}


@pytest.mark.parametrize("level", ["session", "stale"])
@pytest.mark.parametrize("promise", OUTDATED)
def test_a_read_of_a_weaker_level_is_not_judged_as_linearizable(
    promise: Guarantee, level: str
) -> None:
    write, read, *rest = OUTDATED[promise]
    assert judge(History([write, read, *rest]), bank_total=10).verdict is Verdict.VIOLATION
    weak = replace(read, **at(7, level))  # type: ignore[arg-type]
    judgement = judge(History([write, weak, *rest]), bank_total=10)
    judged = 1 + len(rest)
    assert verdicts_and_counts(judgement)[promise] == (Verdict.FINE, judged)


def test_a_read_with_a_linearizable_receipt_is_judged_as_linearizable() -> None:
    write, read = OUTDATED[Guarantee.REGISTERS]
    told = replace(read, **at(7, "linearizable"))  # type: ignore[arg-type]
    assert verdicts_and_counts(judge(History([write, told])))[Guarantee.REGISTERS] == (
        Verdict.VIOLATION,
        2,
    )


def test_a_key_with_only_weak_reads_passes() -> None:
    read = done(OpKind.GET, 0, 1, output=b"1", **at(7, "session"))
    assert verdicts_and_counts(judge(History([read]))) == {
        Guarantee.REGISTERS: (Verdict.FINE, 0),
        Guarantee.SESSIONS: (Verdict.FINE, 1),
    }


RECORDED = """\
{"client":3,"op":"put","key":"register/0/3","input":"3.22","expected":null,"output":null,"applied":null,"invoked_ns":1000,"returned_ns":2601,"outcome":"ok","node":"n1","partition":2,"receipt":{"revision":49,"term":3}}
{"client":3,"op":"get","key":"register/0/3","input":null,"expected":null,"output":"7.12","applied":null,"invoked_ns":2623,"returned_ns":2917,"outcome":"ok","node":"n2","partition":2,"receipt":{"revision":REVISION,"term":3,"level":"session"}}
{"client":7,"op":"put","key":"register/0/3","input":"7.12","expected":null,"output":null,"applied":null,"invoked_ns":100,"returned_ns":900,"outcome":"ok","node":"n1","partition":2,"receipt":{"revision":48,"term":3}}
"""
"""An excerpt of a `kvstore chaos` run on nodes with the planted bug `session-index-ignored`."""


def test_a_session_read_served_before_the_replica_caught_up_is_a_violation() -> None:
    judgement = judge(History.parse(RECORDED.replace("REVISION", "48").splitlines(), "h"))
    assert verdicts_and_counts(judgement)[Guarantee.REGISTERS][0] is Verdict.FINE
    assert judgement.verdict is Verdict.VIOLATION
    (finding,) = judgement.findings
    assert finding.guarantee == "read your writes"
    assert (
        "client 3 had seen revision 49 of partition 2, and was then served at 48" in finding.text()
    )
    assert 'session get "register/0/3"' in finding.text()


def test_a_session_read_served_after_the_replica_caught_up_passes() -> None:
    lines = RECORDED.replace("REVISION", "49").splitlines()
    read = json.loads(lines[1]) | {"output": "3.22"}
    judgement = judge(History.parse([lines[0], json.dumps(read), lines[2]], "h"))
    assert judgement.verdict is Verdict.FINE
