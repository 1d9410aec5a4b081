"""Checks the keys of a request against the caller's read and write permissions.

Only callers with restricted rights are checked. A write that reveals a value or depends on it also
needs read permission. Such a write returns the previous record, increments a value, or compares it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple

from kvstore.codec.byteslist import encode_places
from kvstore.codec.change import Action, decode_change
from kvstore.codec.command import OPERATIONS, SIMPLE_KINDS, Command, Right
from kvstore.codec.routing import ANCHOR_PREFIX
from kvstore.codec.scan import Scan, ViewAction
from kvstore.codec.steps import transaction_in
from kvstore.codec.transaction import Transaction
from kvstore.security.access import Rights
from kvstore.service.auth.caller_context import in_words

_READS_NOTHING: Final = (ViewAction.KEEP, ViewAction.CLOSE)
_KEY_BYTES_SHOWN: Final = 100
_LINES_CHARACTERS_MAX: Final = 400
"""The size limit of the lines that explain a denial. Even with one more line, the denial fits in
the 1 KiB that a response reserves for each section."""


class Denied(Exception):
    """The caller lacks permission for some operations of a request to one partition."""

    def __init__(self, places: Sequence[int], sentence: str, key: bytes | None = None) -> None:
        """`positions` are the indexes of the denied operations in the request. The other operations
        would succeed if sent separately. `key` is the first forbidden key or lock."""
        super().__init__(sentence)
        self.encoded_places = encode_places(places)
        self.key = key


class Forbidden(NamedTuple):
    """The first permission that an operation needs and its caller lacks."""

    action: str
    """The words between "this user may not" and the key in the error message."""
    key: bytes

    def __str__(self) -> str:
        cut = "…" if len(self.key) > _KEY_BYTES_SHOWN else ""
        return f"this user may not {self.action} {self.key[:_KEY_BYTES_SHOWN]!r}{cut}"


def require_writes(command: Command, rights: Rights) -> None:
    """Raises OperationsDenied unless `rights` allow every operation of `command`."""
    deny_writes(command, denied_places(command, rights))


def denied_places(command: Command, rights: Rights) -> dict[int, Forbidden]:
    """Returns the missing permission of each denied operation in `command`, by position."""
    keys = command.keys
    if not command.kinds.translate(None, SIMPLE_KINDS):
        places = rights.writes.missing(keys)
        return {place: Forbidden("write key", keys[place]) for place in places}
    return {
        place: forbidden
        for place, kind in enumerate(command.kinds)
        if (forbidden := _check(kind, keys[place], command.arguments[place], rights))
    }


def deny_writes(command: Command, denied: Mapping[int, Forbidden]) -> None:
    """Raises Denied for the operations of `command` in `denied`, if there are any.

    The message has a line for each denied operation, and its last line applies to all further ones.
    If a line ends in "this key", the client appends the operation's key.
    """
    if not denied:
        return
    key = next(iter(denied.values())).key
    if not command.kinds.translate(None, SIMPLE_KINDS):
        raise Denied(list(denied), "this user may not do that with this key", key)
    lines: list[str] = []
    for forbidden in denied.values():
        if sum(map(len, lines)) > _LINES_CHARACTERS_MAX:
            lines.append("this user may not use every key and lock of the operation on this key")
            break
        lines.append(str(forbidden))
    raise Denied(list(denied), "\n".join(lines), key)


def require_reads(query: Sequence[bytes] | Scan, rights: Rights) -> None:
    """Raises OperationsDenied unless `rights` allow reading all keys, or the whole range, of
    `query`."""
    if not isinstance(query, Scan):
        places = rights.reads.missing(query)
        if places:
            raise Denied(places, "this user may not read this key", query[places[0]])
    elif query.view_action not in _READS_NOTHING:
        start, end = query.start, query.end
        if not rights.reads.have_all(start, end):
            raise Denied([0], f"this user may not read {in_words(start, end)}")


def _check(kind: int, key: bytes, argument: bytes, rights: Rights) -> Forbidden | None:
    """Returns the first permission that an operation needs and `rights` lack, or None."""
    right = OPERATIONS[kind].right
    if right is Right.PARTS and (transaction := transaction_in(kind, argument)) is not None:
        return _forbidden_in(transaction, rights)
    check = _CHECKS.get(right)
    return Forbidden("do that with key", key) if check is None else check(key, argument, rights)


def _check_write(key: bytes, _argument: bytes, rights: Rights) -> Forbidden | None:
    return None if rights.writes.has(key) else Forbidden("write key", key)


def _check_read(key: bytes, _argument: bytes, rights: Rights) -> Forbidden | None:
    return None if rights.reads.has(key) else Forbidden("read key", key)


def _check_change(key: bytes, argument: bytes, rights: Rights) -> Forbidden | None:
    """Returns the missing permission for a conditional write, increment or similar operation, or
    None. It needs read permission too if it reveals the key's value."""
    change = decode_change(argument)
    if not rights.writes.has(key):
        return Forbidden("write key", key)
    # A fencing token shuts out earlier holders of the lock, so it counts as a write to the lock.
    if change.fence is not None and not rights.writes.has(change.fence.lock):
        return Forbidden("write with the fence of lock", change.fence.lock)
    reveals_value = (
        change.returns_previous or change.if_value is not None or change.action is Action.INCREMENT
    )
    return _check_read(key, b"", rights) if reveals_value else None


def _check_end(key: bytes, _argument: bytes, rights: Rights) -> Forbidden | None:
    """Checks the permission for a request that ends a multi-partition transaction.

    Read or write permission for the key is enough, because the request also needs the transaction's
    id, which only the nodes and the transaction's own client know.
    """
    if rights.may_end or rights.writes.has(key) or rights.reads.has(key):
        return None
    return Forbidden("read or write key", key)


def _check_cleanup(key: bytes, argument: bytes, rights: Rights) -> Forbidden | None:
    """Checks the permission for a request that cleans up after a multi-partition transaction.

    The user needs read or write permission for the key, unless it is an anchor key: a made-up key
    that names a partition in which the transaction only read ranges.
    """
    return None if key.startswith(ANCHOR_PREFIX) else _check_end(key, argument, rights)


def _forbidden_in(transaction: Transaction, rights: Rights) -> Forbidden | None:
    for comparison in transaction.comparisons:
        if forbidden := _check_read(comparison.key, b"", rights):
            return forbidden
    for check in transaction.ranges:
        if not rights.reads.have_all(check.start, check.optional_end):
            return Forbidden("read the whole range that starts at", check.start)
    for branch in (transaction.then, transaction.otherwise):
        for kind, key, argument in zip(branch.kinds, branch.keys, branch.arguments, strict=True):
            if forbidden := _check(kind, key, argument, rights):
                return forbidden
    return None


_CHECKS: Final[Mapping[Right, Callable[[bytes, bytes, Rights], Forbidden | None]]] = {
    Right.READ: _check_read,
    Right.WRITE: _check_write,
    Right.CHANGE: _check_change,
    Right.END: _check_end,
    Right.CLEANUP: _check_cleanup,
}
"""The function that checks an operation, by the kind of permission that it needs for its key."""
