"""The history checker's entry point: checks each key against its guarantee, and checks sessions.

The operations on a key determine what kind of *object* it is, such as a register, a counter or a
list. Registers are decided by proof or by a search, which may run out of time, and the smallest bad
registers are explained. All other checks are fast. Scans are first split into reads of single keys.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from kvstore.proof.judge.banks import judge_bank, usual_total
from kvstore.proof.judge.counters import judge_counter
from kvstore.proof.judge.finding import Finding
from kvstore.proof.judge.history import History, before, horizon_ns
from kvstore.proof.judge.judgement import Judgement, Promise, PromiseJudgement, Undecided
from kvstore.proof.judge.lists import judge_list
from kvstore.proof.judge.mixed.judge import at_any_time, judge_mixed
from kvstore.proof.judge.mixed.progress import judge_progress
from kvstore.proof.judge.mixed.writes import EarliestExpiry
from kvstore.proof.judge.operation import REGISTER_KINDS, Kind, Operation
from kvstore.proof.judge.receipts import judge_revisions, judge_sessions
from kvstore.proof.judge.registers.counterexample import find_counterexample
from kvstore.proof.judge.registers.decide import Limits, OutOfTime, decide
from kvstore.proof.judge.registers.search import Verdict
from kvstore.proof.judge.scans import gets_of_scans, judge_scans
from kvstore.proof.judge.serializability.shared_keys import join_shared
from kvstore.proof.judge.serializability.transactions import judge_transactions
from kvstore.proof.judge.sets import judge_set
from kvstore.proof.judge.streams import judge_streams

__all__ = ["Limits", "judge"]

_NO_LIMITS: Final = Limits()
_FINDINGS_MAX: Final = 100
_FINDINGS_OF_ONE_MAX: Final = 20
"""The most findings kept per object."""
_FINDINGS_KEPT_MAX: Final = 10_000
"""The size of the pool from which the most informative findings are chosen."""
_UNDECIDED_MAX: Final = 100
_EXPLAINED_MAX: Final = 3
_PERHAPS_MISSING: Final = (
    "its responses conflict, but operations missing from the end of the history may explain them"
)
_NO_TIME: Final = "there was no time left to check it"

Progress = Callable[[int, int], None]
"""Called with the numbers of operations and keys judged so far."""

_BY_KINDS: Final = (
    (Promise.REGISTERS, REGISTER_KINDS),
    (Promise.COUNTERS, frozenset({Kind.INCREMENT, Kind.GET})),
    (Promise.LISTS, frozenset({Kind.APPEND, Kind.GET})),
    (Promise.SETS, frozenset({Kind.ADD, Kind.REMOVE, Kind.MEMBERS})),
    (Promise.BANKS, frozenset({Kind.TRANSFER, Kind.BALANCES})),
)
_OF_MANY_KEYS: Final = frozenset({Kind.SCAN, Kind.WATCH, Kind.TXN, Kind.MIXED})
_SCANNED: Final = frozenset({Promise.REGISTERS, Promise.COUNTERS, Promise.LISTS, None})
"""The guarantees of keys that scans can read. None stands for a key of no known data type."""


def judge(
    history: History,
    limits: Limits = _NO_LIMITS,
    *,
    bank_total: int | None = None,
    clients: int = 0,
    progress: Progress | None = None,
    earliest_expiry: EarliestExpiry = at_any_time,
) -> Judgement:
    """Checks `history` against all consistency guarantees, and returns the judgement.

    `limits` bounds the effort per key. `bank_total` is the initial total of each bank; None uses
    the total that most of its reads show. If the end of the history is missing, anything that the
    missing operations could explain is undecided; `clients` is then the number of clients, if
    known. `earliest_expiry` tells how soon a TTL of the mixed workload can expire, for callers that
    know the nodes' clocks.

    Raises ConfigurationError for histories that cannot be judged: list elements that are not
    unique, or increments whose amount is not a number.
    """
    horizon = None if history.missing_end is None else horizon_ns(history.operations, clients)
    judge_all = _Judge(limits, bank_total, horizon, progress)
    judge_all.judge(history)
    judge_all.judge_calls(history, earliest_expiry)
    return judge_all.judgement(len(history.operations))


class _Judge:
    """Runs all checkers on one history, and collects their results into a `Judgement`."""

    def __init__(
        self,
        limits: Limits,
        bank_total: int | None,
        horizon_ns: int | None,
        progress: Progress | None,
    ) -> None:
        """`horizon_ns` is the time before which nothing is missing; None for a complete history."""
        self._limits = limits
        self._bank_total = bank_total
        self._horizon_ns = horizon_ns
        self._progress = progress or (lambda _operations, _keys: None)
        self._of = {promise: PromiseJudgement(promise) for promise in Promise}
        self._findings: list[Finding] = []
        self._undecided: list[Undecided] = []
        self._undecided_objects = 0
        self._notes: list[str] = []
        self._bad_registers: list[tuple[bytes, list[Operation]]] = []

    def judge(self, history: History) -> None:
        """Checks all operations except the calls of the mixed workload."""
        if not history.operations:
            self._cannot_say(None, None, "there is no operation in it")
        if history.missing_end is not None:
            self._notes.append(f"the end of the history is missing: {history.missing_end}")
        scans = [each for each in history.operations if each.op is Kind.SCAN]
        others = [each for each in history.operations if each.op not in _OF_MANY_KEYS]
        objects = History(others).by_key()
        self._judge_scans(scans, objects)
        transactions = [each for each in history.operations if each.op is Kind.TXN]
        self._judge_transactions(transactions, objects)
        done = len(transactions)
        for keys, (key, of_key) in enumerate(objects.items()):
            self._progress(done, keys)
            self._judge_object(key, of_key)
            done += len(of_key)
        self._judge_sessions(history, objects)
        self._judge_streams(history)
        self._explain_registers()

    def judge_calls(self, history: History, earliest_expiry: EarliestExpiry) -> None:
        """Checks the calls of the mixed workload, which uses all features on the same keys."""
        calls = [each for each in history.operations if each.call is not None]
        limited = [each for each in calls if each.call and each.call.limit_s is not None]
        if limited:
            self._take(Promise.PROGRESS, 1, len(limited))
            self._found(Promise.PROGRESS, None, judge_progress(calls))
        for prefix, of_prefix in History(calls).by_key().items():
            self._take(Promise.MIXED, 1, len(of_prefix))
            try:
                found = judge_mixed(of_prefix, earliest_expiry, self._limits.should_stop)
            except OutOfTime:
                self._cannot_say(Promise.MIXED, prefix, _NO_TIME)
                continue
            if found.finding is not None and self._horizon_ns is not None:
                self._cannot_say(Promise.MIXED, prefix, _PERHAPS_MISSING)
            elif found.finding is not None:
                self._found(Promise.MIXED, prefix, [found.finding])
            elif found.uncovered:
                why = f"the recorded change stream ends before {found.uncovered} of the calls"
                self._cannot_say(Promise.MIXED, prefix, why)

    def _judge_scans(self, scans: list[Operation], objects: dict[bytes, list[Operation]]) -> None:
        """Checks the scans, and adds what they saw to each key's operations in `objects`."""
        if not scans:
            return
        readable = {
            key: of_key for key, of_key in objects.items() if _promise_of(of_key) in _SCANNED
        }
        self._take(Promise.SCANS, len({scan.key for scan in scans}), len(scans))
        try:
            gets = gets_of_scans(scans, readable, self._limits.should_stop)
        except OutOfTime:
            self._cannot_say(Promise.SCANS, None, f"scans: {_NO_TIME}")
            return
        for get in gets:
            objects.setdefault(get.key, []).append(get)
        self._found(Promise.SCANS, None, judge_scans(scans))

    def _judge_transactions(
        self, transactions: list[Operation], objects: dict[bytes, list[Operation]]
    ) -> None:
        """Checks the transactions, and removes their keys from `objects`, the operations by key."""
        if not transactions:
            return
        promise = Promise.TRANSACTIONS
        transactions, mixed = join_shared(transactions, objects)
        for key, kinds in mixed.items():
            self._cannot_say(None, key, _no_such_object(kinds))
        keys = {step.key for each in transactions for step in each.steps or ()}
        self._take(promise, len(keys), len(transactions))
        judge_all = partial(judge_transactions, should_stop=self._limits.should_stop)
        try:
            self._judge_by(judge_all, promise, None, transactions)
        except OutOfTime:
            self._cannot_say(promise, None, f"transactions: {_NO_TIME}")

    def _judge_object(self, key: bytes, of_key: list[Operation]) -> None:
        """Checks one key with the checker for its data type, such as register or counter."""
        promise = _promise_of(of_key)
        if promise is None:
            self._cannot_say(None, key, _no_such_object({each.op for each in of_key}))
            return
        # Weaker reads are checked only against the session guarantees.
        judged = [each for each in of_key if each.is_linearizable]
        self._take(promise, 1, len(judged))
        if self._limits.should_stop():
            self._cannot_say(promise, key, _NO_TIME)
            return
        match promise:
            case Promise.REGISTERS:
                self._judge_register(key, judged)
            case Promise.COUNTERS:
                self._judge_by(judge_counter, promise, key, judged)
            case Promise.LISTS:
                self._judge_by(judge_list, promise, key, judged)
            case Promise.SETS:
                judge_one = partial(judge_set, should_stop=self._limits.should_stop)
                try:
                    self._judge_by(judge_one, promise, key, judged)
                except OutOfTime:
                    self._cannot_say(promise, key, _NO_TIME)
            case Promise.BANKS:
                self._judge_bank(key, judged)

    def _judge_by(
        self,
        judge_one: Callable[[Sequence[Operation]], list[Finding]],
        promise: Promise,
        key: bytes | None,
        of_key: Sequence[Operation],
    ) -> None:
        """Runs a checker on the operations `of_key`, and records its findings.

        In a truncated history, violations that the missing operations could explain count as
        undecided.
        """
        findings = judge_one(of_key)
        if findings and self._horizon_ns is not None:
            findings = judge_one(before(self._horizon_ns, of_key))
            if not findings:
                of_all = "" if key is not None else f"{promise.value}: "
                self._cannot_say(promise, key, of_all + _PERHAPS_MISSING)
        self._found(promise, key, findings)

    def _judge_register(self, key: bytes, of_key: list[Operation]) -> None:
        found = decide(of_key, self._limits)
        if found.verdict is Verdict.VIOLATION and self._horizon_ns is not None:
            of_key = before(self._horizon_ns, of_key)
            found = decide(of_key, self._limits)
            if found.verdict is Verdict.LINEARIZABLE:
                self._cannot_say(Promise.REGISTERS, key, _PERHAPS_MISSING)
                return
        if found.verdict is Verdict.VIOLATION:
            self._bad_registers.append((key, of_key))
        elif found.verdict is Verdict.UNDECIDED:
            why = f"the search gave up after {found.positions} positions"
            self._cannot_say(Promise.REGISTERS, key, why)

    def _judge_bank(self, key: bytes, of_key: list[Operation]) -> None:
        total = self._bank_total
        if total is None:
            usual = usual_total(of_key)
            if usual is not None:
                total, count, reads = usual
                self._notes.append(
                    f'the total of bank "{key.decode(errors="backslashreplace")}" is taken to be'
                    f" {total}, as {count} of {reads} reads say"
                )
        self._found(Promise.BANKS, key, judge_bank(of_key, total or 0))

    def _judge_sessions(self, history: History, objects: dict[bytes, list[Operation]]) -> None:
        """Checks the session guarantees, and that reads match the revisions that they report."""
        told = [
            each
            for each in history.operations
            if each.receipt is not None and each.partition is not None and each.is_ok
        ]
        if not told:
            return
        sessions = len({(each.client, each.partition) for each in told})
        self._take(Promise.SESSIONS, sessions, len(told))
        if self._limits.should_stop():
            self._cannot_say(Promise.SESSIONS, None, f"sessions: {_NO_TIME}")
        else:
            self._found(Promise.SESSIONS, None, judge_sessions(history))
            for key in dict.fromkeys(each.key for each in told):
                of_key = objects.get(key, ())
                if _promise_of(of_key) is Promise.REGISTERS:
                    self._judge_by(judge_revisions, Promise.SESSIONS, key, of_key)

    def _judge_streams(self, history: History) -> None:
        streams = [each for each in history.operations if each.stream is not None]
        if not streams:
            return
        self._take(Promise.STREAMS, len({each.key for each in streams}), len(streams))
        try:
            found = judge_streams(history.operations, self._limits.should_stop)
        except OutOfTime:
            self._cannot_say(Promise.STREAMS, None, f"streams: {_NO_TIME}")
            return
        self._found(Promise.STREAMS, None, found.certain)
        if self._horizon_ns is None:
            self._found(Promise.STREAMS, None, found.made_up)
        elif found.made_up:
            self._cannot_say(Promise.STREAMS, None, f"streams: {_PERHAPS_MISSING}")

    def _explain_registers(self) -> None:
        """Finds counterexamples for the smallest bad registers, which are easiest to understand."""
        explained: list[Finding] = []
        self._bad_registers.sort(key=lambda register: len(register[1]))
        for key, operations in self._bad_registers:
            detail = f"no order explains the answers to {len(operations)} operations"
            if len(explained) >= _EXPLAINED_MAX:
                explained.append(Finding("register", detail, (), key))
                continue
            shown, until_ns = find_counterexample(operations, self._limits.should_stop)
            detail = f"no order explains the answers to these of {len(operations)} operations"
            explained.append(Finding("register", detail, shown, key, until_ns))
        self._of[Promise.REGISTERS].violations += len(explained)
        self._findings[:0] = explained

    # Totals

    def _take(self, promise: Promise, objects: int, operations: int) -> None:
        """Adds to the numbers of objects and operations that were checked for a guarantee."""
        self._of[promise].objects += objects
        self._of[promise].operations += operations

    def _found(self, promise: Promise, key: bytes | None, findings: Sequence[Finding]) -> None:
        """Counts `findings` as violations of a guarantee, and keeps the first few of them."""
        self._of[promise].violations += len(findings)
        some = findings[:_FINDINGS_OF_ONE_MAX]
        if len(self._findings) < _FINDINGS_KEPT_MAX:
            self._findings.extend([replace(finding, key=key) for finding in some])

    def _cannot_say(self, promise: Promise | None, key: bytes | None, why: str) -> None:
        """Records that a key, or a whole check if `key` is None, could not be decided."""
        self._undecided_objects += 1
        if promise is not None:
            self._of[promise].undecided += 1
        if len(self._undecided) < _UNDECIDED_MAX:
            self._undecided.append(Undecided(key, why))

    def judgement(self, operations: int) -> Judgement:
        """Returns the accumulated judgement."""
        promises = [each for each in self._of.values() if each.objects]
        return Judgement(
            operations=operations,
            promises=tuple(promises),
            findings=tuple(_each_key_first(self._findings)[:_FINDINGS_MAX]),
            violations=sum([each.violations for each in promises]),
            undecided=tuple(self._undecided),
            undecided_objects=self._undecided_objects,
            notes=tuple(self._notes[:_UNDECIDED_MAX]),
        )


def _each_key_first(findings: Iterable[Finding]) -> list[Finding]:
    """Sorts findings so that every key and guarantee appears once before any appears twice.

    Among findings of the same rank, those with several operations come first.
    """
    seen: Counter[tuple[str, bytes | None]] = Counter()
    ranked = []
    for finding in findings:
        kind = (finding.promise, finding.key)
        ranked.append((seen[kind], len(finding.operations) < 2, finding))
        seen[kind] += 1
    ranked.sort(key=lambda each: each[:2])
    return [finding for _turn, _is_single, finding in ranked]


def _no_such_object(kinds: Iterable[Kind]) -> str:
    ops = ", ".join(sorted({kind.value for kind in kinds}))
    return f"no data type has all of these operations: {ops}"


def _promise_of(operations: Iterable[Operation]) -> Promise | None:
    """Returns the guarantee to check for a key with these operations.

    Returns None if they fit no kind of data, such as a register or a counter.
    """
    kinds = {each.op for each in operations}
    for promise, of_it in _BY_KINDS:
        if kinds <= of_it:
            return promise
    return None
