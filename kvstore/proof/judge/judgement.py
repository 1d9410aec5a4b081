"""The judgement of a whole history, also as JSON: for `--output json`, and the verdict of a chaos
run."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, unique
from typing import Final

from kvstore.codec.text import JsonText, to_cell, to_json
from kvstore.proof.judge.finding import Finding
from kvstore.proof.judge.history import to_record

OPERATIONS_MAX: Final = 1000
"""Of one finding; more are left out."""


@unique
class Ruling(Enum):
    """In one word; the values stand in JSON."""

    FINE = "fine"
    VIOLATION = "violation"
    """Some promise is broken, whatever the rest is."""
    UNDECIDED = "undecided"
    """Nothing wrong was found, and not all of it was decided."""


@unique
class Promise(Enum):
    """The promises that are judged; the values stand in JSON."""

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

    @property
    def sentence(self) -> str:
        """The promise in words."""
        return _SENTENCES[self]


_SENTENCES = {
    Promise.REGISTERS: "gets, puts, deletes and cas of each key are linearizable",
    Promise.COUNTERS: "every acknowledged increment counts, and counts once",
    Promise.LISTS: "every acknowledged append is there once, in order",
    Promise.SETS: "no element is lost, doubled, made up or back after its removal",
    Promise.BANKS: "transfers neither make nor lose money",
    Promise.SCANS: "a scan finds each key once; what it holds is judged with that key",
    Promise.SESSIONS: "what one client sees never goes back, and fits the revision in its receipt",
    Promise.STREAMS: "a stream gives each change of its keys once, in order, and misses none",
    Promise.TRANSACTIONS: "transactions take effect one after another, in an order that fits time",
    Promise.MIXED: "the change stream explains every result of all features on shared keys",
    Promise.PROGRESS: "on a healthy cluster every caller gets a turn",
}


@dataclass(slots=True)
class PromiseJudgement:
    """How one promise was kept."""

    promise: Promise
    objects: int = 0
    """Keys; of sessions: pairs of client and partition."""
    operations: int = 0
    violations: int = 0
    undecided: int = 0
    """Objects of which nothing can be said."""

    @property
    def ruling(self) -> Ruling:
        """Of this promise alone."""
        return _worst(self.violations, self.undecided)


@dataclass(frozen=True, slots=True)
class Undecided:
    """Something that was not decided."""

    key: bytes | None
    """None: all of it."""
    why: str

    def text(self) -> str:
        """For people."""
        return self.why if self.key is None else f'key "{to_cell(self.key)}": {self.why}'


@dataclass(frozen=True, slots=True)
class Judgement:
    """The judgement of a whole history."""

    operations: int
    promises: tuple[PromiseJudgement, ...]
    """Those for which there was something to judge."""
    findings: tuple[Finding, ...]
    """Broken promises, the most telling first; of many, the first ones."""
    violations: int
    """All that was found wrong."""
    undecided: tuple[Undecided, ...]
    """Of many, the first ones."""
    undecided_objects: int
    notes: tuple[str, ...] = ()
    """Assumptions."""

    @property
    def verdict(self) -> Ruling:
        """Of all of it. A history in which nothing was judged is undecided, never fine."""
        return _worst(self.violations, self.undecided_objects)

    @property
    def counterexample(self) -> Finding | None:
        """The finding to show first, with the operations that show it."""
        return next((each for each in self.findings if each.operations), None)


def _worst(violations: int, undecided: int) -> Ruling:
    if violations:
        return Ruling.VIOLATION
    return Ruling.UNDECIDED if undecided else Ruling.FINE


def judgement_record(judgement: Judgement) -> dict[str, object]:
    """The object that stands for `judgement`."""
    return {
        "verdict": judgement.verdict.value,
        "operations": judgement.operations,
        "violations": judgement.violations,
        "undecided_objects": judgement.undecided_objects,
        "promises": [
            {
                "promise": each.promise.value,
                "verdict": each.ruling.value,
                "objects": each.objects,
                "operations": each.operations,
                "violations": each.violations,
                "undecided": each.undecided,
            }
            for each in judgement.promises
        ],
        "findings": [_finding(each) for each in judgement.findings],
        "undecided": [{"key": _key(each.key), "why": each.why} for each in judgement.undecided],
        "notes": list(judgement.notes),
    }


def _finding(finding: Finding) -> dict[str, object]:
    return {
        "promise": finding.promise,
        "key": _key(finding.key),
        "detail": finding.detail,
        "until_ns": finding.until_ns,
        "reasons": list(finding.reasons),
        "operations": [to_record(each) for each in finding.operations[:OPERATIONS_MAX]],
    }


def _key(key: bytes | None) -> JsonText | None:
    return None if key is None else to_json(key)
