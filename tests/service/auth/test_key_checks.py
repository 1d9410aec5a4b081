"""Key permissions of a user, for the operations of a command and for reads."""

import pytest

from kvstore.codec.byteslist import decode_positions
from kvstore.codec.change import Action, Mutation, encode_change, increment_operand
from kvstore.codec.command import (
    OPERATIONS,
    STEP_KINDS,
    Command,
    OperationKind,
    Origin,
)
from kvstore.codec.key_ranges import KeyRangeSet
from kvstore.codec.locks import Fence
from kvstore.codec.routing import ANCHOR_PREFIX
from kvstore.codec.scan import Scan, ViewAction
from kvstore.codec.transaction import (
    KEYS_END,
    Comparison,
    Operations,
    PartitionTransaction,
    RangeCheck,
    Relation,
    Subject,
    encode_transaction,
)
from kvstore.security.access import Rights
from kvstore.server.service.auth import key_checks
from kvstore.server.service.auth.key_checks import (
    OperationsDenied,
    require_read_permission,
    require_write_permission,
)

BOTH, READ, WRITE, NONE = b"both/", b"read/", b"write/", b"none/"
RIGHTS = Rights(
    reads=KeyRangeSet.of_prefixes([BOTH, READ]), writes=KeyRangeSet.of_prefixes([BOTH, WRITE])
)
PUT, DELETE, CHANGE = OperationKind.PUT, OperationKind.DELETE, OperationKind.CHANGE


def denied_positions(*operations: tuple[int, bytes, bytes]) -> tuple[int, ...]:
    kinds, keys, arguments = zip(*operations, strict=True)
    try:
        require_write_permission(Command(bytes(kinds), list(keys), list(arguments)), RIGHTS)
    except OperationsDenied as denial:
        return decode_positions(denial.encoded_positions)
    return ()


def allows(kind: int, key: bytes, argument: bytes = b"") -> bool:
    return not denied_positions((kind, key, argument))


def test_each_operation_is_authorized_separately() -> None:
    simple = [(PUT, each, b"x") for each in (BOTH, READ, WRITE, NONE, WRITE)]
    assert denied_positions(*simple) == (1, 3)
    touch = encode_change(Mutation(Action.TOUCH))
    assert denied_positions(*simple, (CHANGE, BOTH, touch), (CHANGE, READ, touch)) == (1, 3, 6)
    assert denied_positions((DELETE, WRITE, b""), (DELETE, READ, b"")) == (1,)


@pytest.mark.parametrize(
    "change",
    [
        Mutation(Action.PUT, b"x", returns_previous=True),
        Mutation(Action.PUT, b"x", if_value=b"y"),
        Mutation(Action.INCREMENT, increment_operand(1, 0)),
    ],
    ids=["previous", "condition", "sum"],
)
def test_a_write_that_reveals_the_value_needs_read_permission(change: Mutation) -> None:
    argument = encode_change(change)
    assert [allows(CHANGE, key, argument) for key in (BOTH, READ, WRITE)] == [True, False, False]


def test_a_transaction_may_check_only_ranges_that_its_user_may_read() -> None:
    def allows_range(start: bytes, end: bytes) -> bool:
        part = PartitionTransaction([], Operations(), Operations(), [RangeCheck(start, end, 0, 0)])
        return allows(OperationKind.TRANSACTION, ANCHOR_PREFIX, encode_transaction(part))

    assert allows_range(READ, b"read0")
    assert not allows_range(READ, b"read1")
    assert not allows_range(READ, KEYS_END)
    assert not allows_range(WRITE, WRITE + b"z")


def test_an_anchor_key_allows_only_resolve_forget_and_renew() -> None:
    allowed = {
        kind for kind in (PUT, DELETE, *STEP_KINDS[2:]) if allows(kind, ANCHOR_PREFIX + b"1")
    }
    assert allowed == {OperationKind.RESOLVE, OperationKind.FORGET, OperationKind.RENEW}


def test_a_condition_on_existence_or_revision_needs_no_read_permission() -> None:
    for change in (
        Mutation(Action.PUT, b"x", if_absent=True),
        Mutation(Action.DELETE, if_revision=3),
    ):
        assert allows(CHANGE, WRITE, encode_change(change))


def test_a_fencing_token_needs_write_permission_for_its_lock() -> None:
    """A fencing token locks out all earlier holders of the lock."""
    for lock, is_allowed in ((BOTH, True), (WRITE, True), (READ, False), (NONE, False)):
        change = Mutation(Action.PUT, b"x", fence=Fence(lock, 1))
        assert allows(CHANGE, BOTH, encode_change(change)) is is_allowed


@pytest.mark.parametrize(
    ("compared", "kind", "key", "is_allowed"),
    [
        (READ, PUT, WRITE, True),
        (WRITE, PUT, WRITE, False),
        (READ, PUT, READ, False),
        (READ, OperationKind.GET, READ, True),
        (READ, OperationKind.GET, WRITE, False),
        (NONE, OperationKind.GET, READ, False),
    ],
)
def test_every_part_of_a_transaction_must_be_allowed(
    compared: bytes, kind: OperationKind, key: bytes, is_allowed: bool
) -> None:
    """Both branches are checked: which one runs also reveals something about a value."""
    comparison = Comparison(compared, Subject.VALUE, Relation.EQUAL, b"x")
    branch = Operations(bytes((kind,)), [key], [b""])
    for branches in ((branch, Operations()), (Operations(), branch)):
        argument = encode_transaction(PartitionTransaction([comparison], *branches))
        assert allows(OperationKind.TRANSACTION, BOTH, argument) is is_allowed


def denial_of(*operations: tuple[int, bytes, bytes]) -> OperationsDenied:
    kinds, keys, arguments = zip(*operations, strict=True)
    with pytest.raises(OperationsDenied) as caught:
        require_write_permission(Command(bytes(kinds), list(keys), list(arguments)), RIGHTS)
    return caught.value


def transaction_that_puts(key: bytes) -> tuple[int, bytes, bytes]:
    puts = Operations(bytes((PUT, PUT)), [BOTH, key], [b"", b""])
    return (
        OperationKind.TRANSACTION,
        BOTH,
        encode_transaction(PartitionTransaction([], puts, Operations())),
    )


def test_a_denial_names_the_forbidden_key_or_lock_of_each_operation() -> None:
    denial = denial_of(
        transaction_that_puts(READ),
        (PUT, BOTH, b""),
        (CHANGE, BOTH, encode_change(Mutation(Action.PUT, b"x", fence=Fence(NONE, 1)))),
        (CHANGE, WRITE, encode_change(Mutation(Action.PUT, b"x", returns_previous=True))),
    )
    assert denial.keys[0] == READ
    assert str(denial).splitlines() == [
        "this user may not write key b'read/'",
        "this user may not write with the fence of lock b'none/'",
        "this user may not read key b'write/'",
    ]


def test_a_denial_stays_short() -> None:
    denial = denial_of(*[transaction_that_puts(b"\xff" * 4000)] * 50)
    assert len(decode_positions(denial.encoded_positions)) == 50
    assert len(str(denial)) < 1000
    assert str(denial).endswith("of the operation on this key")


@pytest.mark.parametrize(
    "kind", [k for k, row in OPERATIONS.items() if row.origin is Origin.LEADER]
)
def test_the_operations_of_leaders_are_denied_to_users(kind: int) -> None:
    command = Command(bytes([kind]), [BOTH], [b""])
    assert list(key_checks.denied_operations(command, RIGHTS)) == [0]


def test_a_read_needs_read_permission_for_each_key() -> None:
    require_read_permission([BOTH, READ], RIGHTS)
    with pytest.raises(OperationsDenied) as caught:
        require_read_permission([BOTH, WRITE, READ, NONE], RIGHTS)
    assert decode_positions(caught.value.encoded_positions) == (1, 3)


def test_a_scan_needs_read_permission_for_its_whole_range() -> None:
    require_read_permission(Scan(b"read/", b"read0", 0, 1), RIGHTS)
    for start, end in ((b"read/", b"read1"), (b"", None), (b"write/", b"write0")):
        with pytest.raises(OperationsDenied, match="may not read all keys from"):
            require_read_permission(Scan(start, end, 0, 1), RIGHTS)
        # Closing a view reads nothing, and has no range of its own.
        require_read_permission(Scan(start, end, 0, 1, view_action=ViewAction.CLOSE), RIGHTS)
