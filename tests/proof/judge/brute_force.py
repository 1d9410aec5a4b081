"""The definition of linearizability, by trying all orders: for a handful of operations."""

from collections.abc import Sequence

from kvstore.proof.judge.operation import Operation, OpKind, OpOutcome

_IMPOSSIBLE = b"not a value"


def is_linearizable(operations: Sequence[Operation]) -> bool:
    """Whether the successful operations, plus any of unknown outcome, have a valid order."""
    left = [each for each in operations if each.outcome is not OpOutcome.FAIL]
    return _can_linearize(left, None)


def is_valid_order(order: Sequence[Operation]) -> bool:
    """Whether `order` respects real time and explains every result."""
    value: bytes | None = None
    for place, operation in enumerate(order):
        if any(_precedes(later, operation) for later in order[place + 1 :]):
            return False
        after = _after(operation, value)
        if after is _IMPOSSIBLE:
            return False
        value = after
    return True


def _can_linearize(left: list[Operation], value: bytes | None) -> bool:
    if all(each.outcome is OpOutcome.UNKNOWN for each in left):
        return True
    for operation in left:
        others = [each for each in left if each is not operation]
        if any(_precedes(other, operation) for other in others):
            continue
        after = _after(operation, value)
        if after is not _IMPOSSIBLE and _can_linearize(others, after):
            return True
    return False


def _precedes(first: Operation, second: Operation) -> bool:
    return first.returned_ns is not None and first.returned_ns < second.invoked_ns


def _after(operation: Operation, value: bytes | None) -> bytes | None:
    """The value after `operation` took effect on `value`; _IMPOSSIBLE if it cannot have."""
    ok = operation.is_ok
    match operation.op:
        case OpKind.GET:
            return value if not ok or operation.output == value else _IMPOSSIBLE
        case OpKind.PUT:
            return operation.input
        case OpKind.DELETE:
            found = value is not None
            return None if operation.applied in (None, found) else _IMPOSSIBLE
        case OpKind.CAS:
            matches = value == operation.expected
            if ok and matches != operation.applied:
                return _IMPOSSIBLE
            return operation.input if matches else value
        case OpKind.ADD | OpKind.REMOVE:  # of a set with one possible element
            return operation.input if operation.op is OpKind.ADD else None
        case OpKind.MEMBERS:
            return value if operation.outputs == ((value,) if value else ()) else _IMPOSSIBLE
        case OpKind.INCREMENT:  # of a counter, which is absent at 0
            total = int(value or 0) + int(operation.input)
            if operation.output is not None and int(operation.output) != total:
                return _IMPOSSIBLE
            return b"%d" % total if total else None
    raise AssertionError(operation.op)
