"""Names cycles of transactions, and explains why each precedes the next.

The names are Elle's (Kingsbury and Alvaro, arXiv 2003.10554). The suffix `-realtime` means that the
cycle depends on when transactions began and ended. Without that suffix, no order at all explains
the responses.
"""

from collections.abc import Sequence
from typing import Final

from kvstore.codec.text import to_cell
from kvstore.proof.judge.finding import Finding
from kvstore.proof.judge.operation import Operation, OpKind
from kvstore.proof.judge.serializability.graph import RW, TIME, TIMED, WR, CycleLink
from kvstore.proof.judge.serializability.register_versions import RegisterVersion, RegisterVersions
from kvstore.proof.judge.serializability.uses import GUARANTEE

_DESCRIPTIONS: Final = {
    "G0": "dirty write",
    "G1c": "circular information flow",
    "OTV": "an observed transaction vanishes",
    "G-single": "read skew",
    "G-nonadjacent": "read skew over several transactions",
    "G2-item": "write skew",
}
_REALTIME_DESCRIPTIONS: Final = {
    "G0": "writes in another order than in time",
    "G1c": "a read of what was written later",
    "G-single": "a stale read",
}


def cycle_finding(
    cycle: Sequence[CycleLink], transactions: Sequence[Operation], versions: RegisterVersions
) -> Finding:
    """Returns the finding for a dependency cycle: the anomaly's name and each edge's reason.

    `versions` holds the versions of registers, for the edges that follow from real time.
    """
    needs_time = any(link.kind & (TIMED | TIME) for link in cycle)
    kind = _anomaly_of(cycle)
    if not needs_time and _is_otv(cycle, transactions):
        kind = "OTV"
    description = (_REALTIME_DESCRIPTIONS if needs_time else _DESCRIPTIONS).get(
        kind, _DESCRIPTIONS[kind]
    )
    name = f"{kind}-realtime" if needs_time else kind
    explainer = _CycleExplainer(transactions, versions)
    for link in cycle:
        explainer.name(link.before)
    reasons = tuple([explainer.reason(link) for link in cycle])
    detail = f"{name} ({description}): the answers fit no order of these {len(cycle)} transactions"
    return Finding(GUARANTEE, detail, explainer.named_transactions(), reasons=reasons)


def _anomaly_of(cycle: Sequence[CycleLink]) -> str:
    """Returns Adya's name for a cycle's anomaly, such as G0 or G-single, by its edge kinds."""
    replaces = [bool(link.kind & RW) for link in cycle]
    if sum(replaces) > 1:
        follows = [*replaces[1:], replaces[0]]
        is_adjacent = any(one and next_one for one, next_one in zip(replaces, follows, strict=True))
        return "G2-item" if is_adjacent else "G-nonadjacent"
    if any(replaces):
        return "G-single"
    return "G1c" if any(link.kind & WR for link in cycle) else "G0"


def _is_otv(cycle: Sequence[CycleLink], transactions: Sequence[Operation]) -> bool:
    """Returns whether a transaction saw another's write, then missed its write to another key."""
    if sorted(link.kind for link in cycle) != [WR, RW]:
        return False
    seen, missed = sorted(cycle, key=lambda link: link.kind)
    reads = [step.key for step in transactions[missed.before].steps or () if step.op is OpKind.GET]
    return reads.index(seen.key) < reads.index(missed.key)


class _CycleExplainer:
    """Explains the edges of a dependency cycle in words, numbering transactions as they appear."""

    def __init__(self, transactions: Sequence[Operation], versions: RegisterVersions) -> None:
        self._transactions = transactions
        self._versions = versions
        self._ordinals: dict[int, int] = {}

    def named_transactions(self) -> tuple[Operation, ...]:
        """Returns the transactions that were named so far."""
        return tuple([self._transactions[number] for number in self._ordinals])

    def name(self, number: int) -> str:
        """Returns the ordinal of a transaction, such as `the 1st`, assigning the next if needed."""
        position = self._ordinals.setdefault(number, len(self._ordinals) + 1)
        ending = {1: "st", 2: "nd", 3: "rd"}.get(
            position % 10 if position // 10 % 10 != 1 else 0, "th"
        )
        return f"the {position}{ending}"

    def reason(self, link: CycleLink) -> str:
        """Returns a sentence that says why one transaction precedes the next."""
        before, after = self.name(link.before), self.name(link.after)
        return f"{before.capitalize()} comes before {after}: {self._reason_clause(link, after)}."

    def _reason_clause(self, link: CycleLink, after: str) -> str:
        """Returns the clause that gives the reason for `link`."""
        if link.kind == TIME:
            return f"it had ended before {after} began"
        key = f'"{to_cell(link.key)}"'
        if link.kind == WR:
            own = self._written(link.before, link.key)
            return f'it wrote "{to_cell(own)}" to {key}, and {after} read that'
        written = self._written(link.after, link.key)
        if link.kind & RW:
            own = self._read(link.before, link.key)
            clause = f'it read {key} as it was before {after} wrote "{to_cell(written)}"'
        else:
            own = self._written(link.before, link.key)
            clause = f'it wrote "{to_cell(own)}" to {key} before {after} wrote "{to_cell(written)}"'
        if link.kind & TIMED:
            clause += f", and that came later: {self._real_time_clause(link, own, written)}"
        return clause

    def _real_time_clause(self, link: CycleLink, own: bytes, written: bytes) -> str:
        """Explains by start and end times why the value `written` is newer than `own`."""
        earlier, later = self._versions[link.key, own], self._versions[link.key, written]
        one, other = "it", self.name(link.after)
        if earlier.first_to_end != link.before:
            one = self._name_with_value(earlier.first_to_end, earlier, own)
        if later.last_to_begin != link.after:
            other = self._name_with_value(later.last_to_begin, later, written)
        return f"{one} had ended before {other} began"

    def _name_with_value(self, number: int, version: RegisterVersion, value: bytes) -> str:
        """Names a transaction and its use of `value`, such as `the 3rd, which read "1",`."""
        verb = "wrote" if number == version.writer.transaction else "read"
        return f'{self.name(number)}, which {verb} "{to_cell(value)}",'

    def _written(self, number: int, key: bytes) -> bytes:
        """Returns the last value that a transaction wrote or appended to `key`."""
        return next(
            step.value or b""
            for step in reversed(self._transactions[number].steps or ())
            if step.key == key and step.op is not OpKind.GET
        )

    def _read(self, number: int, key: bytes) -> bytes:
        """Returns the first value that a transaction read from `key`."""
        return next(
            step.value or b""
            for step in self._transactions[number].steps or ()
            if step.key == key and step.op is OpKind.GET
        )
