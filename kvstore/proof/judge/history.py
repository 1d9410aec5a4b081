"""Histories of operations, in memory and as JSON Lines files (docs/reference/format-history.md).

A history says nothing of how operations were carried out, so histories of any store, real or
simulated, can be judged.
"""

import json
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from kvstore.codec.text import from_json, to_json
from kvstore.errors import ConfigurationError
from kvstore.proof.judge import fields
from kvstore.proof.judge.call import call_from_record, call_to_record
from kvstore.proof.judge.fields import JsonObject
from kvstore.proof.judge.operation import (
    MULTI_READ_KINDS,
    READ_KINDS,
    Operation,
    OpKind,
    OpOutcome,
    RecordedReceipt,
    TxnStep,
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
    """The recorded operations of all clients. Only their times matter, not their list order."""

    operations: list[Operation] = field(default_factory=list)
    truncation_reason: str | None = None
    """Why the end of the history is missing, or None if the history is complete."""

    def add(self, operation: Operation) -> None:
        """Adds an operation."""
        self.operations.append(operation)

    def by_key(self) -> dict[bytes, list[Operation]]:
        """Returns the operations of each key, with keys in order of first appearance."""
        keys: dict[bytes, list[Operation]] = {}
        for operation in self.operations:
            keys.setdefault(operation.key, []).append(operation)
        return keys

    @classmethod
    def parse(
        cls, lines: Iterable[str | bytes], name: str, *, may_be_torn: bool = False
    ) -> History:
        """Parses JSON lines, ignoring blank ones.

        Raises ConfigurationError for the first invalid line, giving `name`, the line number, the
        field and its value. With `may_be_torn`, an unterminated last line that is not JSON is
        skipped and reported in `truncation_reason`.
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
                history.truncation_reason = f"its last line, {number}, is torn, and was left out"
            except ValueError as problem:
                raise ConfigurationError(f"{name}, line {number}: {problem}") from problem
        return history

    @classmethod
    def read(cls, path: Path) -> History:
        """Reads a history file, skipping a last line that was only partly written.

        Raises ConfigurationError for an invalid line, or OSError.
        """
        with path.open("rb") as file:
            return cls.parse(fields.bounded_lines(file, str(path)), str(path), may_be_torn=True)

    def lines(self) -> Iterator[str]:
        """Yields the history as JSON lines, without line endings."""
        for operation in self.operations:
            yield json.dumps(to_record(operation), ensure_ascii=False, separators=(",", ":"))

    def write(self, path: Path) -> None:
        """Writes the history to `path`, replacing any existing file."""
        with path.open("w", encoding="utf-8", newline="\n") as file:
            for line in self.lines():
                file.write(line + "\n")


def to_record(operation: Operation) -> dict[str, object]:
    """Returns the JSON object for `operation`."""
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
    """Parses one line. Raises ValueError, naming the bad field and its value."""
    record = fields.parse_object(line)
    for name in _REQUIRED:
        if name not in record:
            raise ValueError(f"field {name} is missing")
    for name, value in record.items():
        if name not in _FIELDS:
            raise ValueError(
                f"field {name} is not known; its value is {fields.format_value(value)}"
            )
    applied = record["applied"]
    if applied is not None and not isinstance(applied, bool):
        raise fields.field_error(record, "applied", "true, false or null")
    op = fields.enum_member(record, "op", OpKind)
    many = op in MULTI_READ_KINDS
    return Operation(
        client=fields.integer(record, "client"),
        op=op,
        key=_decode_bytes(record["key"], "key"),
        input=fields.optional(_parse_bytes, record, "input"),
        expected=fields.optional(_parse_bytes, record, "expected"),
        output=None if many else fields.optional(_parse_bytes, record, "output"),
        outputs=fields.optional(_parse_list, record, "output") if many else None,
        applied=applied,
        invoked_ns=fields.integer(record, "invoked_ns"),
        returned_ns=fields.optional(fields.integer, record, "returned_ns"),
        outcome=fields.enum_member(record, "outcome", OpOutcome),
        node=fields.optional(fields.text, record, "node"),
        partition=fields.optional(fields.integer, record, "partition"),
        receipt=fields.optional(_parse_receipt, record, "receipt"),
        stream=fields.optional(stream_from_record, record, "stream"),
        steps=fields.optional(_parse_steps, record, "steps"),
        call=fields.optional(call_from_record, record, "call"),
    )


def _decode_bytes(value: object, name: str) -> bytes:
    try:
        return from_json(value, name)
    except ValueError as problem:
        raise ValueError(f"{problem}: {fields.format_value(value)}") from problem


def _parse_bytes(record: JsonObject, name: str) -> bytes:
    return _decode_bytes(record[name], name)


def _parse_list(record: JsonObject, name: str) -> tuple[bytes, ...]:
    value = record[name]
    if not isinstance(value, list):
        raise fields.field_error(record, name, "a list")
    return tuple([_decode_bytes(each, name) for each in value])


def _parse_receipt(record: JsonObject, name: str) -> RecordedReceipt:
    value = record[name]
    if not isinstance(value, dict) or not {"revision"} <= value.keys() <= _RECEIPT_FIELDS:
        raise fields.field_error(
            record, name, "an object with revision, and perhaps term and level"
        )
    return RecordedReceipt(
        fields.integer(value, "revision"),
        fields.optional(fields.integer, value, "term"),
        fields.optional(fields.text, value, "level"),
    )


def _parse_steps(record: JsonObject, name: str) -> tuple[TxnStep, ...]:
    steps = record[name]
    if not isinstance(steps, list):
        raise fields.field_error(record, name, "a list")
    return tuple([_parse_step(each) for each in steps])


def _parse_step(value: object) -> TxnStep:
    if not isinstance(value, dict) or value.keys() != _STEP_FIELDS:
        raise ValueError(f"{fields.format_value(value)} is not a step; it needs op, key and value")
    return TxnStep(
        fields.enum_member(value, "op", OpKind),
        _decode_bytes(value["key"], "key"),
        fields.optional(_parse_bytes, value, "value"),
    )


def horizon_ns(operations: Iterable[Operation], clients: int) -> int:
    """Returns the *horizon* of a truncated history: the time before which nothing is missing.

    Returns 0 if there is no known horizon, because fewer than `clients` clients appear, or one
    client's operations overlap or are out of order.

    A recorder writes a line when an operation ends. If the recorder is killed, the lines of
    operations in flight are lost, and perhaps a few more. Their effects remain and others may have
    read them, so a response that looks wrong may be right.

    If each client's operations are sequential and recorded in order, its lost operations began
    after its last recorded one. The horizon is the earliest of these times. Every operation that
    began before it is known, either with its result or with an unknown outcome. If these operations
    have no valid order, the complete history has none either.
    """
    ends: dict[int, int] = {}
    for each in operations:
        if each.invoked_ns < ends.get(each.client, 0):
            return 0
        # Without a response, all that is known is that it ended after it began.
        ends[each.client] = each.invoked_ns if each.returned_ns is None else each.returned_ns
    return min(ends.values(), default=0) if len(ends) >= clients else 0


def as_of_horizon(horizon_ns: int, operations: Sequence[Operation]) -> list[Operation]:
    """Returns `operations` as they were known at the time `horizon_ns`.

    This lets a truncated history be checked. Operations that began after that time are
    dropped. Operations that were in flight at that time get an unknown outcome, or are
    dropped if they cannot have written anything.
    """
    return [known for each in operations if (known := _as_of_horizon(horizon_ns, each)) is not None]


def _as_of_horizon(horizon_ns: int, operation: Operation) -> Operation | None:
    """Returns the operation as it was known at `horizon_ns`, or None if it is to be dropped."""
    if operation.invoked_ns >= horizon_ns:
        return None
    if operation.returned_ns is not None and operation.returned_ns < horizon_ns:
        return operation
    if operation.op is OpKind.TXN and operation.outcome is not OpOutcome.FAIL:
        # Its reads may have happened after the horizon.
        writes = [step for step in operation.steps or () if step.op is not OpKind.GET]
        return replace(operation, outcome=OpOutcome.UNKNOWN, returned_ns=None, steps=writes)
    if operation.returned_ns is None:
        return operation
    if operation.op in READ_KINDS or operation.outcome is OpOutcome.FAIL:
        return None
    return replace(
        operation,
        outcome=OpOutcome.UNKNOWN,
        returned_ns=None,
        output=None,
        outputs=None,
        applied=None,
    )
