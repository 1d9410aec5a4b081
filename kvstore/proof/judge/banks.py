"""Checks the histories of the bank workload, whose transfers must not create or destroy money.

In every read of a bank, the balances must add up to the initial total.

If the transfers record their amounts, each account is also checked against the transfers. An
account's initial balance is unknown, but each read gives bounds for it: the balance that was
read, minus what may have been transferred to the account by then. The bounds from any two reads
must overlap.
"""

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Final

from kvstore.proof.judge.counter_bounds import (
    CounterBounds,
    OperationAmount,
)
from kvstore.proof.judge.finding import Finding
from kvstore.proof.judge.operation import Operation, OpKind, OpOutcome

_TRANSFER_PATTERN: Final = re.compile(rb"(\d+) from (\d+) to (\d+)")
"""The input of a transfer: the amount, and the indexes of the source and target accounts."""
_TRANSFERS_SHOWN_MAX: Final = 30
"""A finding lists at most this many transfers between two reads; more would not help."""

TransfersByAccount = dict[int, list[OperationAmount]]
"""By account index: each transfer, with the (signed) amount that it added to the account."""
BankRead = tuple[Operation, list[int]]
"""A read of a bank, with the balance of each account."""


def judge_bank(operations: Sequence[Operation], total: int) -> list[Finding]:
    """Checks the history of one bank, and returns the violations found.

    A read is wrong if its balances do not sum to `total`, or if no order of the transfers can
    produce them.
    """
    findings = []
    reads: list[BankRead] = []
    for read in _reads(operations):
        balances_read = _parse_balances(read.outputs or ())
        if balances_read is None:
            findings.append(Finding("bank", "an account's balance is not a number", (read,)))
        elif sum(balances_read) != total:
            detail = f"the accounts add up to {sum(balances_read)}, not to {total}"
            findings.append(Finding("bank", detail, (read,)))
        else:
            reads.append((read, balances_read))
    for account, transfers in _transfers_by_account(operations).items():
        findings.extend(_judge_account(account, transfers, reads))
    return findings


def most_common_total(operations: Iterable[Operation]) -> tuple[int, int, int] | None:
    """Infers a bank's total: the sum of balances that most of its reads show.

    Returns that total, the number of reads that show it, and the number of all reads. Ties go to
    the total seen first. Returns None if no read gives a total.
    """
    all_balances = [_parse_balances(read.outputs or ()) for read in _reads(operations)]
    sums = Counter(
        [sum(balances_read) for balances_read in all_balances if balances_read is not None]
    )
    if not sums:
        return None
    ((total, count),) = sums.most_common(1)
    return total, count, len(all_balances)


def _reads(operations: Iterable[Operation]) -> list[Operation]:
    """Returns the successful linearizable reads of all balances, in order of invocation."""
    reads = [
        each
        for each in operations
        if each.op is OpKind.BALANCES and each.outputs is not None and each.is_linearizable
    ]
    return sorted(reads, key=lambda read: read.invoked_ns)


def _parse_balances(balances: Sequence[bytes]) -> list[int] | None:
    """Parses the balances. Returns None if one is not a number."""
    try:
        return list(map(int, balances))
    except ValueError:
        return None


def _transfers_by_account(operations: Iterable[Operation]) -> TransfersByAccount:
    """Groups the transfers by account. The result is empty if any transfer lacks its details."""
    transfers: TransfersByAccount = {}
    for each in operations:
        if each.op is not OpKind.TRANSFER:
            continue
        parsed = _TRANSFER_PATTERN.fullmatch(each.input or b"")
        if parsed is None:
            return {}
        amount, source, target = map(int, parsed.groups())
        for account, added in ((source, -amount), (target, amount)):
            of_account = transfers.setdefault(account, [])
            if each.outcome is not OpOutcome.FAIL:
                of_account.append((each, added))
    return transfers


def _judge_account(
    account: int, transfers: list[OperationAmount], reads: Sequence[BankRead]
) -> list[Finding]:
    """Returns findings for reads whose balance of `account` contradicts an earlier read.

    After a contradiction, later reads are compared with the contradicting read.
    """
    findings = []
    bounds = CounterBounds(transfers)
    lower: tuple[int, Operation] | None = None
    """The lower bound on the initial balance, and the read that gives it."""
    upper: tuple[int, Operation] | None = None
    initials: list[tuple[Operation, int, int]] = []
    for read, balances_read in reads:
        if account >= len(balances_read):
            continue
        low, high = bounds.during(read)
        balance = balances_read[account]
        at_least, at_most = (balance - high, read), (balance - low, read)
        initials.append((read, balance - high, balance - low))
        if lower is None or upper is None:
            lower, upper = at_least, at_most
        elif at_least[0] > upper[0] or at_most[0] < lower[0]:
            earlier = upper[1] if at_least[0] > upper[0] else lower[1]
            detail = (
                f"account {account} held {balance}; given the transfers since an earlier read, it"
                f" must have held {lower[0] + low} to {upper[0] + high}"
            )
            findings.append(Finding("bank", detail, _evidence(earlier, transfers, read)))
            lower, upper = at_least, at_most
        else:
            lower = at_least if at_least[0] > lower[0] else lower
            upper = at_most if at_most[0] < upper[0] else upper
    if findings or lower is None or upper is None:
        return findings
    undone = _find_undone_transfer(transfers, initials, lower[0], upper[0])
    if undone is None:
        return []
    detail = f"account {account} lacks a transfer of unknown outcome that an earlier read had seen"
    return [Finding("bank", detail, _evidence(undone[0], transfers, undone[1]))]


def _find_undone_transfer(
    transfers: list[OperationAmount],
    initials: list[tuple[Operation, int, int]],
    least: int,
    most: int,
) -> tuple[Operation, Operation] | None:
    """Returns a read that has seen a transfer of unknown outcome, and a later one that lacks it.

    The account's initial balance was `least` to `most`. `initials` has the bounds on that balance
    which each read gives alone.
    """
    unknown = [each for each in transfers if each[0].returned_ns is None]
    bounds, proof = CounterBounds(unknown), None
    paid_in = paid_out = 0  # the least that those transfers have moved, as of the read `proof`
    for read, at_least, at_most in initials if unknown else ():
        if proof is not None:
            if read.invoked_ns <= (proof.returned_ns or 0):
                continue
            if at_most - paid_in < least or at_least + paid_out > most:
                return proof, read
        debits, credits = bounds.during(read)
        seen_in, seen_out = at_least + credits + paid_out - most, least - at_most - debits + paid_in
        if seen_in > paid_in or seen_out > paid_out:
            paid_in, paid_out, proof = max(paid_in, seen_in), max(paid_out, seen_out), read
    return None


def _evidence(
    earlier: Operation, transfers: Iterable[OperationAmount], read: Operation
) -> tuple[Operation, ...]:
    """Returns the operations to show for two reads of a bank that contradict each other.

    These are both reads and, if there are only a few, the transfers that may lie between them.
    """
    end_ns = read.returned_ns or read.invoked_ns
    between = [
        each
        for each, _amount in transfers
        if each.invoked_ns <= end_ns
        and (each.returned_ns is None or each.returned_ns >= earlier.invoked_ns)
    ]
    return (earlier, *(between if len(between) <= _TRANSFERS_SHOWN_MAX else ()), read)
