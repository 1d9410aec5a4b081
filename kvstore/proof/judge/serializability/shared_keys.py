"""Prepares the check of keys that both transactions and single operations use.

A get, put or append counts as a transaction of one operation, and is checked with the transactions
that use its key. A key with other kinds of operation is removed from all transactions.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Final

from kvstore.proof.judge.operation import Operation, OpKind, TxnStep

_ALLOWED_WRITE_KINDS: Final = (
    frozenset[OpKind](),
    frozenset({OpKind.PUT}),
    frozenset({OpKind.APPEND}),
)
"""The allowed sets of write kinds per key: none, a register's, or a list's."""


def merge_single_operations(
    transactions: Sequence[Operation], objects: dict[bytes, list[Operation]]
) -> tuple[list[Operation], dict[bytes, set[OpKind]]]:
    """Turns standalone operations on keys that transactions use into one-step transactions.

    `objects` maps each key to its standalone operations. The keys that transactions use are
    removed from it.

    Returns a pair: all transactions, and the keys that cannot be checked because they are
    used neither as registers nor as lists. Each such key is mapped to the kinds of its
    operations.
    """
    kinds: dict[bytes, set[OpKind]] = {}
    for each in transactions:
        for step in each.steps or ():
            kinds.setdefault(step.key, set()).add(step.op)
    single: list[Operation] = []
    for key, of_key in kinds.items():
        for each in objects.pop(key, ()):
            of_key.add(each.op)
            single.append(each)
    mixed = {
        key: of_key
        for key, of_key in kinds.items()
        if of_key - {OpKind.GET} not in _ALLOWED_WRITE_KINDS
    }
    joined = list(transactions)
    if mixed:
        joined = [_without_keys(each, mixed) for each in transactions]
    joined.extend(_as_transactions(each for each in single if each.key not in mixed))
    return joined, mixed


def _without_keys(transaction: Operation, keys: Iterable[bytes]) -> Operation:
    steps = [step for step in transaction.steps or () if step.key not in keys]
    return replace(transaction, steps=steps)


def _as_transactions(operations: Iterable[Operation]) -> Iterable[Operation]:
    for each in operations:
        is_read = each.op is OpKind.GET
        # Skip reads that are not linearizable or did not succeed.
        if not is_read or (each.is_ok and each.is_linearizable):
            step = TxnStep(each.op, each.key, each.output if is_read else each.input)
            yield replace(each, op=OpKind.TXN, input=None, output=None, receipt=None, steps=(step,))
