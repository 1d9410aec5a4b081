"""Finds the client call that made each change in the change stream.

The workload never repeats the value of a put, the suffix of an append or the amount of an
increment, so each of these writes identifies its call. Every transaction contains such a write.
That also identifies the transaction's other changes, because the stream says which changes
belong to the same transaction. A delete or touch outside a transaction identifies no call, and
is handled by `anonymous.py`.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from kvstore.codec.text import to_cell
from kvstore.proof.judge.call import AccessAction
from kvstore.proof.judge.mixed.model import counter_value
from kvstore.proof.judge.mixed.reference import RecordedCall, ReferenceEntry, ReferenceStream
from kvstore.proof.judge.mixed.schedule import Contradiction
from kvstore.proof.judge.operation import OpOutcome
from kvstore.proof.judge.stream import RecordedChange

_Signature = tuple[AccessAction, bytes, bytes | None]
"""What identifies a write: its action, its key, and its unique value, suffix or amount."""


@dataclass(slots=True, eq=False)
class AtomicEffect:
    """The changes that took effect atomically: a single change, or all changes of a transaction."""

    entries: list[ReferenceEntry] = field(default_factory=list)
    author: RecordedCall | None = None
    """The call that made the changes, or None if they identify no call."""


def effects_of(reference: ReferenceStream, calls: Sequence[RecordedCall]) -> list[AtomicEffect]:
    """Returns all changes, grouped by atomic effect, each with the call that made it.

    Raises Contradiction for a call that took effect twice, or despite being refused.
    """
    writers: dict[_Signature, RecordedCall] = {
        (access.action, access.key, access.value): each
        for each in calls
        for access in each[1].writes
    }
    effects: dict[object, AtomicEffect] = {}
    values: dict[bytes, bytes | None] = {}
    for entries in reference.partitions.values():
        for entry in entries:
            change = entry.change
            name = change.transaction or (change.partition, change.revision)
            effect = effects.setdefault(name, AtomicEffect())
            effect.entries.append(entry)
            for signature in _signatures(change, values.get(change.key)):
                effect.author = effect.author or writers.get(signature)
            values[change.key] = change.value
    _check_authors(list(effects.values()))
    return list(effects.values())


def _signatures(change: RecordedChange, before: bytes | None) -> Iterator[_Signature]:
    """Yields each write that could have changed a key from `before` to its new value.

    `change` holds the key and the new value. The write may be a put, append or increment.
    """
    key, value = change.key, change.value
    if value is None or value == before:
        return
    yield AccessAction.PUT, key, value
    if value.startswith(before or b""):
        yield AccessAction.APPEND, key, value[len(before or b"") :]
    old, new = counter_value(before), counter_value(value)
    if old is not None and new is not None:
        yield AccessAction.INCREMENT, key, b"%d" % (new - old)


def _check_authors(effects: Sequence[AtomicEffect]) -> None:
    """Raises Contradiction if a call took effect when it should not have.

    No call may take effect twice. A call that failed or was refused may not take effect at
    all.
    """
    first: dict[int, RecordedChange] = {}
    for effect in effects:
        if effect.author is None:
            continue
        (operation, call), change = effect.author, effect.entries[0].change
        earlier = first.setdefault(id(call), change)
        if earlier is not change:
            detail = (
                f"a call took effect twice: {describe_change(earlier)}, and"
                f" {describe_change(change)}"
            )
            raise Contradiction(detail, operation)
        if operation.outcome is OpOutcome.FAIL or call.refusal is not None:
            detail = f"a call was told that it changed nothing, but made {describe_change(change)}"
            raise Contradiction(detail, operation)


def describe_change(change: RecordedChange) -> str:
    """Describes a change, for use in an error message."""
    value = "" if change.value is None else f' = "{to_cell(change.value)}"'
    where = f"revision {change.revision} of partition {change.partition}"
    return f'the {change.kind.value} of "{to_cell(change.key)}"{value} at {where}'
