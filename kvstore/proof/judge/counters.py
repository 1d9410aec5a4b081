"""Judges counters: finds increments that were lost or applied twice.

A read of a counter must return at least the sum of the increments acknowledged before it began, and
at most the sum of those that had begun by its end. Negative amounts widen these bounds in the other
direction. An increment that a read has seen counts from then on, even if it was never
acknowledged (`counter_bounds.py`).

An increment that reports the new total also counts as a read. The totals of any two increments must
be far enough apart for both to have been applied.
"""

from collections.abc import Sequence
from itertools import pairwise
from operator import itemgetter
from typing import Final

from kvstore.codec.text import to_cell
from kvstore.errors import ConfigurationError
from kvstore.proof.judge.counter_bounds import (
    CounterStep,
    OperationAmount,
    WrongValue,
    find_wrong_values,
)
from kvstore.proof.judge.counter_sums import judge_unknown_sums
from kvstore.proof.judge.finding import Finding
from kvstore.proof.judge.operation import Operation, OpKind, OpOutcome

_INCREMENTS_SHOWN_MAX: Final = 30


_EXPLAINED_MAX: Final = 10
"""The most wrong reads per counter that get a detailed explanation."""


def explain_read(
    read: OperationAmount, reads: Sequence[OperationAmount], increments: Sequence[OperationAmount]
) -> Finding | None:
    """Returns a short proof that a counter `read` is wrong, or None if none is found.

    The general check of a read depends on all increments, so it makes a poor explanation.
    But most wrong reads also contradict a recent read, and then a handful of operations
    shows the error. This function therefore compares `read` with the last of `reads` that
    ended before `read` began. The amounts of all increments must be positive.
    """
    operation, found = read
    earlier = max(
        [each for each in reads if _precedes(each[0], operation)],
        key=lambda each: each[0].invoked_ns,
        default=None,
    )
    if earlier is None:
        return None
    before, value = earlier
    possible = [
        each
        for each in increments
        if not _precedes(each[0], before) and not _precedes(operation, each[0])
    ]
    certain = [
        each for each in possible if _precedes(before, each[0]) and _precedes(each[0], operation)
    ]
    most, least = value + _sum(possible), value + _sum(certain)
    head = f"it held {found} after it had held {value}"
    if found > most and len(possible) <= _INCREMENTS_SHOWN_MAX:
        detail = f"{head}; the increments in between add up to at most {most - value}"
        return Finding("counter", detail, _evidence(before, possible, operation))
    if found < least and len(certain) <= _INCREMENTS_SHOWN_MAX:
        detail = f"{head}; the increments in between add up to at least {least - value}"
        return Finding("counter", detail, _evidence(before, certain, operation))
    return None


def _evidence(
    before: Operation, between: Sequence[OperationAmount], read: Operation
) -> tuple[Operation, ...]:
    """Returns two reads and the increments between them, in order of invocation."""
    every = (before, *[each for each, _amount in between], read)
    return tuple(sorted(every, key=lambda each: each.invoked_ns))


def _sum(increments: Sequence[OperationAmount]) -> int:
    return sum([amount for _each, amount in increments])


def _precedes(first: Operation, second: Operation) -> bool:
    return first.returned_ns is not None and first.returned_ns < second.invoked_ns


def judge_counter(operations: Sequence[Operation]) -> list[Finding]:
    """Checks the history of one counter, and returns the violations found.

    Raises ConfigurationError if an increment's amount is not a decimal number.
    """
    findings = []
    steps: list[CounterStep] = []
    for each in operations:
        if each.op is OpKind.INCREMENT and each.outcome is not OpOutcome.FAIL:
            steps.append(
                (each, _amount(each), None if each.output is None else _reported_total(each))
            )
        elif each.op is OpKind.GET and each.is_ok and each.is_linearizable:
            value = 0 if each.output is None else parse_number(each.output)
            steps.append((each, 0, value))
            if value is None:
                detail = f"it held {to_cell(each.output or b'')}, which is not a number"
                findings.append(Finding("counter", detail, (each,)))
    may_decrease = any(amount < 0 for _each, amount, _value in steps)
    wrong = list(find_wrong_values(steps))
    explained = [] if may_decrease or not wrong else _explain_first(wrong, steps)
    findings += [*explained, *map(_describe, wrong[len(explained) :])]
    findings += [] if may_decrease else _judge_totals(steps)
    return findings or judge_unknown_sums(steps)


def _explain_first(wrong: Sequence[WrongValue], steps: Sequence[CounterStep]) -> list[Finding]:
    """Returns findings for the first few `wrong` values, with short proofs where there are any."""
    wrong_ids = {id(each.operation) for each in wrong}
    increments = [(each, amount) for each, amount, _value in steps if amount]
    reads = [
        (each, value)
        for each, _amount, value in steps
        if each.op is OpKind.GET and value is not None and id(each) not in wrong_ids
    ]
    findings = []
    for each in wrong[:_EXPLAINED_MAX]:
        is_get = each.operation.op is OpKind.GET
        short = explain_read((each.operation, each.value), reads, increments) if is_get else None
        findings.append(short or _describe(each))
    return findings


def _describe(wrong: WrongValue) -> Finding:
    operation, value, low, high, earlier = wrong
    subject, verb = ("it", "held") if operation.op is OpKind.GET else ("an increment", "returned")
    after = "" if earlier is None else f" after the counter had held {earlier[1]}"
    detail = f"{subject} {verb} {value}{after}; it must have {verb} {low} to {high}"
    return Finding("counter", detail, (operation,) if earlier is None else (earlier[0], operation))


def _judge_totals(steps: Sequence[CounterStep]) -> list[Finding]:
    """Checks that the totals of increments, all positive, leave room for each of them."""
    totals = [
        (total, amount, each) for each, amount, total in steps if amount and total is not None
    ]
    findings = []
    for (before, _, one), (total, amount, other) in pairwise(sorted(totals, key=itemgetter(0))):
        if total - amount < before:
            detail = f"increments returned {before} and {total}: one of them is lost"
            findings.append(Finding("counter", detail, (one, other)))
    return findings


def _reported_total(increment: Operation) -> int:
    """Returns the new total that an increment reported. Raises ConfigurationError if invalid."""
    number = parse_number(increment.output or b"")
    if number is None:
        raise ConfigurationError(
            f'output of increment is "{to_cell(increment.output or b"")}", not a number'
        )
    return number


def _amount(increment: Operation) -> int:
    """Returns the amount that an increment adds. Raises ConfigurationError if it is invalid."""
    number = parse_number(increment.input or b"0")
    if number is None:
        raise ConfigurationError(
            f'input of increment is "{to_cell(increment.input or b"")}", not a decimal number'
        )
    return number


def parse_number(value: bytes) -> int | None:
    """Parses `value` as a decimal number. Returns None if it is not one."""
    try:
        return int(value)
    except ValueError:
        return None
