"""Checks that increments of unknown outcome apply as a whole, and stay applied.

If a read overlaps no acknowledged increment, it shows exactly what the others have added. From one
such read to the next, that must change by the sum of some that had not been applied before. This is
a subset-sum problem, so the search gives up once many of them are open.
"""

from collections.abc import Iterator, Sequence
from itertools import combinations
from typing import Final

from kvstore.proof.judge.counter_bounds import CounterStep
from kvstore.proof.judge.finding import Finding
from kvstore.proof.judge.operation import Operation

_OPEN_MAX: Final = 6
_CHOICES_MAX: Final = 64


def judge_unknown_sums(steps: Sequence[CounterStep]) -> list[Finding]:
    """Returns a finding for the first read that no choice of unknown increments explains."""
    unknown = sorted(
        [(each.invoked_ns, n) for each, n, _ in steps if each.returned_ns is None], reverse=True
    )
    if not unknown:
        return []
    choices: set[tuple[int, ...]] = {()}  # each has the amounts that would still be open
    earlier: tuple[Operation, ...] = ()
    added_before = 0
    for read, value, added in _exact_reads(steps):
        while unknown and unknown[-1][0] <= (read.returned_ns or 0):
            _, amount = unknown.pop()
            choices = {tuple(sorted((*each, amount))) for each in choices}
            if len(choices) > _CHOICES_MAX or max(map(len, choices)) > _OPEN_MAX:
                return []
        if change := added - added_before:
            choices = {left for each in choices for left in _subsets(each, sum(each) - change)}
        if not choices:
            detail = f"it held {value}, but no unapplied increments of unknown outcome add {change}"
            return [Finding("counter", detail, (*earlier, read))]
        earlier, added_before = (read,), added
    return []


def _subsets(amounts: tuple[int, ...], total: int) -> Iterator[tuple[int, ...]]:
    for size in range(len(amounts)):
        yield from (each for each in combinations(amounts, size) if sum(each) == total)


def _exact_reads(steps: Sequence[CounterStep]) -> Iterator[tuple[Operation, int, int]]:
    """Yields reads that overlap neither each other nor an acknowledged increment.

    Each comes with its value, and the part of that value which was never acknowledged.
    """
    acknowledged, busy_until_ns, candidate = 0, -1, None
    for each, amount, value in sorted(steps, key=lambda step: step[0].invoked_ns):
        if each.returned_ns is None:
            continue
        acknowledged += amount
        if each.invoked_ns > busy_until_ns:
            if candidate:
                yield candidate
            candidate = None if value is None else (each, value, value - acknowledged)
            busy_until_ns = each.returned_ns
        elif amount:
            candidate, busy_until_ns = None, max(busy_until_ns, each.returned_ns)
    if candidate:
        yield candidate
