"""The history checker's entry point: checks each key against its guarantee, and checks sessions.

The operations on a key determine what kind of *object* it is, such as a register, a counter or
a list. Scans are first split into reads of single keys.

A register is checked for linearizability either by a direct proof or by a search, which may run
out of time. Among the registers that fail, those with the smallest histories get a detailed
explanation. All other checks are fast.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from kvstore.proof.judge.banks import judge_bank, most_common_total
from kvstore.proof.judge.counters import judge_counter
from kvstore.proof.judge.finding import Finding
from kvstore.proof.judge.history import History, as_of_horizon, horizon_ns
from kvstore.proof.judge.judgement import Guarantee, GuaranteeResult, Judgement, Undecided
from kvstore.proof.judge.lists import judge_list
from kvstore.proof.judge.mixed.judge import expiry_at_any_time, judge_mixed
from kvstore.proof.judge.mixed.progress import judge_progress
from kvstore.proof.judge.mixed.writes import EarliestExpiry
from kvstore.proof.judge.operation import REGISTER_KINDS, Operation, OpKind, without_expiries
from kvstore.proof.judge.receipts import judge_revisions, judge_sessions
from kvstore.proof.judge.registers.counterexample import find_counterexample
from kvstore.proof.judge.registers.decide import OutOfTime, SearchLimits, check_linearizable
from kvstore.proof.judge.registers.search import RegisterVerdict
from kvstore.proof.judge.scans import gets_of_scans, judge_scans
from kvstore.proof.judge.serializability.shared_keys import merge_single_operations
from kvstore.proof.judge.serializability.transactions import judge_transactions
from kvstore.proof.judge.sets import judge_set
from kvstore.proof.judge.streams import judge_streams

__all__ = ["SearchLimits", "judge"]

_NO_LIMITS: Final = SearchLimits()
_FINDINGS_MAX: Final = 100
_FINDINGS_PER_OBJECT_MAX: Final = 20
"""The most findings kept per object."""
_FINDINGS_KEPT_MAX: Final = 10_000
"""The size of the pool from which the most informative findings are chosen."""
_UNDECIDED_MAX: Final = 100
_EXPLAINED_MAX: Final = 3
_MAYBE_TRUNCATED: Final = (
    "its responses conflict, but operations missing from the end of the history may explain them"
)
_NO_TIME: Final = "there was no time left to check it"

JudgeProgress = Callable[[int, int], None]
"""Called with the numbers of operations and keys judged so far."""

_KINDS_BY_GUARANTEE: Final = (
    (Guarantee.REGISTERS, REGISTER_KINDS),
    (Guarantee.COUNTERS, frozenset({OpKind.INCREMENT, OpKind.GET})),
    (Guarantee.LISTS, frozenset({OpKind.APPEND, OpKind.GET})),
    (Guarantee.SETS, frozenset({OpKind.ADD, OpKind.REMOVE, OpKind.MEMBERS})),
    (Guarantee.BANKS, frozenset({OpKind.TRANSFER, OpKind.BALANCES})),
)
_MULTI_KEY_KINDS: Final = frozenset({OpKind.SCAN, OpKind.WATCH, OpKind.TXN, OpKind.MIXED})
_SCANNABLE: Final = frozenset({Guarantee.REGISTERS, Guarantee.COUNTERS, Guarantee.LISTS, None})
"""The guarantees of keys that scans can read. None stands for a key of no known data type."""


def judge(
    history: History,
    limits: SearchLimits = _NO_LIMITS,
    *,
    bank_total: int | None = None,
    clients: int = 0,
    progress: JudgeProgress | None = None,
    earliest_expiry: EarliestExpiry = expiry_at_any_time,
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
    horizon = None if history.truncation_reason is None else horizon_ns(history.operations, clients)
    history_judge = _HistoryJudge(limits, bank_total, horizon, progress)
    history_judge.judge(history)
    history_judge.judge_calls(history, earliest_expiry)
    return history_judge.judgement(len(without_expiries(history.operations)))


class _HistoryJudge:
    """Runs all checkers on one history, and collects their results into a `Judgement`."""

    def __init__(
        self,
        limits: SearchLimits,
        bank_total: int | None,
        horizon_ns: int | None,
        progress: JudgeProgress | None,
    ) -> None:
        """Prepares to check one history.

        If the history was cut short, `horizon_ns` is the time up to which it is known to be
        complete. For a complete history, `horizon_ns` is None.
        """
        self._limits = limits
        self._bank_total = bank_total
        self._horizon_ns = horizon_ns
        self._progress = progress or (lambda _operations, _keys: None)
        self._results = {guarantee: GuaranteeResult(guarantee) for guarantee in Guarantee}
        self._findings: list[Finding] = []
        self._undecided: list[Undecided] = []
        self._undecided_objects = 0
        self._notes: list[str] = []
        self._bad_registers: list[tuple[bytes, list[Operation]]] = []

    def judge(self, history: History) -> None:
        """Checks all operations except the calls of the mixed workload."""
        if not history.operations:
            self._add_undecided(None, None, "there is no operation in it")
        if history.truncation_reason is not None:
            self._notes.append(f"the end of the history is missing: {history.truncation_reason}")
        scans = [each for each in history.operations if each.op is OpKind.SCAN]
        others = [each for each in history.operations if each.op not in _MULTI_KEY_KINDS]
        objects = History(others).by_key()
        self._judge_scans(scans, objects)
        transactions = [each for each in history.operations if each.op is OpKind.TXN]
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
            self._count_checked(Guarantee.PROGRESS, 1, len(limited))
            self._add_findings(Guarantee.PROGRESS, None, judge_progress(calls))
        for prefix, of_prefix in History(calls).by_key().items():
            self._count_checked(Guarantee.MIXED, 1, len(of_prefix))
            try:
                found = judge_mixed(of_prefix, earliest_expiry, self._limits.should_stop)
            except OutOfTime:
                self._add_undecided(Guarantee.MIXED, prefix, _NO_TIME)
                continue
            if found.finding is not None and self._horizon_ns is not None:
                self._add_undecided(Guarantee.MIXED, prefix, _MAYBE_TRUNCATED)
            elif found.finding is not None:
                self._add_findings(Guarantee.MIXED, prefix, [found.finding])
            elif found.uncovered:
                reason = f"the recorded change stream ends before {found.uncovered} of the calls"
                self._add_undecided(Guarantee.MIXED, prefix, reason)

    def _judge_scans(self, scans: list[Operation], objects: dict[bytes, list[Operation]]) -> None:
        """Checks the scans, and adds what they saw to each key's operations in `objects`."""
        if not scans:
            return
        readable = {
            key: of_key for key, of_key in objects.items() if _guarantee_for(of_key) in _SCANNABLE
        }
        self._count_checked(Guarantee.SCANS, len({scan.key for scan in scans}), len(scans))
        try:
            gets = gets_of_scans(scans, readable, self._limits.should_stop)
        except OutOfTime:
            self._add_undecided(Guarantee.SCANS, None, f"scans: {_NO_TIME}")
            return
        for get in gets:
            objects.setdefault(get.key, []).append(get)
        self._add_findings(Guarantee.SCANS, None, judge_scans(scans))

    def _judge_transactions(
        self, transactions: list[Operation], objects: dict[bytes, list[Operation]]
    ) -> None:
        """Checks the transactions, and removes their keys from `objects`, the operations by key."""
        if not transactions:
            return
        guarantee = Guarantee.TRANSACTIONS
        transactions, mixed = merge_single_operations(transactions, objects)
        for key, kinds in mixed.items():
            self._add_undecided(None, key, _incompatible_kinds_reason(kinds))
        keys = {step.key for each in transactions for step in each.steps or ()}
        self._count_checked(guarantee, len(keys), len(transactions))
        judge_all = partial(judge_transactions, should_stop=self._limits.should_stop)
        try:
            self._run_checker(judge_all, guarantee, None, transactions)
        except OutOfTime:
            self._add_undecided(guarantee, None, f"transactions: {_NO_TIME}")

    def _judge_object(self, key: bytes, of_key: list[Operation]) -> None:
        """Checks one key with the checker for its data type, such as register or counter."""
        guarantee = _guarantee_for(of_key)
        if guarantee is None:
            self._add_undecided(None, key, _incompatible_kinds_reason({each.op for each in of_key}))
            return
        # Weaker reads are checked only against the session guarantees.
        judged = [each for each in of_key if each.is_linearizable]
        self._count_checked(guarantee, 1, len(without_expiries(judged)))
        if self._limits.should_stop():
            self._add_undecided(guarantee, key, _NO_TIME)
            return
        match guarantee:
            case Guarantee.REGISTERS:
                self._judge_register(key, judged)
            case Guarantee.COUNTERS:
                self._run_checker(judge_counter, guarantee, key, judged)
            case Guarantee.LISTS:
                self._run_checker(judge_list, guarantee, key, judged)
            case Guarantee.SETS:
                judge_one = partial(judge_set, should_stop=self._limits.should_stop)
                try:
                    self._run_checker(judge_one, guarantee, key, judged)
                except OutOfTime:
                    self._add_undecided(guarantee, key, _NO_TIME)
            case Guarantee.BANKS:
                self._judge_bank(key, judged)

    def _run_checker(
        self,
        checker: Callable[[Sequence[Operation]], list[Finding]],
        guarantee: Guarantee,
        key: bytes | None,
        of_key: Sequence[Operation],
    ) -> None:
        """Runs a checker on the operations `of_key`, and records its findings.

        In a truncated history, violations that the missing operations could explain count as
        undecided.
        """
        findings = checker(of_key)
        if findings and self._horizon_ns is not None:
            findings = checker(as_of_horizon(self._horizon_ns, of_key))
            if not findings:
                label = "" if key is not None else f"{guarantee.value}: "
                self._add_undecided(guarantee, key, label + _MAYBE_TRUNCATED)
        self._add_findings(guarantee, key, findings)

    def _judge_register(self, key: bytes, of_key: list[Operation]) -> None:
        found = check_linearizable(of_key, self._limits)
        if found.verdict is RegisterVerdict.VIOLATION and self._horizon_ns is not None:
            of_key = as_of_horizon(self._horizon_ns, of_key)
            found = check_linearizable(of_key, self._limits)
            if found.verdict is RegisterVerdict.LINEARIZABLE:
                self._add_undecided(Guarantee.REGISTERS, key, _MAYBE_TRUNCATED)
                return
        if found.verdict is RegisterVerdict.VIOLATION:
            self._bad_registers.append((key, of_key))
        elif found.verdict is RegisterVerdict.UNDECIDED:
            reason = f"the search gave up after {found.positions} positions"
            self._add_undecided(Guarantee.REGISTERS, key, reason)

    def _judge_bank(self, key: bytes, of_key: list[Operation]) -> None:
        total = self._bank_total
        if total is None:
            most_common = most_common_total(of_key)
            if most_common is not None:
                total, count, reads = most_common
                self._notes.append(
                    f'the total of bank "{key.decode(errors="backslashreplace")}" is taken to be'
                    f" {total}, as {count} of {reads} reads say"
                )
        checker = partial(judge_bank, total=total or 0)
        if self._horizon_ns is not None:
            # A missing transfer can explain the balance of an account, but not a wrong total.
            bank_reads = [each for each in of_key if each.op is not OpKind.TRANSFER]
            if wrong_totals := checker(bank_reads):
                self._add_findings(Guarantee.BANKS, key, wrong_totals)
                return
        self._run_checker(checker, Guarantee.BANKS, key, of_key)

    def _judge_sessions(self, history: History, objects: dict[bytes, list[Operation]]) -> None:
        """Checks the session guarantees, and that reads match the revisions that they report."""
        with_receipts = [
            each
            for each in history.operations
            if each.receipt is not None and each.partition is not None and each.is_ok
        ]
        if not with_receipts:
            return
        sessions = len({(each.client, each.partition) for each in with_receipts})
        self._count_checked(Guarantee.SESSIONS, sessions, len(with_receipts))
        if self._limits.should_stop():
            self._add_undecided(Guarantee.SESSIONS, None, f"sessions: {_NO_TIME}")
        else:
            self._add_findings(Guarantee.SESSIONS, None, judge_sessions(history))
            for key in dict.fromkeys(each.key for each in with_receipts):
                of_key = objects.get(key, ())
                if _guarantee_for(of_key) is Guarantee.REGISTERS:
                    self._run_checker(judge_revisions, Guarantee.SESSIONS, key, of_key)

    def _judge_streams(self, history: History) -> None:
        streams = [each for each in history.operations if each.stream is not None]
        if not streams:
            return
        self._count_checked(Guarantee.STREAMS, len({each.key for each in streams}), len(streams))
        try:
            found = judge_streams(history.operations, self._limits.should_stop)
        except OutOfTime:
            self._add_undecided(Guarantee.STREAMS, None, f"streams: {_NO_TIME}")
            return
        self._add_findings(Guarantee.STREAMS, None, found.certain)
        if self._horizon_ns is None:
            self._add_findings(Guarantee.STREAMS, None, found.unexplained)
        elif found.unexplained:
            self._add_undecided(Guarantee.STREAMS, None, f"streams: {_MAYBE_TRUNCATED}")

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
        self._results[Guarantee.REGISTERS].violations += len(explained)
        self._findings[:0] = explained

    # Totals

    def _count_checked(self, guarantee: Guarantee, objects: int, operations: int) -> None:
        """Adds to the numbers of objects and operations that were checked for a guarantee."""
        self._results[guarantee].objects += objects
        self._results[guarantee].operations += operations

    def _add_findings(
        self, guarantee: Guarantee, key: bytes | None, findings: Sequence[Finding]
    ) -> None:
        """Counts `findings` as violations of a guarantee, and keeps the first few of them."""
        self._results[guarantee].violations += len(findings)
        some = findings[:_FINDINGS_PER_OBJECT_MAX]
        if len(self._findings) < _FINDINGS_KEPT_MAX:
            self._findings.extend([replace(finding, key=key) for finding in some])

    def _add_undecided(self, guarantee: Guarantee | None, key: bytes | None, reason: str) -> None:
        """Records that a key, or a whole check if `key` is None, could not be decided."""
        self._undecided_objects += 1
        if guarantee is not None:
            self._results[guarantee].undecided += 1
        if len(self._undecided) < _UNDECIDED_MAX:
            self._undecided.append(Undecided(key, reason))

    def judgement(self, operations: int) -> Judgement:
        """Returns the accumulated judgement."""
        promises = [each for each in self._results.values() if each.objects]
        return Judgement(
            operations=operations,
            guarantees=tuple(promises),
            findings=tuple(_interleave_by_key(self._findings)[:_FINDINGS_MAX]),
            violations=sum([each.violations for each in promises]),
            undecided=tuple(self._undecided),
            undecided_objects=self._undecided_objects,
            notes=tuple(self._notes[:_UNDECIDED_MAX]),
        )


def _interleave_by_key(findings: Iterable[Finding]) -> list[Finding]:
    """Sorts findings so that every key and guarantee appears once before any appears twice.

    Among findings of the same rank, those with several operations come first.
    """
    seen: Counter[tuple[str, bytes | None]] = Counter()
    ranked = []
    for finding in findings:
        kind = (finding.guarantee, finding.key)
        ranked.append((seen[kind], len(finding.operations) < 2, finding))
        seen[kind] += 1
    ranked.sort(key=lambda each: each[:2])
    return [finding for _turn, _is_single, finding in ranked]


def _incompatible_kinds_reason(kinds: Iterable[OpKind]) -> str:
    ops = ", ".join(sorted({kind.value for kind in kinds}))
    return f"no data type has all of these operations: {ops}"


def _guarantee_for(operations: Iterable[Operation]) -> Guarantee | None:
    """Returns the guarantee to check for a key with these operations.

    Returns None if they fit no kind of data, such as a register or a counter.
    """
    kinds = {each.op for each in operations}
    for guarantee, allowed in _KINDS_BY_GUARANTEE:
        if kinds <= allowed:
            return guarantee
    return None
