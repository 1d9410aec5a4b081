"""Turns the rejection of a write into a read, so that its transaction can confirm it.

A partition that rejects a prepare knows nothing about the transaction's reads in other partitions.
The caller may get that error only if the write failed at a moment at which all those reads held.
"""

from kvstore.client.txn.commit.parts import TxnPart, TxnParts
from kvstore.client.txn.commit.two_phase import changed_key_error
from kvstore.codec.change import Action, ChangeStatus, Mutation, action_of, apply_change
from kvstore.codec.command import OperationKind
from kvstore.codec.record import Record
from kvstore.codec.transaction import Comparison, Relation, Subject, change_of, number_operand
from kvstore.errors import ConditionFailed, Fenced, KVStoreError, condition_failed
from kvstore.operations.operation import rejection_error


def let_conditions_decide(parts: TxnParts) -> None:
    """Makes a partition with a conditional write the primary, unless one is chosen already.

    The primary's rejection needs no confirmation, which would take another commit if a key was read
    as absent. The primary also locks nothing, so competing writers fail instead of conflicting.
    """
    conditional = [partition for partition in parts if _has_condition(parts[partition])]
    if conditional and not any(part.comes_last for part in parts.values()):
        parts[max(conditional)].comes_last = True


def let_counters_decide(parts: TxnParts) -> None:
    """Makes a partition with a bounded increment the primary, unless one is chosen already.

    The primary locks nothing, so transactions that share only that counter do not conflict. A
    counter that the transaction has read conflicts anyway.
    """
    counting = [partition for partition in parts if _has_unread_counter(parts[partition])]
    if counting and not any(part.comes_last for part in parts.values()):
        parts[max(counting)].comes_last = True


def _has_unread_counter(part: TxnPart) -> bool:
    counters = {
        key
        for kind, key, argument in zip(part.kinds, part.keys, part.arguments, strict=True)
        if kind == OperationKind.CHANGE and action_of(argument) is Action.BOUNDED_INCREMENT
    }
    return bool(counters and counters.difference(each.key for each in part.comparisons))


def _has_condition(part: TxnPart) -> bool:
    return any(
        kind == OperationKind.CHANGE and change_of(kind, argument).is_conditional
        for kind, argument in zip(part.kinds, part.arguments, strict=True)
    )


def is_permanent(problem: KVStoreError, part: TxnPart, key: bytes) -> bool:
    """Returns whether the write of `key` in `part`, which failed with `problem`, can never succeed.

    An outdated fencing token stays outdated, and a key never returns to an earlier revision.
    Enforces invariant T7 of docs/internals/protocols.md.
    """
    if not isinstance(problem, ConditionFailed) or part.keys.count(key) != 1:
        return isinstance(problem, Fenced)
    position = part.keys.index(key)
    wanted = change_of(part.kinds[position], part.arguments[position]).if_revision
    return wanted is not None and 0 < wanted < problem.revision


def explain_rejection(
    part: TxnPart, key: bytes, record: Record | None, prefix: bytes
) -> tuple[list[Comparison], KVStoreError]:
    """Tries the writes of `key` in `part` on the key's `record`.

    Returns comparisons under which the writes fail, and their error, which omits the `prefix` of
    the key. Raises TransactionConflict if the writes no longer fail.
    """
    value, revision = (None, 0) if record is None else (record.value, record.mod_revision)
    unchanged = Comparison(key, Subject.MOD_REVISION, Relation.EQUAL, number_operand(revision))
    name, is_written = key.removeprefix(prefix), False
    for kind, its_key, argument in zip(part.kinds, part.keys, part.arguments, strict=True):
        if its_key != key or kind == OperationKind.GET:
            continue
        change = change_of(kind, argument)
        # The transaction's own write has no revision yet that a condition could name.
        current = 0 if value is None else -1 if is_written else revision
        opposite = _opposite_of_failed_condition(key, change, value, current)
        if opposite is not None:
            # Unlike `unchanged`, these two stay true while other clients keep writing the key.
            exists = Comparison(key, Subject.MOD_REVISION, Relation.NOT_EQUAL, number_operand(0))
            comparisons = [unchanged] if is_written or record is None else [opposite, exists]
            return comparisons, condition_failed(name, revision)
        (result, value), is_written = apply_change(change, value), True
        if result.status not in (ChangeStatus.DONE, ChangeStatus.ABSENT):
            return [unchanged], rejection_error(name, result)
    raise changed_key_error(name)


def _opposite_of_failed_condition(
    key: bytes, change: Mutation, value: bytes | None, revision: int
) -> Comparison | None:
    """Returns the opposite of a condition of `change` that does not hold, or None if all hold."""
    for wanted in (0 if change.if_absent else None, change.if_revision):
        if wanted is not None and wanted != revision:
            return Comparison(key, Subject.MOD_REVISION, Relation.NOT_EQUAL, number_operand(wanted))
    if change.if_value is not None and change.if_value != value:
        return Comparison(key, Subject.VALUE, Relation.NOT_EQUAL, change.if_value)
    return None
