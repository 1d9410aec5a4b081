"""The judgement of a history, and its JSON form for `--output json` and chaos verdicts."""

from dataclasses import dataclass
from enum import Enum, unique
from typing import Final

from kvstore.codec.text import JsonText, to_cell, to_json
from kvstore.proof.judge.finding import Finding
from kvstore.proof.judge.history import to_record

OPERATIONS_MAX: Final = 1000
"""The most operations per finding in JSON; the rest are omitted."""


@unique
class Verdict(Enum):
    """The result of checking a history, in one word. The values appear in JSON."""

    FINE = "fine"
    VIOLATION = "violation"
    """At least one guarantee is violated."""
    UNDECIDED = "undecided"
    """Nothing wrong was found, but not everything could be decided."""
    TROUBLE = "trouble"
    """No response was wrong, but the chaos run that recorded the history failed."""


@unique
class Guarantee(Enum):
    """The guarantees that a history is checked against. The values appear in JSON."""

    REGISTERS = "registers"
    COUNTERS = "counters"
    LISTS = "lists"
    SETS = "sets"
    BANKS = "banks"
    SCANS = "scans"
    SESSIONS = "sessions"
    STREAMS = "streams"
    TRANSACTIONS = "transactions"
    MIXED = "mixed"
    PROGRESS = "progress"
    # A chaos run checks these while it runs, because a history has no TTLs.
    EXPIRY = "no key expires early"
    COORDINATION = "coordination recovers"

    @property
    def sentence(self) -> str:
        """The guarantee as a sentence."""
        return _SENTENCES[self]


_SENTENCES = {
    Guarantee.REGISTERS: "reads and writes of single keys were linearizable",
    Guarantee.COUNTERS: "no increment was lost or applied twice",
    Guarantee.LISTS: "no append was lost, duplicated or reordered",
    Guarantee.SETS: "no element of a set was lost, invented or back after its removal",
    Guarantee.BANKS: "no transfer lost money or created any",
    Guarantee.SCANS: "no scan returned a key twice, or one outside its range",
    Guarantee.SESSIONS: "every client read its own writes, and never went back in time",
    Guarantee.STREAMS: "every watch delivered each change once, in order",
    Guarantee.TRANSACTIONS: "transactions were strictly serializable",
    Guarantee.MIXED: "with all features on the same keys, every result matched the change stream",
    Guarantee.PROGRESS: "no caller starved while the cluster was healthy",
    Guarantee.EXPIRY: "no key expired before its TTL had passed",
    Guarantee.COORDINATION: "leaders and registrations were back within two TTLs",
}


@dataclass(slots=True)
class GuaranteeResult:
    """How much of a history was checked against one guarantee, and how much of it failed."""

    guarantee: Guarantee
    objects: int = 0
    """The number of keys or, for sessions, of (client, partition) pairs."""
    operations: int = 0
    violations: int = 0
    undecided: int = 0
    """The number of objects that could not be decided."""

    @property
    def verdict(self) -> Verdict:
        """The verdict for this guarantee alone."""
        return _verdict_for(self.violations, self.undecided)


@dataclass(frozen=True, slots=True)
class Undecided:
    """A part of the history that could not be decided, and why."""

    key: bytes | None
    """None if the reason is not about a single key."""
    reason: str

    def text(self) -> str:
        """Returns a readable description."""
        return self.reason if self.key is None else f'key "{to_cell(self.key)}": {self.reason}'


@dataclass(frozen=True, slots=True)
class Judgement:
    """The result of checking a whole history: the violations, and what was left undecided."""

    operations: int
    guarantees: tuple[GuaranteeResult, ...]
    """The guarantees for which the history had operations to check."""
    findings: tuple[Finding, ...]
    """The violations, most informative first. Truncated if there are many."""
    violations: int
    """The number of all violations, including those omitted from `findings`."""
    undecided: tuple[Undecided, ...]
    """The parts of the history that could not be decided. Truncated if there are many."""
    undecided_objects: int
    """The number of all undecided parts, including those omitted from `undecided`."""
    notes: tuple[str, ...] = ()
    """The assumptions that the judge made."""
    trouble: str | None = None
    """Why the chaos run that recorded the history failed, if it did."""

    @property
    def verdict(self) -> Verdict:
        """The overall verdict. An empty history counts as undecided, never as a pass."""
        if self.trouble is not None and not self.violations:
            return Verdict.TROUBLE
        return _verdict_for(self.violations, self.undecided_objects)

    @property
    def counterexample(self) -> Finding | None:
        """The first finding that has operations to prove it."""
        return next((each for each in self.findings if each.operations), None)


def _verdict_for(violations: int, undecided: int) -> Verdict:
    if violations:
        return Verdict.VIOLATION
    return Verdict.UNDECIDED if undecided else Verdict.FINE


def judgement_record(judgement: Judgement) -> dict[str, object]:
    """Returns the JSON object for `judgement`."""
    return {
        "verdict": judgement.verdict.value,
        "operations": judgement.operations,
        "violations": judgement.violations,
        "undecided_objects": judgement.undecided_objects,
        "promises": [
            {
                "promise": each.guarantee.value,
                "verdict": each.verdict.value,
                "objects": each.objects,
                "operations": each.operations,
                "violations": each.violations,
                "undecided": each.undecided,
            }
            for each in judgement.guarantees
        ],
        "findings": [_finding_record(each) for each in judgement.findings],
        "undecided": [{"key": _key(each.key), "why": each.reason} for each in judgement.undecided],
        "notes": list(judgement.notes),
    }


def _finding_record(finding: Finding) -> dict[str, object]:
    return {
        "promise": finding.guarantee,
        "key": _key(finding.key),
        "detail": finding.detail,
        "until_ns": finding.until_ns,
        "reasons": list(finding.reasons),
        "operations": [to_record(each) for each in finding.operations[:OPERATIONS_MAX]],
    }


def _key(key: bytes | None) -> JsonText | None:
    return None if key is None else to_json(key)
