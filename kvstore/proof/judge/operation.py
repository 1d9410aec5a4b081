"""An operation in a history: one request of a client, and its response."""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum, unique

from kvstore.proof.judge.call import AccessAction, Feature, MixedCall
from kvstore.proof.judge.stream import RecordedStream

SEPARATOR = b";"
"""Separates the elements of a list. A trailing separator is ignored."""
LINEARIZABLE = "linearizable"


@unique
class OpKind(Enum):
    """The kind of an operation. The values appear in history files."""

    GET = "get"
    PUT = "put"
    DELETE = "delete"
    CAS = "cas"
    """Writes `input` if the key holds `expected`."""
    INCREMENT = "increment"
    """Adds `input`, a decimal number, to a counter."""
    ADD = "add"
    """Adds the element `input` to a set."""
    REMOVE = "remove"
    """Removes the element `input` from a set."""
    MEMBERS = "members"
    """Reads a whole set."""
    TRANSFER = "transfer"
    """Moves an amount between two accounts of a bank."""
    BALANCES = "balances"
    """Reads all accounts of a bank atomically."""
    APPEND = "append"
    """Appends the element `input` to a list; a `get` of its key reads the whole list."""
    SCAN = "scan"
    """Reads the keys with prefix `key`. Each key may be read at a different moment."""
    WATCH = "watch"
    """Follows the changes of the keys with prefix `key` for a while."""
    TXN = "txn"
    """Performs several `steps` atomically. The steps hold the keys; `key` is only a label."""
    MIXED = "mixed"
    """A `call` of the mixed workload, on keys with prefix `key`."""


REGISTER_KINDS = frozenset({OpKind.GET, OpKind.PUT, OpKind.DELETE, OpKind.CAS})
MULTI_READ_KINDS = frozenset({OpKind.MEMBERS, OpKind.BALANCES, OpKind.SCAN})
READ_KINDS = MULTI_READ_KINDS | {OpKind.GET}


@unique
class OpOutcome(Enum):
    """An operation's outcome as its client knows it. History files store it as `outcome`."""

    OK = "ok"
    FAIL = "fail"
    """The operation certainly had no effect, and never will."""
    UNKNOWN = "unknown"
    """The operation may have taken effect, may still do so, or may never."""


@dataclass(frozen=True, slots=True)
class RecordedReceipt:
    """The revision at which an operation took effect in its partition, as its response reported."""

    revision: int
    """For a write, its revision. For a read, the partition's latest revision when it was served."""
    term: int | None = None
    level: str | None = None
    """For a read, the requested consistency level; None means linearizable."""


@dataclass(frozen=True, slots=True)
class TxnStep:
    """A get, put or append in a transaction. Raises ValueError if a write's value is invalid."""

    op: OpKind
    key: bytes
    value: bytes | None = None
    """The value read (None if the key is absent), written or appended."""

    def __post_init__(self) -> None:
        is_write = self.op in _WRITING_STEPS and _is_valid_input(self.op, self.value)
        if self.op is not OpKind.GET and not is_write:
            raise ValueError(f"value is {self.value!r}, which does not fit a step {self.op.value}")


@dataclass(slots=True)
class Operation:
    """One request of a client, with its response and the times of both.

    Times are in nanoseconds on one monotonic clock that all clients of a history share. Raises
    ValueError, naming the field, if the fields are inconsistent.
    """

    client: int
    """The client's number. A client with concurrent operations does not form a session."""
    op: OpKind
    key: bytes
    invoked_ns: int
    outcome: OpOutcome
    returned_ns: int | None = None
    """The time of the response.

    None if the outcome is unknown, in which case the operation may take effect at any later time.
    """
    input: bytes | None = None
    """The value written, if any. A `cas` that writes None is a delete."""
    expected: bytes | None = None
    """For a `cas`, the value that it requires; None means an absent key."""
    output: bytes | None = None
    """The result of a `get`, `increment` or `append`.

    For a `get`, the value read, or None if the key is absent. For an `increment`, the new total, if
    known. For an `append`, the new length of the list in bytes.
    """
    outputs: tuple[bytes, ...] | None = None
    """The results of a read of many values. History files store them in `output`."""
    applied: bool | None = None
    """For a `cas`, whether it wrote. For a `delete`, whether the key existed, if known."""
    node: str | None = None
    partition: int | None = None
    receipt: RecordedReceipt | None = None
    stream: RecordedStream | None = None
    """For a `watch`, the changes that it delivered."""
    steps: Sequence[TxnStep] | None = None
    """For a `txn`, its steps in order; while it is in flight, the steps so far."""
    call: MixedCall | None = None
    """For a `mixed` operation, its call."""

    def __post_init__(self) -> None:
        self.check()

    def check(self) -> None:
        """Raises ValueError, naming the field, if the fields are inconsistent."""
        problem = _describe_invalid_field(self)
        if problem is not None:
            raise ValueError(problem)

    @property
    def is_ok(self) -> bool:
        """Whether the response says that the operation succeeded."""
        return self.outcome is OpOutcome.OK

    @property
    def is_read(self) -> bool:
        """Whether the operation only reads keys. A watch does not count as a read."""
        if self.call is not None:
            actions = {each.action for each in self.call.accesses}
            return bool(actions) and actions <= {AccessAction.GET, AccessAction.INSPECT}
        return self.op in READ_KINDS

    @property
    def is_watch(self) -> bool:
        """Whether the operation is a watch, whose duration is up to its reader."""
        if self.call is not None:
            return self.call.is_reference or Feature.WATCH in self.call.features
        return self.op is OpKind.WATCH

    @property
    def level(self) -> str:
        """The requested consistency level."""
        if self.call is not None and not self.call.is_linearizable:
            return "session" if self.call.is_session_read else "stale"
        return (self.receipt and self.receipt.level) or LINEARIZABLE

    @property
    def is_linearizable(self) -> bool:
        """Whether the operation is guaranteed to be linearizable."""
        return self.level == LINEARIZABLE


def without_expiries(operations: Sequence[Operation]) -> list[Operation]:
    """Returns the operations that clients performed, without those that stand for expiries.

    A chaos run records the expiry of a key as a delete of unknown outcome, which has the client
    and the start time of the write that set the TTL.
    """
    writes = {(each.client, each.invoked_ns) for each in operations if each.op in _MAY_SET_TTL}
    return [
        each
        for each in operations
        if each.op is not OpKind.DELETE
        or each.outcome is not OpOutcome.UNKNOWN
        or (each.client, each.invoked_ns) not in writes
    ]


_MAY_SET_TTL = frozenset({OpKind.PUT, OpKind.CAS})
_NEEDS_INPUT = frozenset({OpKind.PUT, OpKind.INCREMENT, OpKind.ADD, OpKind.REMOVE, OpKind.APPEND})
_MAY_HAVE_INPUT = _NEEDS_INPUT | {OpKind.CAS, OpKind.TRANSFER}
_MAY_HAVE_OUTPUT = frozenset({OpKind.GET, OpKind.INCREMENT, OpKind.APPEND})
_MAY_BE_CONDITIONAL = frozenset({OpKind.CAS, OpKind.DELETE})
_WRITING_STEPS = frozenset({OpKind.PUT, OpKind.APPEND})


def _describe_invalid_field(operation: Operation) -> str | None:
    """Describes the first field that contradicts the others, or returns None."""
    op, returned_ns = operation.op, operation.returned_ns
    ok = operation.outcome is OpOutcome.OK
    allowed = {
        "invoked_ns": operation.invoked_ns >= 0,
        "returned_ns": (returned_ns is None) == (operation.outcome is OpOutcome.UNKNOWN)
        and (returned_ns is None or returned_ns >= operation.invoked_ns),
        "input": _is_valid_input(op, operation.input),
        "expected": operation.expected is None or op is OpKind.CAS,
        "output": operation.output is None or (ok and op in _MAY_HAVE_OUTPUT),
        "outputs": (operation.outputs is not None) == (ok and op in MULTI_READ_KINDS),
        "stream": (operation.stream is not None) == (ok and op is OpKind.WATCH),
        "steps": (operation.steps is not None) == (op is OpKind.TXN),
        "call": (operation.call is not None) == (op is OpKind.MIXED),
        "applied": (ok and op in _MAY_BE_CONDITIONAL)
        if operation.applied is not None
        else not (ok and op is OpKind.CAS),
    }
    for name, fits in allowed.items():
        if not fits:
            return (
                f"{name} is {getattr(operation, name)!r}, which does not fit op {op.value} with"
                f" outcome {operation.outcome.value}, invoked_ns {operation.invoked_ns} and"
                f" returned_ns {returned_ns}"
            )
    return None


def _is_valid_input(op: OpKind, value: bytes | None) -> bool:
    """Returns whether `value` is a valid input for an operation of kind `op`."""
    if value is None:
        return op not in _NEEDS_INPUT
    is_element = value != b"" and SEPARATOR not in value
    return op in _MAY_HAVE_INPUT and (op is not OpKind.APPEND or is_element)
