"""Checks liveness: on a healthy cluster, no caller starves, whatever other callers do."""

from collections.abc import Sequence
from typing import Final

from kvstore.proof.judge.finding import Finding
from kvstore.proof.judge.operation import Operation

GUARANTEE: Final = "progress"
_NS_PER_S: Final = 1e9


def judge_progress(operations: Sequence[Operation]) -> list[Finding]:
    """Finds the calls that have a time limit and did not succeed within it."""
    findings = []
    for each in operations:
        if each.call is None or each.call.limit_s is None:
            continue
        if not each.is_ok:
            what = "did not succeed"
        elif (
            took_s := ((each.returned_ns or 0) - each.invoked_ns) / _NS_PER_S
        ) > each.call.limit_s:
            what = f"took {took_s:.2f} s"
        else:
            continue
        detail = f"a call {what} on a healthy cluster; its limit is {each.call.limit_s:g} s"
        findings.append(
            Finding(GUARANTEE, detail, (each,), reasons=_describe_concurrent_load(each, operations))
        )
    return findings


def _describe_concurrent_load(
    starved: Operation, operations: Sequence[Operation]
) -> tuple[str, ...]:
    end_ns = starved.returned_ns or starved.invoked_ns + _NS_PER_S
    features = {
        feature.value
        for each in operations
        if each.call is not None and starved.invoked_ns < each.invoked_ns < end_ns
        if each.call.limit_s is None
        for feature in each.call.features
    }
    return (f"concurrent load: {', '.join(sorted(features)) or 'none'}",)
