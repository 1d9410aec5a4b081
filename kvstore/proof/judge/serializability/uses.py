"""Summarizes each transaction by key: which value it found there, and which value it left.

A transaction sees its own writes. Any other value that it reads was left by other transactions.
If a transaction's reads contradict each other or its own writes, the transaction is internally
inconsistent.
"""

from collections.abc import Container, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from kvstore.codec.text import to_cell
from kvstore.proof.judge.finding import Finding
from kvstore.proof.judge.lists import content_of, elements_of
from kvstore.proof.judge.operation import SEPARATOR, Operation, OpKind, OpOutcome, TxnStep

GUARANTEE: Final = "transactions"


@dataclass(slots=True)
class KeyUse:
    """What one transaction read from one key, and what it wrote to that key."""

    transaction: int
    """The transaction's number."""
    has_read: bool = False
    """Whether the transaction read a state left by others."""
    found: bytes | None = None
    """The state read: a register's value, or a list without the transaction's own appends."""
    written: list[bytes] = field(default_factory=list)
    """The values or elements written, in order."""


def uses_of(
    number: int, steps: Sequence[TxnStep], lists: Container[bytes]
) -> tuple[dict[bytes, KeyUse], list[bytes]]:
    """Summarizes what the transaction `number` read and wrote, by key.

    Also returns the keys on which its reads contradict its own `steps`. `lists` has the keys that
    are lists; all others are registers.
    """
    uses: dict[bytes, KeyUse] = {}
    contradictory: list[bytes] = []
    for step in steps:
        use = uses.get(step.key)
        if use is None:
            use = uses[step.key] = KeyUse(number)
        if step.op is not OpKind.GET:
            use.written.append(step.value or b"")
        elif not _record_read(use, step.value, step.key in lists):
            contradictory.append(step.key)
    contradictory += [key for key, use in uses.items() if _reads_own_later_write(use, key in lists)]
    return uses, contradictory


def _reads_own_later_write(use: KeyUse, is_list: bool) -> bool:
    """Returns whether the transaction read a value that it wrote only later."""
    if not use.written or not use.found:
        return False
    found = elements_of(use.found) if is_list else (use.found,)
    return any(value in found for value in use.written)


def _record_read(use: KeyUse, value: bytes | None, is_list: bool) -> bool:
    """Adds a read to `use`, and returns whether it fits the transaction's earlier operations."""
    found = content_of(value) if is_list else value
    if use.written:
        if not is_list:
            return value == use.written[-1]
        found = _without_suffix(found or b"", SEPARATOR.join(use.written))
        if found is None:
            return False
    if use.has_read:
        return found == use.found
    use.has_read, use.found = True, found
    return True


def _without_suffix(content: bytes, end: bytes) -> bytes | None:
    """Returns the list without the suffix `end`, or None if it does not end with that."""
    if content == end:
        return b""
    end = SEPARATOR + end
    return content.removesuffix(end) if content.endswith(end) else None


@dataclass(frozen=True, slots=True)
class KeyUses:
    """The reads and writes of all transactions on one key."""

    key: bytes
    uses: Sequence[KeyUse]
    """The uses by transactions that took effect."""
    writers: Mapping[bytes, KeyUse]
    """The writer of each value or element, including failed transactions."""
    transactions: Sequence[Operation]

    def writer_of(self, value: bytes) -> KeyUse | None:
        """Returns the writer of `value`, unless there is none or its transaction failed."""
        writer = self.writers.get(value)
        if writer is None or self.transactions[writer.transaction].outcome is OpOutcome.FAIL:
            return None
        return writer

    def finding(self, name: str, detail: str, *uses: KeyUse | None) -> Finding:
        """Returns a finding about this key alone, which shows the transactions of `uses`."""
        shown = dict.fromkeys(use.transaction for use in uses if use is not None)
        operations = tuple([self.transactions[number] for number in shown])
        return Finding(GUARANTEE, f"{name}: {detail}", operations)

    def invalid_read_finding(self, value: bytes, reader: KeyUse) -> Finding | None:
        """Returns a finding if `reader` read a value that no committed transaction wrote."""
        if self.writer_of(value) is not None:
            return None
        shown, writer = f'"{to_cell(value)}" in "{to_cell(self.key)}"', self.writers.get(value)
        if writer is None:
            return self.finding("made up", f"{shown} was read, and nobody wrote it", reader)
        detail = f"{shown} was read, and the transaction that wrote it failed"
        return self.finding("G1a (aborted read)", detail, writer, reader)

    def check_readers(
        self, value: bytes | None, readers: list[KeyUse]
    ) -> tuple[list[KeyUse], list[Finding]]:
        """Checks the `readers` of the version `value` for intermediate reads and lost updates.

        Returns the readers that must be ordered before the key's next version, and the
        findings. Readers whose anomaly is already covered by a finding are left out, so that
        each anomaly is reported once.
        """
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
