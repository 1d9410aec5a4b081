"""Names cycles of transactions, and explains why each precedes the next.

The names are Elle's (Kingsbury and Alvaro, arXiv 2003.10554). The suffix `-realtime` means that the
cycle depends on when transactions began and ended. Without that suffix, no order at all explains
the responses.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from kvstore.codec.text import to_cell
from kvstore.proof.judge.finding import Finding
from kvstore.proof.judge.operation import Kind, Operation
from kvstore.proof.judge.serializability.graph import RW, TIME, TIMED, WR, Link
from kvstore.proof.judge.serializability.register_versions import Version, Versions
from kvstore.proof.judge.serializability.uses import PROMISE

_WORDS: Final = {
    "G0": "dirty write",
    "G1c": "circular information flow",
    "OTV": "an observed transaction vanishes",
    "G-single": "read skew",
    "G-nonadjacent": "read skew over several transactions",
    "G2-item": "write skew",
}
_WORDS_WITH_TIME: Final = {
    "G0": "writes in another order than in time",
    "G1c": "a read of what was written later",
    "G-single": "a stale read",
}


def ring_finding(
    ring: Sequence[Link], transactions: Sequence[Operation], versions: Versions
) -> Finding:
    """Returns the finding for a dependency cycle: the anomaly's name and each edge's reason.

    `versions` holds the versions of registers, for the edges that follow from real time.
    """
    needs_time = any(link.why & (TIMED | TIME) for link in ring)
    kind = _kind_of(ring)
    if not needs_time and _vanishes(ring, transactions):
        kind = "OTV"
    words = (_WORDS_WITH_TIME if needs_time else _WORDS).get(kind, _WORDS[kind])
    name = f"{kind}-realtime" if needs_time else kind
    explained = _Explained(transactions, versions)
    for link in ring:
        explained.name(link.before)
    reasons = tuple([explained.reason(link) for link in ring])
    detail = f"{name} ({words}): the answers fit no order of these {len(ring)} transactions"
    return Finding(PROMISE, detail, explained.shown(), reasons=reasons)


def _kind_of(ring: Sequence[Link]) -> str:
    """Returns Adya's name for a cycle's anomaly, such as G0 or G-single, by its edge kinds."""
    replaces = [bool(link.why & RW) for link in ring]
    if sum(replaces) > 1:
        follows = [*replaces[1:], replaces[0]]
        is_adjacent = any(one and next_one for one, next_one in zip(replaces, follows, strict=True))
        return "G2-item" if is_adjacent else "G-nonadjacent"
    if any(replaces):
        return "G-single"
    return "G1c" if any(link.why & WR for link in ring) else "G0"


def _vanishes(ring: Sequence[Link], transactions: Sequence[Operation]) -> bool:
    """Returns whether a transaction saw another's write, then missed its write to another key."""
    if sorted(link.why for link in ring) != [WR, RW]:
        return False
    seen, missed = sorted(ring, key=lambda link: link.why)
    reads = [step.key for step in transactions[missed.before].steps or () if step.op is Kind.GET]
    return reads.index(seen.key) < reads.index(missed.key)


class _Explained:
    """Explains the edges of a dependency cycle in words, numbering transactions as they appear."""

    def __init__(self, transactions: Sequence[Operation], versions: Versions) -> None:
        self._transactions = transactions
        self._versions = versions
        self._places: dict[int, int] = {}

    def shown(self) -> tuple[Operation, ...]:
        """Returns the transactions that were named so far."""
        return tuple([self._transactions[number] for number in self._places])

    def name(self, number: int) -> str:
        """Returns the ordinal of a transaction, such as `the 1st`, assigning the next if needed."""
        place = self._places.setdefault(number, len(self._places) + 1)
        ending = {1: "st", 2: "nd", 3: "rd"}.get(place % 10 if place // 10 % 10 != 1 else 0, "th")
        return f"the {place}{ending}"

    def reason(self, link: Link) -> str:
        """Returns a sentence that says why one transaction precedes the next."""
        before, after = self.name(link.before), self.name(link.after)
        return f"{before.capitalize()} comes before {after}: {self._why(link, after)}."

    def _why(self, link: Link, after: str) -> str:
        """Returns the clause that gives the reason for `link`."""
        if link.why == TIME:
            return f"it had ended before {after} began"
        key = f'"{to_cell(link.key)}"'
        if link.why == WR:
            own = self._written(link.before, link.key)
            return f'it wrote "{to_cell(own)}" to {key}, and {after} read that'
        written = self._written(link.after, link.key)
        if link.why & RW:
            own = self._read(link.before, link.key)
            told = f'it read {key} as it was before {after} wrote "{to_cell(written)}"'
        else:
            own = self._written(link.before, link.key)
            told = f'it wrote "{to_cell(own)}" to {key} before {after} wrote "{to_cell(written)}"'
        if link.why & TIMED:
            told += f", and that came later: {self._by_time(link, own, written)}"
        return told

    def _by_time(self, link: Link, own: bytes, written: bytes) -> str:
        """Explains by start and end times why the value `written` is newer than `own`."""
        earlier, later = self._versions[link.key, own], self._versions[link.key, written]
        one, other = "it", self.name(link.after)
        if earlier.first_to_end != link.before:
            one = self._with(earlier.first_to_end, earlier, own)
        if later.last_to_begin != link.after:
            other = self._with(later.last_to_begin, later, written)
        return f"{one} had ended before {other} began"

    def _with(self, number: int, version: Version, value: bytes) -> str:
        """Names a transaction and its use of `value`, such as `the 3rd, which read "1",`."""
        knew = "wrote" if number == version.writer.transaction else "read"
        return f'{self.name(number)}, which {knew} "{to_cell(value)}",'

    def _written(self, number: int, key: bytes) -> bytes:
        """Returns the last value that a transaction wrote or appended to `key`."""
        return next(
            step.value or b""
            for step in reversed(self._transactions[number].steps or ())
            if step.key == key and step.op is not Kind.GET
        )

    def _read(self, number: int, key: bytes) -> bytes:
        """Returns the first value that a transaction read from `key`."""
        return next(
            step.value or b""
            for step in self._transactions[number].steps or ()
            if step.key == key and step.op is Kind.GET
        )
