"""Compares the keys of a section with what its caller may read and write.

Only callers who may not do everything come here. What tells something of a value or has a condition
on it needs to read, too: a write that gives the previous record, a sum, a comparison.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from kvstore.codec.byteslist import encode_places
from kvstore.codec.change import Action, Change, decode_change
from kvstore.codec.command import SIMPLE_KINDS, Command, OperationKind
from kvstore.codec.scan import Scan, ViewAction
from kvstore.codec.steps import decode_commit, decode_prepare
from kvstore.codec.transaction import Transaction, decode_transaction
from kvstore.security.access import Rights
from kvstore.service.auth.caller_context import in_words

_READS_NOTHING: Final = (ViewAction.KEEP, ViewAction.CLOSE)


class Denied(Exception):
    """The caller may not do all of a section."""

    def __init__(self, places: Sequence[int], sentence: str, key: bytes | None = None) -> None:
        """`places` are those of the operations that are not allowed. The others would be done if
        they were sent without these. `key` is that of the first."""
        super().__init__(sentence)
        self.encoded_places = encode_places(places)
        self.key = key


def require_writes(command: Command, rights: Rights) -> None:
    """Raises Denied unless all of `command` is allowed."""
    deny_writes(command, denied_places(command, rights))


def denied_places(command: Command, rights: Rights) -> Sequence[int]:
    """Returns the positions of the operations in `command` that are not allowed."""
    keys = command.keys
    if not command.kinds.translate(None, SIMPLE_KINDS):
        return rights.writes.missing(keys)
    return [
        place
        for place, kind in enumerate(command.kinds)
        if not _MAY.get(kind, _never)(keys[place], command.arguments[place], rights)
    ]


def deny_writes(command: Command, places: Sequence[int]) -> None:
    """Raises Denied for the operations of `command` at `places`, if there are any."""
    if places:
        raise Denied(places, "this user may not do that with this key", command.keys[places[0]])


def require_reads(question: Sequence[bytes] | Scan, rights: Rights) -> None:
    """Raises Denied unless all of a read is allowed."""
    if not isinstance(question, Scan):
        places = rights.reads.missing(question)
        if places:
            raise Denied(places, "this user may not read this key", question[places[0]])
    elif question.view_action not in _READS_NOTHING:
        start, end = question.start, question.end
        if not rights.reads.have_all(start, end):
            raise Denied([0], f"this user may not read {in_words(start, end)}")


def _may_write(key: bytes, _argument: bytes, rights: Rights) -> bool:
    return rights.writes.has(key)


def _may_change(key: bytes, argument: bytes, rights: Rights) -> bool:
    return _allows_change(key, decode_change(argument), rights)


def _allows_change(key: bytes, change: Change, rights: Rights) -> bool:
    if not rights.writes.has(key):
        return False
    # A token that was seen shuts out earlier holders of the lock: it is written, too.
    if change.fence is not None and not rights.writes.has(change.fence.lock):
        return False
    tells = (
        change.returns_previous or change.if_value is not None or change.action is Action.INCREMENT
    )
    return not tells or rights.reads.has(key)


def _may_transact(_key: bytes, argument: bytes, rights: Rights) -> bool:
    return _allows_transaction(decode_transaction(argument), rights)


def _may_prepare(_key: bytes, argument: bytes, rights: Rights) -> bool:
    return _allows_transaction(decode_prepare(argument).transaction, rights)


def _may_commit(_key: bytes, argument: bytes, rights: Rights) -> bool:
    return _allows_transaction(decode_commit(argument).transaction, rights)


def _may_end(key: bytes, _argument: bytes, rights: Rights) -> bool:
    """Only who has begun a transaction knows its id, and the nodes."""
    return rights.may_end or rights.writes.has(key) or rights.reads.has(key)


def _allows_transaction(transaction: Transaction, rights: Rights) -> bool:
    if not all(rights.reads.has(each.key) for each in transaction.comparisons):
        return False
    return all(
        _MAY.get(kind, _never)(key, argument, rights)
        for branch in (transaction.then, transaction.otherwise)
        for kind, key, argument in zip(branch.kinds, branch.keys, branch.arguments, strict=True)
    )


def _may_read(key: bytes, _argument: bytes, rights: Rights) -> bool:
    return rights.reads.has(key)


def _never(_key: bytes, _argument: bytes, _rights: Rights) -> bool:
    return False


_MAY: Final[Mapping[int, Callable[[bytes, bytes, Rights], bool]]] = {
    OperationKind.PUT: _may_write,
    OperationKind.DELETE: _may_write,
    OperationKind.CHANGE: _may_change,
    OperationKind.TRANSACTION: _may_transact,
    OperationKind.GET: _may_read,
    OperationKind.PREPARE: _may_prepare,
    OperationKind.COMMIT: _may_commit,
    OperationKind.RESOLVE: _may_end,
    OperationKind.ABORT: _may_end,
    OperationKind.FORGET: _may_end,
}
"""KEYS OF NEW OPERATIONS ARE CHECKED HERE: whether a key and its argument are allowed. An operation
that is missing here is refused to all who may not read and write every key."""
