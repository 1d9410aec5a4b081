"""Judges lists whose elements are each appended once, and which are always read whole.

No search is needed, because elements are unique and each read returns the whole list. In a
linearizable history, every read is a prefix of the longest one. The longest read gives the order of
the appends, and the length of any other read places it between two of them. Appends that were never
read come last or, if their outcome is unknown, not at all. This order is invalid exactly if it puts
an operation before one that ended before it began, so the judgement is exact.

The findings are:

- **Forked**: two reads, neither of which is a prefix of the other.
- **Duplicated**, **made up**: an element that appears twice, that nobody appended, or whose append
  was refused.
- **Out of place**: an element that does not end at the length that its append reported.
- **Lost**: an acknowledged append that a later read lacks.
- **Gone back**: a read that is shorter than an earlier one.
- **Too early**: a read of an element that was appended only later.
- **Out of order**: an append placed before one that had ended earlier.
"""

from collections.abc import Iterable, Sequence

from kvstore.codec.text import to_cell
from kvstore.errors import ConfigurationError
from kvstore.proof.judge.finding import Finding
from kvstore.proof.judge.operation import SEPARATOR, Operation, OpKind, OpOutcome

ListRead = tuple[Operation, bytes]
"""A read and the list that it returned, without a trailing separator."""


def judge_list(operations: Sequence[Operation]) -> list[Finding]:
    """Checks that the appends and reads of one list are linearizable, and returns violations.

    Raises ConfigurationError if two operations append the same element, because a read could not
    tell them apart.
    """
    appends: dict[bytes, Operation] = {}
    for each in operations:
        if each.op is OpKind.APPEND and each.input is not None:
            if each.input in appends:
                raise ConfigurationError(
                    f'"{to_cell(each.input)}" is appended to "{to_cell(each.key)}" twice; each'
                    " element of a list has to be unique"
                )
            appends[each.input] = each
    reads = [
        (each, content_of(each.output))
        for each in operations
        if each.op is OpKind.GET and each.is_ok and each.is_linearizable
    ]
    longest = max(reads, key=lambda read: len(read[1]), default=None)
    if longest is None:
        return []
    return (
        _judge_forks(reads, longest)
        or _judge_elements(*longest, appends)
        or _judge_append_offsets(*longest, appends)
        or _judge_real_time_order(reads, longest, appends)
    )


def content_of(value: bytes | None) -> bytes:
    """Returns the list in `value` without its trailing separator."""
    return b"" if value is None else value.removesuffix(SEPARATOR)


def elements_of(value: bytes | None) -> list[bytes]:
    """Returns the elements of the list in `value`."""
    content = content_of(value)
    return content.split(SEPARATOR) if content else []


def _judge_forks(reads: Iterable[ListRead], longest: ListRead) -> list[Finding]:
    """Returns a finding for each read that is not a prefix of the `longest` read."""
    findings = []
    whole = longest[1]
    for read, content in reads:
        end = len(content)
        ends_at_boundary = end in (0, len(whole)) or whole[end : end + 1] == SEPARATOR
        if not (ends_at_boundary and whole.startswith(content)):
            detail = "the list is forked: neither of two reads is the beginning of the other"
            findings.append(Finding("list", detail, (read, longest[0])))
    return findings


def _judge_elements(
    read: Operation, content: bytes, appends: dict[bytes, Operation]
) -> list[Finding]:
    """Returns findings for elements that are duplicated, never appended, or of a failed append."""
    findings = []
    seen = set()
    for element in elements_of(content):
        name = to_cell(element)
        append = appends.get(element)
        if element in seen:
            shown = (read,) if append is None else (append, read)
            findings.append(Finding("list", f'"{name}" is duplicated', shown))
        elif append is None:
            detail = f'"{name}" is made up: nobody had appended it'
            findings.append(Finding("list", detail, (read,)))
        elif append.outcome is OpOutcome.FAIL:
            detail = f'"{name}" is there, although its append was refused'
            findings.append(Finding("list", detail, (append, read)))
        seen.add(element)
    return findings


def _judge_append_offsets(
    read: Operation, content: bytes, appends: dict[bytes, Operation]
) -> list[Finding]:
    """Returns a finding for each element of a list that is at the wrong byte offset.

    An append returns the new length of the list, so its element must end at that offset.
    """
    findings, end = [], 0
    for element in elements_of(content):
        end += len(element) + len(SEPARATOR)
        append = appends[element]
        # A store may put the separator before the next element only.
        if append.output not in (None, b"%d" % end, b"%d" % (end - len(SEPARATOR))):
            reported = to_cell(append.output or b"")
            detail = f'"{to_cell(element)}" ends at byte {end}; its append returned {reported}'
            findings.append(Finding("list", detail, (append, read)))
    return findings


def _judge_real_time_order(
    reads: Iterable[ListRead], longest: ListRead, appends: dict[bytes, Operation]
) -> list[Finding]:
    """Returns findings where the order of the list contradicts real time."""
    ordered = elements_of(longest[1])
    position = {element: 2 * number + 1 for number, element in enumerate(ordered)}
    placed = [
        (2 * (content.count(SEPARATOR) + 1) if content else 0, read) for read, content in reads
    ]
    for element, append in appends.items():
        if element in position:
            placed.append((position[element], append))
        elif append.is_ok:
            placed.append((2 * len(ordered) + 1, append))
    placed.sort(key=lambda each: each[0])
    findings = []
    last_begun: Operation | None = None
    """The operation that began last among those at earlier positions."""
    waiting: list[Operation] = []
    at = -1
    for where, operation in placed:
        if where != at:
            at = where
            last_begun = max(
                [*waiting, *([last_begun] if last_begun else [])],
                key=lambda each: each.invoked_ns,
                default=None,
            )
            waiting = []
        waiting.append(operation)
        returned_ns = operation.returned_ns
        if last_begun and returned_ns is not None and returned_ns < last_begun.invoked_ns:
            findings.append(_order_finding(operation, last_begun, longest[0]))
    return findings


def _order_finding(ended: Operation, begun: Operation, longest: Operation) -> Finding:
    """Describes the error that `ended` finished before `begun` began, but is placed after it."""
    if ended.op is OpKind.APPEND and begun.op is OpKind.APPEND:
        later, earlier = to_cell(ended.input or b""), to_cell(begun.input or b"")
        detail = f'"{later}" is out of order: it was appended before "{earlier}", but follows it'
        return Finding("list", detail, (ended, begun, longest))
    if ended.op is OpKind.APPEND:
        detail = f'"{to_cell(ended.input or b"")}" is lost: it was appended, and is not read'
    elif begun.op is OpKind.APPEND:
        detail = f'"{to_cell(begun.input or b"")}" is read too early: it was appended only later'
    else:
        detail = "the list has gone back: a read has less than one that had ended before it began"
    return Finding("list", detail, (ended, begun))
