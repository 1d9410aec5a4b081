"""Transactions as others see them: what each found under a key, and what it left there.

A transaction reads its own writes. What it read before them, or beside them, is a state that others
left. If its reads fit neither its own steps nor each other, it is inconsistent in itself.
"""

from __future__ import annotations

from collections.abc import Container, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from kvstore.codec.text import to_cell
from kvstore.proof.judge.finding import Finding
from kvstore.proof.judge.lists import content_of, elements_of
from kvstore.proof.judge.operation import SEPARATOR, Ending, Kind, Operation, Step

PROMISE: Final = "transactions"


@dataclass(slots=True)
class Use:
    """What one transaction did with one key."""

    transaction: int
    """Its number."""
    has_read: bool = False
    """Whether it saw a state that others left."""
    found: bytes | None = None
    """That state: a register's value, or a list without what the transaction had appended."""
    written: list[bytes] = field(default_factory=list)
    """Values or elements, in order."""


def uses_of(
    number: int, steps: Sequence[Step], lists: Container[bytes]
) -> tuple[dict[bytes, Use], list[bytes]]:
    """The transaction's uses by key, and the keys of which its reads contradict its own steps.

    `lists` has the keys that are lists; all others are registers.
    """
    uses: dict[bytes, Use] = {}
    contradictory: list[bytes] = []
    for step in steps:
        use = uses.get(step.key)
        if use is None:
            use = uses[step.key] = Use(number)
        if step.op is not Kind.GET:
            use.written.append(step.value or b"")
        elif not _read(use, step.value, step.key in lists):
            contradictory.append(step.key)
    contradictory += [key for key, use in uses.items() if _has_foreseen(use, key in lists)]
    return uses, contradictory


def _has_foreseen(use: Use, is_list: bool) -> bool:
    """Whether the transaction read what it wrote only later."""
    if not use.written or not use.found:
        return False
    found = elements_of(use.found) if is_list else (use.found,)
    return any(value in found for value in use.written)


def _read(use: Use, value: bytes | None, is_list: bool) -> bool:
    """Takes one more read into `use`; whether it fits what the transaction did before."""
    found = content_of(value) if is_list else value
    if use.written:
        if not is_list:
            return value == use.written[-1]
        found = _without_end(found or b"", SEPARATOR.join(use.written))
        if found is None:
            return False
    if use.has_read:
        return found == use.found
    use.has_read, use.found = True, found
    return True


def _without_end(content: bytes, end: bytes) -> bytes | None:
    """What stands before `end` in a list; None: the list does not end so."""
    if content == end:
        return b""
    end = SEPARATOR + end
    return content.removesuffix(end) if content.endswith(end) else None


@dataclass(frozen=True, slots=True)
class KeyUses:
    """All that is known of one key."""

    key: bytes
    uses: Sequence[Use]
    """By transactions that took effect."""
    writers: Mapping[bytes, Use]
    """By value or element; transactions that failed are among them."""
    transactions: Sequence[Operation]

    def writer_of(self, value: bytes) -> Use | None:
        """The transaction that wrote it, if there is one that took effect."""
        writer = self.writers.get(value)
        if writer is None or self.transactions[writer.transaction].outcome is Ending.FAIL:
            return None
        return writer

    def finding(self, name: str, detail: str, *uses: Use | None) -> Finding:
        """An anomaly that this key alone shows; `uses` are those of the transactions to show."""
        shown = dict.fromkeys(use.transaction for use in uses if use is not None)
        operations = tuple([self.transactions[number] for number in shown])
        return Finding(PROMISE, f"{name}: {detail}", operations)

    def stranger(self, value: bytes, reader: Use) -> Finding | None:
        """What is wrong with a value that `reader` found: no transaction wrote it that took
        effect."""
        if self.writer_of(value) is not None:
            return None
        shown, writer = f'"{to_cell(value)}" in "{to_cell(self.key)}"', self.writers.get(value)
        if writer is None:
            return self.finding("made up", f"{shown} was read, and nobody wrote it", reader)
        detail = f"{shown} was read, and the transaction that wrote it failed"
        return self.finding("G1a (aborted read)", detail, writer, reader)

    def sort_out(self, value: bytes | None, readers: list[Use]) -> tuple[list[Use], list[Finding]]:
        """Of those that found `value` as the last one written: the readers that come before what
        replaced it. A mistake is told once, so those that it explains are left out."""
        writer = None if value is None else self.writer_of(value)
        if value is not None and writer is not None and value != writer.written[-1]:
            detail = (
                f'"{to_cell(value)}" in "{to_cell(self.key)}" was read, and the transaction that'
                " wrote it changed it again"
            )
            return [], [self.finding("G1b (intermediate read)", detail, writer, readers[0])]
        rivals = [reader for reader in readers if reader.written]
        if len(rivals) < 2:
            return readers, []
        detail = f'{len(rivals)} transactions changed the same version of "{to_cell(self.key)}"'
        rest = [reader for reader in readers if not reader.written]
        return rest, [self.finding("lost update", detail, *rivals)]
