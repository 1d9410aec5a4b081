"""Keys that transactions use, and other operations, too.

A get, put or append is a transaction of one step. So it is judged together with the transactions
that use its key. A key with operations of other kinds is left out of all of them.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Final

from kvstore.proof.judge.operation import Kind, Operation, Step

_WRITES: Final = (frozenset[Kind](), frozenset({Kind.PUT}), frozenset({Kind.APPEND}))
"""The kinds of writes that a key can have: those of a register, or of a list."""


def join_shared(
    transactions: Sequence[Operation], objects: dict[bytes, list[Operation]]
) -> tuple[list[Operation], dict[bytes, set[Kind]]]:
    """The transactions with all other operations on their keys, which it takes out of `objects`.

    Also the keys that cannot be judged, with the kinds of their operations.
    """
    kinds: dict[bytes, set[Kind]] = {}
    for each in transactions:
        for step in each.steps or ():
            kinds.setdefault(step.key, set()).add(step.op)
    single: list[Operation] = []
    for key, of_key in kinds.items():
        for each in objects.pop(key, ()):
            of_key.add(each.op)
            single.append(each)
    mixed = {key: of_key for key, of_key in kinds.items() if of_key - {Kind.GET} not in _WRITES}
    joined = list(transactions)
    if mixed:
        joined = [_without(each, mixed) for each in transactions]
    joined.extend(_of_one_step(each for each in single if each.key not in mixed))
    return joined, mixed


def _without(transaction: Operation, keys: Iterable[bytes]) -> Operation:
    steps = [step for step in transaction.steps or () if step.key not in keys]
    return replace(transaction, steps=steps)


def _of_one_step(operations: Iterable[Operation]) -> Iterable[Operation]:
    for each in operations:
        is_read = each.op is Kind.GET
        # Others were promised less, or were not answered.
        if not is_read or (each.is_ok and each.is_linearizable):
            step = Step(each.op, each.key, each.output if is_read else each.input)
            yield replace(each, op=Kind.TXN, input=None, output=None, receipt=None, steps=(step,))
