"""One thing that a client asked for, and what it was told."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum, unique

from kvstore.proof.judge.call import Action, Call, Feature
from kvstore.proof.judge.stream import Stream

SEPARATOR = b";"
"""Stands between the elements of a list; one after the last says nothing."""
LINEARIZABLE = "linearizable"


@unique
class Kind(Enum):
    """The kind of an operation; the values stand in history files."""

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
    """Reads all accounts of a bank, at one moment."""
    APPEND = "append"
    """Appends the element `input` to a list; a `get` of its key reads the whole list."""
    SCAN = "scan"
    """Reads the keys that begin with `key`, at one moment each."""
    WATCH = "watch"
    """Follows the changes of the keys that begin with `key`, for a while."""
    TXN = "txn"
    """Does several `steps` at one moment. These have the keys; `key` is a name for people."""
    MIXED = "mixed"
    """A `call` of the mixed workload, on keys that begin with `key`."""


REGISTER_KINDS = frozenset({Kind.GET, Kind.PUT, Kind.DELETE, Kind.CAS})
READS_OF_MANY = frozenset({Kind.MEMBERS, Kind.BALANCES, Kind.SCAN})
READS = READS_OF_MANY | {Kind.GET}


@unique
class Ending(Enum):
    """The end as the client knows it; the values stand in history files as `outcome`."""

    OK = "ok"
    FAIL = "fail"
    """It certainly had no effect, and will have none."""
    UNKNOWN = "unknown"
    """It may have taken effect, may yet do so, or never."""


@dataclass(frozen=True, slots=True)
class Receipt:
    """Where in its partition's history an operation stands."""

    revision: int
    """Of a write: the one it was given. Of a read: the partition's last when it was served."""
    term: int | None = None
    level: str | None = None
    """Of a read: the consistency asked for; None: linearizable."""


@dataclass(frozen=True, slots=True)
class Step:
    """A get, put or append in a transaction. Raises ValueError where the value does not fit."""

    op: Kind
    key: bytes
    value: bytes | None = None
    """What was read, None: no such key. Or what was written, or appended."""

    def __post_init__(self) -> None:
        is_write = self.op in _WRITING_STEPS and _fits_input(self.op, self.value)
        if self.op is not Kind.GET and not is_write:
            raise ValueError(f"value is {self.value!r}, which does not fit a step {self.op.value}")


@dataclass(slots=True)
class Operation:
    """See the module. Raises ValueError, naming the field, where the fields do not fit together.

    Times are in nanoseconds of one monotonic clock that all clients of a history share.
    """

    client: int
    """Whose it is; a client that has several operations under way at once is no session."""
    op: Kind
    key: bytes
    invoked_ns: int
    outcome: Ending
    returned_ns: int | None = None
    """None exactly when the outcome is unknown: it may take effect at any later time."""
    input: bytes | None = None
    """The value written, None where nothing is; a `cas` that writes None deletes."""
    expected: bytes | None = None
    """Of a `cas`: the value it needs; None: no such key."""
    output: bytes | None = None
    """Of a `get`: the value read; None: no such key. Of an `increment`: the number that the counter
    came to, if that is known; of an `append`: how many bytes the list had then."""
    outputs: tuple[bytes, ...] | None = None
    """Of a read of many values: what it read. `output` too, in a file."""
    applied: bool | None = None
    """Of a `cas`: whether it wrote. Of a `delete`: whether there was such a key, if that is known.
    Otherwise None."""
    node: str | None = None
    partition: int | None = None
    receipt: Receipt | None = None
    stream: Stream | None = None
    """Of a `watch`: what it gave."""
    steps: Sequence[Step] | None = None
    """Of a `txn`: what it did, in order. Of one that is under way: so far."""
    call: Call | None = None
    """Of a `mixed`: what it did."""

    def __post_init__(self) -> None:
        self.check()

    def check(self) -> None:
        """Raises ValueError as above."""
        problem = _misfit(self)
        if problem is not None:
            raise ValueError(problem)

    @property
    def is_ok(self) -> bool:
        """Whether it took effect, by the answer."""
        return self.outcome is Ending.OK

    @property
    def is_read(self) -> bool:
        """Whether it only reads keys. A watch is no read."""
        if self.call is not None:
            return {each.action for each in self.call.accesses} == {Action.GET}
        return self.op in READS

    @property
    def is_watch(self) -> bool:
        """Whether it follows changes, and so lasts as long as its reader likes."""
        if self.call is not None:
            return self.call.is_reference or Feature.WATCH in self.call.features
        return self.op is Kind.WATCH

    @property
    def level(self) -> str:
        """The consistency that was asked for."""
        if self.call is not None and not self.call.is_linearizable:
            return "session" if self.call.is_session_read else "stale"
        return (self.receipt and self.receipt.level) or LINEARIZABLE

    @property
    def is_linearizable(self) -> bool:
        """Whether it was promised to be."""
        return self.level == LINEARIZABLE


_NEEDS_INPUT = frozenset({Kind.PUT, Kind.INCREMENT, Kind.ADD, Kind.REMOVE, Kind.APPEND})
_MAY_HAVE_INPUT = _NEEDS_INPUT | {Kind.CAS, Kind.TRANSFER}
_MAY_HAVE_OUTPUT = frozenset({Kind.GET, Kind.INCREMENT, Kind.APPEND})
_MAY_BE_CONDITIONAL = frozenset({Kind.CAS, Kind.DELETE})
_WRITING_STEPS = frozenset({Kind.PUT, Kind.APPEND})


def _misfit(operation: Operation) -> str | None:
    """Which fields contradict each other, if any do."""
    op, returned_ns = operation.op, operation.returned_ns
    ok = operation.outcome is Ending.OK
    allowed = {
        "invoked_ns": operation.invoked_ns >= 0,
        "returned_ns": (returned_ns is None) == (operation.outcome is Ending.UNKNOWN)
        and (returned_ns is None or returned_ns >= operation.invoked_ns),
        "input": _fits_input(op, operation.input),
        "expected": operation.expected is None or op is Kind.CAS,
        "output": operation.output is None or (ok and op in _MAY_HAVE_OUTPUT),
        "outputs": (operation.outputs is not None) == (ok and op in READS_OF_MANY),
        "stream": (operation.stream is not None) == (ok and op is Kind.WATCH),
        "steps": (operation.steps is not None) == (op is Kind.TXN),
        "call": (operation.call is not None) == (op is Kind.MIXED),
        "applied": (ok and op in _MAY_BE_CONDITIONAL)
        if operation.applied is not None
        else not (ok and op is Kind.CAS),
    }
    for name, fits in allowed.items():
        if not fits:
            return (
                f"{name} is {getattr(operation, name)!r}, which does not fit op {op.value} with"
                f" outcome {operation.outcome.value}, invoked_ns {operation.invoked_ns} and"
                f" returned_ns {returned_ns}"
            )
    return None


def _fits_input(op: Kind, value: bytes | None) -> bool:
    if value is None:
        return op not in _NEEDS_INPUT
    is_element = value != b"" and SEPARATOR not in value
    return op in _MAY_HAVE_INPUT and (op is not Kind.APPEND or is_element)
