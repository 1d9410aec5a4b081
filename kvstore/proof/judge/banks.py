"""Judges banks: transfers between accounts must neither create nor destroy money.

Every read of a bank must add up to the initial total. If the transfers record what they moved, each
account is also checked against them. An account's initial balance is unknown, but each read bounds
it: the balance read, minus what had been transferred by then. The bounds from any two reads must be
compatible.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Final

from kvstore.proof.judge.counters import Bounds, Valued, number_of
from kvstore.proof.judge.finding import Finding
from kvstore.proof.judge.operation import Ending, Kind, Operation

_MOVE: Final = re.compile(rb"(\d+) from (\d+) to (\d+)")
"""The input of a transfer: the amount, and the indexes of the source and target accounts."""
_BETWEEN_MAX: Final = 30
"""A finding lists at most this many transfers between two reads; more would not help."""

Moves = dict[int, list[Valued]]
"""By account index: each transfer, with the (signed) amount that it added to the account."""
Read = tuple[Operation, list[int]]
"""A read of a bank, with the balance of each account."""


def judge_bank(operations: Sequence[Operation], total: int) -> list[Finding]:
    """Checks the history of one bank, and returns the violations found.

    A read is wrong if its balances do not sum to `total`, or if no order of the transfers can
    produce them.
    """
    findings = []
    reads: list[Read] = []
    for read in _reads(operations):
        numbers = _numbers(read.outputs or ())
        if numbers is None:
            findings.append(Finding("bank", "an account's balance is not a number", (read,)))
        elif sum(numbers) != total:
            detail = f"the accounts add up to {sum(numbers)}, not to {total}"
            findings.append(Finding("bank", detail, (read,)))
        else:
            reads.append((read, numbers))
    for account, moves in _moves(operations).items():
        findings.extend(_judge_account(account, moves, reads))
    return findings


def usual_total(operations: Iterable[Operation]) -> tuple[int, int, int] | None:
    """Infers a bank's total: the sum of balances that most of its reads show.

    Returns that total, the number of reads that show it, and the number of all reads. Ties go to
    the total seen first. Returns None if no read gives a total.
    """
    every = [_numbers(read.outputs or ()) for read in _reads(operations)]
    sums = Counter([sum(numbers) for numbers in every if numbers is not None])
    if not sums:
        return None
    ((total, count),) = sums.most_common(1)
    return total, count, len(every)


def _reads(operations: Iterable[Operation]) -> list[Operation]:
    """Returns the successful linearizable reads of all balances, in order of invocation."""
    reads = [
        each
        for each in operations
        if each.op is Kind.BALANCES and each.outputs is not None and each.is_linearizable
    ]
    return sorted(reads, key=lambda read: read.invoked_ns)


def _numbers(balances: Sequence[bytes]) -> list[int] | None:
    """Parses the balances. Returns None if one is not a number."""
    numbers = [number_of(balance) for balance in balances]
    return None if None in numbers else [number for number in numbers if number is not None]


def _moves(operations: Iterable[Operation]) -> Moves:
    """Groups the transfers by account. The result is empty if any transfer lacks its details."""
    moves: Moves = {}
    for each in operations:
        if each.op is not Kind.TRANSFER:
            continue
        said = _MOVE.fullmatch(each.input or b"")
        if said is None:
            return {}
        amount, source, target = map(int, said.groups())
        for account, added in ((source, -amount), (target, amount)):
            of_account = moves.setdefault(account, [])
            if each.outcome is not Ending.FAIL:
                of_account.append((each, added))
    return moves


def _judge_account(account: int, moves: list[Valued], reads: Iterable[Read]) -> list[Finding]:
    """Returns findings for reads whose balance of `account` contradicts an earlier read.

    After a contradiction, later reads are compared with the contradicting read.
    """
    findings = []
    bounds = Bounds(moves)
    least: tuple[int, Operation] | None = None
    """The lower bound on the initial balance, and the read that gives it."""
    most: tuple[int, Operation] | None = None
    for read, numbers in reads:
        if account >= len(numbers):
            continue
        low, high = bounds.of(read)
        found = numbers[account]
        at_least, at_most = (found - high, read), (found - low, read)
        if least is None or most is None:
            least, most = at_least, at_most
        elif at_least[0] > most[0] or at_most[0] < least[0]:
            earlier = most[1] if at_least[0] > most[0] else least[1]
            detail = (
                f"account {account} held {found}; given the transfers since an earlier read, it"
                f" must have held {least[0] + low} to {most[0] + high}"
            )
            findings.append(Finding("bank", detail, _shown(earlier, moves, read)))
            least, most = at_least, at_most
        else:
            least, most = max(least, at_least, key=_amount), min(most, at_most, key=_amount)
    return findings


def _amount(bound: tuple[int, Operation]) -> int:
    return bound[0]


def _shown(earlier: Operation, moves: Iterable[Valued], read: Operation) -> tuple[Operation, ...]:
    """Returns the operations to show for two reads of a bank that contradict each other.

    These are both reads and, if there are only a few, the transfers that may lie between them.
    """
    end_ns = read.returned_ns or read.invoked_ns
    between = [
        each
        for each, _amount in moves
        if each.invoked_ns <= end_ns
        and (each.returned_ns is None or each.returned_ns >= earlier.invoked_ns)
    ]
    return (earlier, *(between if len(between) <= _BETWEEN_MAX else ()), read)
