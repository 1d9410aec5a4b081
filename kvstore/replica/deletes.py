"""Recognizes commands that only delete, which a node accepts even when short of disk space."""

from __future__ import annotations

from collections.abc import Sequence

from kvstore.codec.change import ACTIONS, decode_change
from kvstore.codec.command import OperationKind, decode_command
from kvstore.codec.steps import transaction_in


def only_deletes(command: bytes) -> bool:
    """Returns whether every write in the valid `command` is a delete, conditional or not.

    The operations that end a prepared transaction count as deletes: its values are already on disk,
    and its keys cannot be deleted while it has them locked.
    """
    decoded = decode_command(command)
    return _only_deletes(decoded.kinds, decoded.arguments)


def _only_deletes(kinds: bytes, arguments: Sequence[bytes]) -> bool:
    if OperationKind.PUT in kinds:
        return False
    for kind, argument in zip(kinds, arguments, strict=True):
        if kind == OperationKind.CHANGE and not ACTIONS[decode_change(argument).action].frees_space:
            return False
        transaction = transaction_in(kind, argument)
        if transaction is not None:
            for branch in (transaction.then, transaction.otherwise):
                if not _only_deletes(branch.kinds, branch.arguments):
                    return False
    return True
