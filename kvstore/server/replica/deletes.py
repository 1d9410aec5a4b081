"""Recognizes commands that free space, which a node accepts even when short of disk space."""

from collections.abc import Callable, Sequence

from kvstore.codec.change import ACTIONS, Action, decode_change
from kvstore.codec.command import OperationKind, decode_command
from kvstore.codec.record import HEADER_BYTES
from kvstore.codec.steps import transaction_in

ReadRecords = Callable[[Sequence[bytes]], Sequence[bytes | None]]
"""Returns the stored records of keys, with None for an absent key."""


def frees_space(command: bytes, read: ReadRecords) -> bool:
    """Returns whether each operation of the valid `command` only deletes, or shrinks the data.

    A pop from a queue shrinks the data, but writes the rest of the queue. The operations that end a
    prepared transaction count as deletes: its values are already on disk, and its keys cannot be
    deleted while it has them locked.
    """
    decoded = decode_command(command)
    if OperationKind.PUT in decoded.kinds:
        return False  # a plain put is meant to store data, and there are too many to look up
    for kind, key, argument in zip(decoded.kinds, decoded.keys, decoded.arguments, strict=True):
        transaction = transaction_in(kind, argument)
        if transaction is None:
            if not _shrinks(bytes([kind]), [key], [argument], read):
                return False
            continue
        for branch in (transaction.then, transaction.otherwise):
            if not _shrinks(branch.kinds, branch.keys, branch.arguments, read):
                return False
    return True


def _shrinks(
    kinds: bytes, keys: Sequence[bytes], arguments: Sequence[bytes], read: ReadRecords
) -> bool:
    """Returns whether the operations only delete, or put fewer bytes than they replace."""
    added, replaced = 0, set[bytes]()
    for kind, key, argument in zip(kinds, keys, arguments, strict=True):
        if kind == OperationKind.PUT:
            added += len(key) + HEADER_BYTES + len(argument)
        elif kind == OperationKind.CHANGE:
            change = decode_change(argument)
            if change.action is Action.PUT:
                added += len(key) + HEADER_BYTES + len(change.operand)
            elif not ACTIONS[change.action].frees_space:
                return False
        elif kind != OperationKind.DELETE:
            continue
        replaced.add(key)
    if not added:
        return True
    for key in sorted(replaced):  # one at a time, so that little more is read than was sent
        (record,) = read([key])
        added -= 0 if record is None else len(key) + len(record)
        if added < 0:
            return True
    return False
