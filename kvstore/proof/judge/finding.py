"""Findings: violated guarantees, and the operations that prove them, formatted as text."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from kvstore.codec.text import to_cell
from kvstore.proof.judge.call import AccessAction, KeyAccess, MixedCall
from kvstore.proof.judge.operation import Operation, OpKind, OpOutcome, TxnStep
from kvstore.proof.judge.stream import RecordedStream

TABLE_HEADER: Final = ("client", "operation", "answer", "invoked", "returned")
_VALUE_CHARACTERS_MAX: Final = 40
_VALUES_MAX: Final = 20


def operations_table(operations: Sequence[Operation]) -> str:
    """Formats one line per operation, with times in milliseconds since the earliest."""
    rows = [TABLE_HEADER, *operation_rows(operations)]
    widths = [max(len(row[column]) for row in rows) for column in range(len(TABLE_HEADER))]
    return "\n".join(
        "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip()
        for row in rows
    )


def operation_rows(operations: Sequence[Operation]) -> list[tuple[str, ...]]:
    """Returns one table row per operation: client, request, response, start and end time."""
    start_ns = min([operation.invoked_ns for operation in operations], default=0)
    return [_row(operation, start_ns) for operation in operations]


def format_request(operation: Operation) -> str:
    """Formats an operation's request for display, such as `cas "k": "1" → "2"`.

    A read that is not linearizable also shows its consistency level: `session get "k"`.
    """
    if operation.call is not None:
        return _format_call(operation.call)
    if operation.steps is not None:
        return format_short_request(operation)
    level = "" if operation.is_linearizable else f"{operation.level} "
    request = f"{level}{operation.op.value} {_format_value(operation.key)}"
    arguments = _format_arguments(operation)
    return f"{request}: {arguments}" if arguments else request


def format_short_request(operation: Operation) -> str:
    """Formats an operation's request without its key, such as `cas "1" → "2"`."""
    if operation.call is not None:
        return _format_call(operation.call)
    return f"{operation.op.value} {_format_arguments(operation)}".rstrip()


def _format_arguments(operation: Operation) -> str:
    if operation.steps is not None:
        return ", ".join([_format_step(step) for step in operation.steps])
    if operation.op is OpKind.CAS:
        return f"{_format_value(operation.expected)} → {_format_value(operation.input)}"
    return "" if operation.input is None else _format_value(operation.input)


def _format_step(step: TxnStep) -> str:
    """Formats one operation of a transaction, such as `get "k" = "1"` or `append "k" "2"`."""
    equals = "= " if step.op is OpKind.GET else ""
    return f"{step.op.value} {_format_value(step.key)} {equals}{_format_value(step.value)}"


def _format_call(call: MixedCall) -> str:
    """Formats a call, such as `transaction put, token 7: get "k" = "1", put "j" "2" ttl 0.1`."""
    token = "" if call.fence is None else f", token {call.fence.token}"
    accesses = ", ".join([_format_access(each) for each in call.accesses])
    return f"{' '.join(call.features) or 'reference'}{token}: {accesses}".removesuffix(": ")


def _format_access(access: KeyAccess) -> str:
    words = [access.action.value, _format_value(access.key)]
    if access.action is AccessAction.GET:
        words.append(f"= {_format_value(access.value)}")
    elif access.value is not None:
        words.append(_format_value(access.value))
    details = {
        "ttl": access.ttl_s,
        "if revision": access.if_revision,
        "if value": access.if_value and _format_value(access.if_value),
        "revision": access.revision or None,
        "version": access.version,
        "created": access.create_revision,
        "ttl left": access.left_s or ("some" if access.has_ttl else None),
        "→": access.result,
    }
    return " ".join([*words, *(f"{name} {x!s}" for name, x in details.items() if x is not None)])


def format_response(operation: Operation) -> str:
    """Formats an operation's result for display, or "fail" or "unknown" if it has none."""
    if operation.outcome is not OpOutcome.OK:
        return str(operation.outcome.value)
    response = "ok"
    match operation.op:
        case OpKind.GET:
            response = _format_value(operation.output)
        case OpKind.MEMBERS | OpKind.BALANCES | OpKind.SCAN:
            response = _format_values(operation.outputs or ())
        case OpKind.WATCH if operation.stream is not None:
            response = _format_stream(operation.stream)
        case OpKind.MIXED if operation.call is not None and operation.call.count is not None:
            response = str(operation.call.count)
        case OpKind.MIXED if operation.call is not None and operation.call.refusal is not None:
            response = f"refused: {operation.call.refusal.value}"
        case OpKind.CAS:
            response = "written" if operation.applied else "not written"
        case OpKind.DELETE if operation.applied is not None:
            response = "deleted" if operation.applied else "no such key"
        case OpKind.INCREMENT | OpKind.APPEND if operation.output is not None:
            response = f"came to {to_cell(operation.output)}"
    return response


def _format_values(values: Sequence[bytes]) -> str:
    shown = " ".join(_format_value(each) for each in values[:_VALUES_MAX]) or "nothing"
    more = len(values) - _VALUES_MAX
    return f"{shown} and {more} more" if more > 0 else shown


def _format_stream(stream: RecordedStream) -> str:
    """Formats changes by partition, such as `1: 17 put "k" "v", 19 delete "k"`."""
    by_partition: dict[int, list[str]] = {}
    for each in stream.changes[:_VALUES_MAX]:
        value = "" if each.value is None else f" {_format_value(each.value)}"
        change = f"{each.revision} {each.kind.value} {_format_value(each.key)}{value}"
        by_partition.setdefault(each.partition, []).append(change)
    parts = [f"{partition}: {', '.join(changes)}" for partition, changes in by_partition.items()]
    more = len(stream.changes) - _VALUES_MAX
    return "; ".join([*parts, *([f"{more} more"] if more > 0 else ())]) or "no change"


def _row(operation: Operation, start_ns: int) -> tuple[str, ...]:
    returned_ns = operation.returned_ns
    return (
        str(operation.client),
        format_request(operation),
        format_response(operation),
        _format_time(operation.invoked_ns - start_ns),
        "" if returned_ns is None else _format_time(returned_ns - start_ns),
    )


def _format_time(elapsed_ns: int) -> str:
    return f"{elapsed_ns / 1e6:.3f} ms"


def _format_value(value: bytes | None) -> str:
    if value is None:
        return "absent"
    cell = to_cell(value)
    if len(cell) > _VALUE_CHARACTERS_MAX:
        cell = cell[: _VALUE_CHARACTERS_MAX - 1] + "…"
    return f'"{cell}"'


@dataclass(frozen=True, slots=True)
class Finding:
    """A violated guarantee, and the evidence for it in a history."""

    guarantee: str
    """The name of the violated guarantee, such as "register" or "monotonic reads"."""
    detail: str
    operations: tuple[Operation, ...]
    """The few operations that prove the finding; empty if no counterexample was searched for."""
    key: bytes | None = None
    """The key of the object, or None if the finding is not about a single object."""
    until_ns: int | None = None
    """The time by which the responses conflict, if known. Later responses count as unknown."""
    reasons: tuple[str, ...] = ()
    """Sentences that explain the contradiction, referring to operations by their position."""

    def headline(self) -> str:
        """Returns a one-line summary."""
        of_key = "" if self.key is None else f' "{to_cell(self.key)}"'
        return f"{self.guarantee}{of_key}: {self.detail}"

    def text(self) -> str:
        """Returns the headline, the table of operations and the reasons."""
        table = [operations_table(self.operations)] if self.operations else []
        return "\n".join([self.headline(), *table, *self.reasons])


class Violation(Exception):
    """A broken invariant, detected while a cluster runs. It is a bug, and ends the run."""

    def __init__(self, invariant: str, detail: str) -> None:
        super().__init__(f"{invariant}: {detail}")
        self.invariant = invariant
        self.detail = detail
