"""Reads the directory of a chaos run: run.json and events.jsonl
(docs/reference/format-chaos-run.md).

The history beside them is read by `kvstore.proof.judge.history`.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from kvstore.errors import ConfigurationError
from kvstore.proof.judge import fields
from kvstore.proof.judge.fields import JsonObject
from kvstore.proof.judge.finding import Finding

RUN_NAME: Final = "run.json"
EVENTS_NAME: Final = "events.jsonl"
HISTORY_NAME: Final = "history.jsonl"

_FORMAT: Final = 1
_BYTES_MAX: Final = 1 << 20
"""The maximum size of run.json."""
_STATES: Final = ("running", "down", "paused")
NS_PER_S: Final = 1_000_000_000

EXPECTED_ERRORS: Final = frozenset(
    {"TransactionConflict", "LockTimeout", "Fenced", "ReadOnly", "Cancelled"}
)
"""What the workloads cause themselves, even without faults: clients compete for keys and locks,
make keys read-only, and cancel calls."""


@dataclass(frozen=True, slots=True)
class RunInfo:
    """The content of run.json."""

    command: tuple[str, ...]
    """The command line that repeats the run."""
    version: str
    seed: int
    target: str
    workloads: tuple[str, ...]
    faults: tuple[str, ...]
    clients: int
    duration_s: float
    """The requested duration. The run may have been interrupted earlier."""
    election_timeout_ms: int
    nodes: tuple[str, ...]
    started_ns: int
    ended_ns: int
    interrupted: bool
    bank_total: int | None
    """The total of each bank's accounts, if known."""
    trouble: str | None = None
    """Why the run failed: for example, the cluster did not recover."""
    read_back: bool | None = None
    """Whether all keys were read at the end. None if the release did not record that."""

    @property
    def length_s(self) -> float:
        """The actual duration of the run."""
        return (self.ended_ns - self.started_ns) / NS_PER_S

    def second_of(self, at_ns: int) -> float:
        """Converts `at_ns` to seconds since the start of the run."""
        return (at_ns - self.started_ns) / NS_PER_S


@dataclass(frozen=True, slots=True)
class RecordedService:
    """How the cluster served during a fault. Counts begin `settle_ms` after the fault did."""

    settle_ms: float
    bound_ms: float
    requests: int
    failed: int
    """The requests that did not succeed within `bound_ms`."""
    slowest_ms: float
    failed_while_settling: int


@dataclass(slots=True)
class RecordedFault:
    """A fault of a chaos run, as events.jsonl records it, with its recovery times."""

    id: int
    kind: str
    targets: tuple[str, ...]
    detail: str
    begin_ns: int
    end_ns: int | None = None
    """None if the fault was still active when the run ended."""
    after_begin_ms: float | None = None
    """The time from its start until all partitions accepted writes again, if observed."""
    after_end_ms: float | None = None
    """The time from its end until all partitions accepted writes again, if observed."""
    service: RecordedService | None = None
    """None unless the fault lasted, and spared a majority."""


@dataclass(frozen=True, slots=True)
class LeadersEvent:
    """How many partitions each node led from `at_ns` on."""

    at_ns: int
    counts: dict[str, int]
    changes: int
    """The leader changes since the previous event or, if not recorded, a lower bound."""


@dataclass(frozen=True, slots=True)
class NodeStateEvent:
    """The state of a node's process from `at_ns` on."""

    at_ns: int
    node: str
    state: str
    """One of running, down and paused."""


@dataclass(frozen=True, slots=True)
class UnreachableEvent:
    """The nodes that did not respond to the run's observer from `at_ns` on."""

    at_ns: int
    nodes: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class ErrorsEvent:
    """How often clients got one kind of error in the second from `at_ns` on."""

    at_ns: int
    kind: str
    count: int


@dataclass(frozen=True, slots=True)
class CheckEvent:
    """Objects on which a workload has checked a guarantee during the run."""

    promise: str
    objects: int
    operations: int


@dataclass(frozen=True, slots=True)
class MissedCheckEvent:
    """A period in which the cluster was too slow for a workload's check of a guarantee."""

    promise: str
    began_ns: int
    ended_ns: int


@dataclass(slots=True)
class RunEvents:
    """The content of events.jsonl, with each kind of event sorted by time."""

    faults: list[RecordedFault] = field(default_factory=list)
    leaders: list[LeadersEvent] = field(default_factory=list)
    states: list[NodeStateEvent] = field(default_factory=list)
    unreachable: list[UnreachableEvent] = field(default_factory=list)
    errors: list[ErrorsEvent] = field(default_factory=list)
    conflicts: list[ErrorsEvent] = field(default_factory=list)
    """The errors of the kinds in `EXPECTED_ERRORS`, which are not in `errors`."""
    violations: list[Finding] = field(default_factory=list)
    """Responses that violate a guarantee on their own, regardless of the rest of the history."""
    checks: list[CheckEvent] = field(default_factory=list)
    missed_checks: list[MissedCheckEvent] = field(default_factory=list)
    versions: dict[str, list[str]] = field(default_factory=dict)
    """The versions that each node reported, in order. Runs before 0.10.0 did not record them."""
    omissions: list[str] = field(default_factory=list)
    """Sentences that say what the run was asked for and did not do, and why."""

    def describe_versions(self) -> str:
        """Returns the nodes' versions, such as "0.9.0 (n1), 0.9.0 then 0.10.0 (n2, n3)"."""
        nodes: dict[str, list[str]] = {}
        for node, versions in sorted(self.versions.items()):
            nodes.setdefault(" then ".join(versions), []).append(node)
        groups = [f"{version} ({', '.join(names)})" for version, names in nodes.items()]
        return ", ".join(groups) or "unknown"


def read_run(directory: Path) -> RunInfo:
    """Reads run.json. Raises OSError, or ConfigurationError naming the file, field and value."""
    path = directory / RUN_NAME
    if not path.exists():
        raise ConfigurationError(
            f"{directory} holds no {RUN_NAME}: it is not the directory of a chaos run"
        )
    with path.open("rb") as file:
        content = file.read(_BYTES_MAX + 1)
    try:
        if len(content) > _BYTES_MAX:
            raise ValueError(f"larger than {_BYTES_MAX} bytes")
        return _run_info(fields.parse_object(content))
    except ValueError as problem:
        raise ConfigurationError(f"{path}: {problem}") from problem


def _run_info(record: JsonObject) -> RunInfo:
    version = fields.integer(record, "format")
    if version != _FORMAT:
        raise ValueError(f"format is {version}; this version of kvstore reads {_FORMAT}")
    info = RunInfo(
        command=fields.texts(record, "command"),
        version=fields.text(record, "version"),
        seed=fields.integer(record, "seed"),
        target=fields.text(record, "target"),
        workloads=fields.texts(record, "workloads"),
        faults=fields.texts(record, "faults"),
        clients=fields.integer(record, "clients"),
        duration_s=fields.number(record, "duration_s"),
        election_timeout_ms=fields.integer(record, "election_timeout_ms"),
        nodes=fields.texts(record, "nodes"),
        started_ns=fields.integer(record, "started_ns"),
        ended_ns=fields.integer(record, "ended_ns"),
        interrupted=fields.boolean(record, "interrupted"),
        bank_total=fields.optional(fields.integer, record, "bank_total"),
        trouble=fields.optional(fields.text, record, "trouble"),
        read_back=fields.optional(fields.boolean, record, "read_back"),
    )
    if info.ended_ns < info.started_ns:
        raise ValueError(f"ended_ns is {info.ended_ns}, before started_ns {info.started_ns}")
    if info.election_timeout_ms == 0:
        raise ValueError("election_timeout_ms is 0; it has to be positive")
    return info


def read_events(directory: Path) -> RunEvents:
    """Reads events.jsonl, if it exists. Raises OSError or ConfigurationError."""
    path = directory / EVENTS_NAME
    if not path.exists():
        return RunEvents()
    with path.open("rb") as file:
        return parse_events(fields.bounded_lines(file, str(path)), str(path), may_be_torn=True)


def parse_events(
    lines: Iterable[str | bytes], name: str, *, may_be_torn: bool = False
) -> RunEvents:
    """Parses JSON lines, ignoring blank lines and unknown kinds of event.

    With `may_be_torn`, an invalid last line without a line ending is ignored too.
    """
    reader = _EventCollector()
    for number, line in enumerate(lines, 1):
        if line.isspace():
            continue
        try:
            reader.add(fields.parse_object(line))
        except ValueError as problem:
            if may_be_torn and line[-1:] not in ("\n", b"\n"):
                continue
            raise ConfigurationError(f"{name}, line {number}: {problem}") from problem
    return reader.finish()


class _EventCollector:
    """Collects events, and joins those that belong to the same fault."""

    def __init__(self) -> None:
        self._events = RunEvents()
        self._by_id: dict[int, RecordedFault] = {}

    def add(self, record: JsonObject) -> None:
        """Adds one parsed line of events.jsonl. Raises ValueError for an invalid field."""
        at_ns, events = fields.integer(record, "at_ns"), self._events
        match fields.text(record, "event"):
            case "fault-begins":
                self._add_fault(record, at_ns)
            case "fault-ends":
                self._find_fault(record).end_ns = at_ns
            case "recovered":
                self._add_recovery(record)
            case "service":
                self._find_fault(record).service = RecordedService(
                    settle_ms=fields.number(record, "settle_ms"),
                    bound_ms=fields.number(record, "bound_ms"),
                    requests=fields.integer(record, "requests"),
                    failed=fields.integer(record, "failed"),
                    slowest_ms=fields.number(record, "slowest_ms"),
                    failed_while_settling=fields.integer(record, "failed_while_settling"),
                )
            case "leaders":
                self._add_leaders(record, at_ns)
            case "node":
                state = fields.one_of(record, "state", _STATES)
                events.states.append(NodeStateEvent(at_ns, fields.text(record, "node"), state))
            case "unreachable":
                events.unreachable.append(UnreachableEvent(at_ns, fields.texts(record, "nodes")))
            case "version":
                versions = events.versions.setdefault(fields.text(record, "node"), [])
                versions.append(fields.text(record, "version"))
            case "omitted":
                events.omissions.append(fields.text(record, "detail"))
            case "violation":
                promise, detail = fields.text(record, "promise"), fields.text(record, "detail")
                events.violations.append(Finding(promise, detail, ()))
            case "checked" | "unchecked":
                self._add_check(record, at_ns)
            case "error":
                kind, count = fields.text(record, "kind"), fields.integer(record, "count")
                into = events.conflicts if kind in EXPECTED_ERRORS else events.errors
                into.append(ErrorsEvent(at_ns, kind, count))

    def _add_check(self, record: JsonObject, at_ns: int) -> None:
        promise = fields.text(record, "promise")
        if fields.text(record, "event") == "checked":
            counts = fields.integer(record, "objects"), fields.integer(record, "operations")
            self._events.checks.append(CheckEvent(promise, *counts))
        else:
            missed = MissedCheckEvent(promise, fields.integer(record, "began_ns"), at_ns)
            self._events.missed_checks.append(missed)

    def _add_fault(self, record: JsonObject, at_ns: int) -> None:
        fault = RecordedFault(
            id=fields.integer(record, "id"),
            kind=fields.text(record, "fault"),
            targets=fields.texts(record, "targets"),
            detail=fields.optional(fields.text, record, "detail") or "",
            begin_ns=at_ns,
        )
        if fault.id in self._by_id:
            raise ValueError(f"id is {fault.id}, which another fault has")
        self._by_id[fault.id] = fault
        self._events.faults.append(fault)

    def _find_fault(self, record: JsonObject) -> RecordedFault:
        number = fields.integer(record, "id")
        fault = self._by_id.get(number)
        if fault is None:
            raise ValueError(f"id is {number}, and no fault with it has begun")
        return fault

    def _add_leaders(self, record: JsonObject, at_ns: int) -> None:
        counts = fields.counts(record, "leaders")
        changes = fields.optional(fields.integer, record, "changes")
        if changes is None:
            before = self._events.leaders[-1].counts if self._events.leaders else counts
            gains = [count - before.get(node, 0) for node, count in counts.items()]
            changes = sum([gain for gain in gains if gain > 0])
        self._events.leaders.append(LeadersEvent(at_ns, counts, changes))

    def _add_recovery(self, record: JsonObject) -> None:
        fault, after_ms = self._find_fault(record), fields.number(record, "after_ms")
        if fields.one_of(record, "since", ("begin", "end")) == "begin":
            fault.after_begin_ms = after_ms
        else:
            fault.after_end_ms = after_ms

    def finish(self) -> RunEvents:
        """Returns all events, sorted by time."""
        events = self._events
        events.faults.sort(key=lambda each: each.begin_ns)
        events.leaders.sort(key=lambda each: each.at_ns)
        events.states.sort(key=lambda each: each.at_ns)
        events.unreachable.sort(key=lambda each: each.at_ns)
        events.errors.sort(key=lambda each: each.at_ns)
        events.conflicts.sort(key=lambda each: each.at_ns)
        return events
