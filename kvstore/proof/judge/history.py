"""Histories: many operations, in memory and in files of JSON lines (docs/format-history.md).

A history says nothing of how operations were carried out, so that one of any store, real or
simulated, can be judged.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from kvstore.codec.text import from_json, to_json
from kvstore.errors import ConfigurationError
from kvstore.proof.judge import fields
from kvstore.proof.judge.call import call_from_record, call_to_record
from kvstore.proof.judge.fields import Record
from kvstore.proof.judge.operation import (
    READS,
    READS_OF_MANY,
    Ending,
    Kind,
    Operation,
    Receipt,
    Step,
)
from kvstore.proof.judge.stream import stream_from_record, stream_to_record

_REQUIRED: Final = (
    *("client", "op", "key", "input", "expected", "output", "applied"),
    *("invoked_ns", "returned_ns", "outcome"),
)
_OPTIONAL: Final = ("node", "partition", "receipt", "stream", "steps", "call")
_FIELDS: Final = frozenset((*_REQUIRED, *_OPTIONAL))


_RECEIPT_FIELDS: Final = frozenset({"revision", "term", "level"})
_STEP_FIELDS: Final = frozenset({"op", "key", "value"})


@dataclass(slots=True)
class History:
    """Operations in any order; what counts are their times."""

    operations: list[Operation] = field(default_factory=list)
    missing_end: str | None = None
    """Why there were more operations that are not known, in a clause; None: these are all."""

    def add(self, operation: Operation) -> None:
        """Takes one more."""
        self.operations.append(operation)

    def by_key(self) -> dict[bytes, list[Operation]]:
        """The operations of each key, keys in the order of their first operation here."""
        keys: dict[bytes, list[Operation]] = {}
        for operation in self.operations:
            keys.setdefault(operation.key, []).append(operation)
        return keys

    @classmethod
    def parse(
        cls, lines: Iterable[str | bytes], name: str, *, may_be_torn: bool = False
    ) -> History:
        """Reads lines of JSON; blank ones are passed over.

        Raises ConfigurationError, with `name`, the line's number, the field and its value, for the
        first line that is no operation. With `may_be_torn` a last line that has no end, and is no
        JSON, is left out, and said in `missing_end`.
        """
        history = cls()
        for number, line in enumerate(lines, 1):
            if line.isspace():
                continue
            try:
                history.operations.append(_decode(line))
            except fields.NotJson as problem:
                if not may_be_torn or line[-1:] in ("\n", b"\n"):
                    raise ConfigurationError(f"{name}, line {number}: {problem}") from problem
                history.missing_end = f"its last line, {number}, is torn, and was left out"
            except ValueError as problem:
                raise ConfigurationError(f"{name}, line {number}: {problem}") from problem
        return history

    @classmethod
    def read(cls, path: Path) -> History:
        """Reads a file, whose last line may be torn; raises ConfigurationError as `parse` does, and
        OSError."""
        with path.open("rb") as file:
            return cls.parse(file, str(path), may_be_torn=True)

    def lines(self) -> Iterator[str]:
        """The history as lines of JSON, without line ends."""
        for operation in self.operations:
            yield json.dumps(to_record(operation), ensure_ascii=False, separators=(",", ":"))

    def write(self, path: Path) -> None:
        """Writes a file; one that is there is replaced."""
        with path.open("w", encoding="utf-8", newline="\n") as file:
            for line in self.lines():
                file.write(line + "\n")


def to_record(operation: Operation) -> dict[str, object]:
    """The object that stands for `operation` in a file."""
    many = operation.outputs
    output = _optional_json(operation.output) if many is None else [to_json(one) for one in many]
    record: dict[str, object] = {
        "client": operation.client,
        "op": operation.op.value,
        "key": to_json(operation.key),
        "input": _optional_json(operation.input),
        "expected": _optional_json(operation.expected),
        "output": output,
        "applied": operation.applied,
        "invoked_ns": operation.invoked_ns,
        "returned_ns": operation.returned_ns,
        "outcome": operation.outcome.value,
    }
    receipt = operation.receipt
    if operation.node is not None:
        record["node"] = operation.node
    if operation.partition is not None:
        record["partition"] = operation.partition
    if receipt is not None:
        parts = {"revision": receipt.revision, "term": receipt.term, "level": receipt.level}
        record["receipt"] = {name: part for name, part in parts.items() if part is not None}
    if operation.stream is not None:
        record["stream"] = stream_to_record(operation.stream)
    if operation.steps is not None:
        record["steps"] = [
            {"op": step.op.value, "key": to_json(step.key), "value": _optional_json(step.value)}
            for step in operation.steps
        ]
    if operation.call is not None:
        record["call"] = call_to_record(operation.call)
    return record


def _optional_json(data: bytes | None) -> object:
    return None if data is None else to_json(data)


def _decode(line: str | bytes) -> Operation:
    """The operation on `line`; raises ValueError, whose text names field and value."""
    record = fields.parsed(line)
    for name in _REQUIRED:
        if name not in record:
            raise ValueError(f"field {name} is missing")
    for name, value in record.items():
        if name not in _FIELDS:
            raise ValueError(f"field {name} is not known; its value is {fields.shown(value)}")
    applied = record["applied"]
    if applied is not None and not isinstance(applied, bool):
        raise fields.wrong(record, "applied", "true, false or null")
    op = fields.member(record, "op", Kind)
    many = op in READS_OF_MANY
    return Operation(
        client=fields.integer(record, "client"),
        op=op,
        key=_bytes(record["key"], "key"),
        input=fields.optional(_data, record, "input"),
        expected=fields.optional(_data, record, "expected"),
        output=None if many else fields.optional(_data, record, "output"),
        outputs=fields.optional(_list, record, "output") if many else None,
        applied=applied,
        invoked_ns=fields.integer(record, "invoked_ns"),
        returned_ns=fields.optional(fields.integer, record, "returned_ns"),
        outcome=fields.member(record, "outcome", Ending),
        node=fields.optional(fields.text, record, "node"),
        partition=fields.optional(fields.integer, record, "partition"),
        receipt=fields.optional(_receipt, record, "receipt"),
        stream=fields.optional(stream_from_record, record, "stream"),
        steps=fields.optional(_steps, record, "steps"),
        call=fields.optional(call_from_record, record, "call"),
    )


def _bytes(value: object, name: str) -> bytes:
    try:
        return from_json(value, name)
    except ValueError as problem:
        raise ValueError(f"{problem}: {fields.shown(value)}") from problem


def _data(record: Record, name: str) -> bytes:
    return _bytes(record[name], name)


def _list(record: Record, name: str) -> tuple[bytes, ...]:
    value = record[name]
    if not isinstance(value, list):
        raise fields.wrong(record, name, "a list")
    return tuple([_bytes(each, name) for each in value])


def _receipt(record: Record, name: str) -> Receipt:
    value = record[name]
    if not isinstance(value, dict) or not {"revision"} <= value.keys() <= _RECEIPT_FIELDS:
        raise fields.wrong(record, name, "an object with revision, and perhaps term and level")
    return Receipt(
        fields.integer(value, "revision"),
        fields.optional(fields.integer, value, "term"),
        fields.optional(fields.text, value, "level"),
    )


def _steps(record: Record, name: str) -> tuple[Step, ...]:
    steps = record[name]
    if not isinstance(steps, list):
        raise fields.wrong(record, name, "a list")
    return tuple([_step(each) for each in steps])


def _step(value: object) -> Step:
    if not isinstance(value, dict) or value.keys() != _STEP_FIELDS:
        raise ValueError(f"{fields.shown(value)} is no step; it has to have op, key and value")
    return Step(
        fields.member(value, "op", Kind),
        _bytes(value["key"], "key"),
        fields.optional(_data, value, "value"),
    )


def horizon_ns(operations: Iterable[Operation], clients: int) -> int:
    """The moment before which nothing is missing. 0: there is none that is known, as not all of
    `clients` are among them, or those of one overlap or are out of order.

    What records a history writes a line when an operation ends. If it is ended itself, the lines of
    operations that were under way are lost, and perhaps some more; their effects are not, and
    others may have read them. So an answer that looks wrong may be right.

    Where the operations of each client come one after another, and its lines in that order, those
    that are lost began after what is known last of their client. Before the earliest of these
    moments, the *horizon*, nothing is missing: of what had begun by then all that had ended is
    known, and what had not may have taken effect or not. No order of all operations, the lost ones
    included, can be valid where there is none of these.
    """
    ends: dict[int, int] = {}
    for each in operations:
        if each.invoked_ns < ends.get(each.client, 0):
            return 0
        # Without an answer it has ended at some time after its beginning.
        ends[each.client] = each.invoked_ns if each.returned_ns is None else each.returned_ns
    return min(ends.values(), default=0) if len(ends) >= clients else 0


def before(horizon_ns: int, operations: Sequence[Operation]) -> list[Operation]:
    """`operations` as they were known at the horizon."""
    return [known for each in operations if (known := _before(horizon_ns, each)) is not None]


def _before(horizon_ns: int, each: Operation) -> Operation | None:
    if each.invoked_ns >= horizon_ns:
        return None
    if each.returned_ns is not None and each.returned_ns < horizon_ns:
        return each
    if each.op is Kind.TXN and each.outcome is not Ending.FAIL:
        # It may have read after the horizon.
        writes = [step for step in each.steps or () if step.op is not Kind.GET]
        return replace(each, outcome=Ending.UNKNOWN, returned_ns=None, steps=writes)
    if each.returned_ns is None:
        return each
    if each.op in READS or each.outcome is Ending.FAIL:
        return None
    return replace(
        each, outcome=Ending.UNKNOWN, returned_ns=None, output=None, outputs=None, applied=None
    )
