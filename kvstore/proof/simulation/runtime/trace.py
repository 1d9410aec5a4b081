"""The trace of a run: a hash of all events, the latest events, and optionally a file.

Two runs of one seed are identical if their hashes are equal.
"""

import json
import traceback
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final, NamedTuple, TextIO

from xxhash import xxh3_64

from kvstore.proof.judge.finding import Violation

TraceField = str | int | float | None

RING_EVENTS: Final = 2_000
"""The number of recent events that are kept for a failure report."""
_HASH_BATCH_EVENTS: Final = 256
"""Events are hashed in batches of this size; hashing them one by one takes twice as long."""


_FREQUENT_KINDS: Final = frozenset({"round", "send", "receive", "persisted", "call", "flush"})


class TraceEvent(NamedTuple):
    """One event in a run's trace. `fields` distinguishes it from other events of its kind."""

    now_ns: int
    kind: str
    fields: tuple[TraceField, ...]

    def __str__(self) -> str:
        words = " ".join(str(field) for field in self.fields if field is not None)
        return f"{self.now_ns / 1e9:10.6f}  {self.kind:<9} {words}"


class RunTrace:
    """Hashes the events of one run, keeps the latest ones, and optionally writes all to a file."""

    __slots__ = ("_digest", "_digested", "_digested_at_once", "_file", "_recent", "_undigested")

    def __init__(self, file: TextIO | None = None) -> None:
        self._digest = xxh3_64()
        # Plain tuples, because most events are never read.
        self._recent: deque[tuple[int, str, tuple[TraceField, ...]]] = deque(maxlen=RING_EVENTS)
        self._undigested: list[tuple[int, str, tuple[TraceField, ...]]] = []
        self._file = file
        self._digested_at_once = _HASH_BATCH_EVENTS if file is None else 1
        self._digested = 0

    def record(self, now_ns: int, kind: str, fields: tuple[TraceField, ...]) -> None:
        """Records an event. All of its fields must be determined by the seed."""
        undigested = self._undigested
        undigested.append((now_ns, kind, fields))
        if len(undigested) >= self._digested_at_once:
            self._digest_all()

    def _digest_all(self) -> None:
        events = self._undigested
        self._digest.update("".join(map(repr, events)).encode())
        self._digested += len(events)
        self._recent.extend(events)
        if self._file is not None:
            for event in events:
                self._write(self._file, TraceEvent(*event))
        events.clear()

    def log(self, now_ns: int, kind: str, *fields: TraceField) -> None:
        """Records a message for human readers, such as a log line, without hashing it."""
        self._digest_all()
        event = TraceEvent(now_ns, kind, fields)
        self._recent.append(event)
        if self._file is not None:
            self._write(self._file, event)

    @staticmethod
    def _write(file: TextIO, event: TraceEvent) -> None:
        line = {"time_s": event.now_ns / 1e9, "event": event.kind, "fields": event.fields}
        file.write(json.dumps(line) + "\n")

    @property
    def events(self) -> int:
        """The number of hashed events so far."""
        return self._digested + len(self._undigested)

    @property
    def hash(self) -> str:
        """The hash of all events so far, in hexadecimal."""
        self._digest_all()
        return self._digest.hexdigest()

    @property
    def recent(self) -> list[TraceEvent]:
        """The last RING_EVENTS events."""
        self._digest_all()
        return [TraceEvent(*event) for event in self._recent]


@dataclass(frozen=True, slots=True)
class RunFailure:
    """An invariant that was violated in a run."""

    invariant: str
    detail: str
    cause: str
    """The traceback of the unhandled error behind the failure, or empty if there was none."""
    recent: tuple[TraceEvent, ...]
    """The last events before the failure."""

    @classmethod
    def from_exception(cls, problem: Exception, recent: Iterable[TraceEvent]) -> RunFailure:
        """Describes the exception that ended the run, which is usually a Violation."""
        cause: BaseException | None = problem
        invariant, detail = "the simulation runs", repr(problem)
        if isinstance(problem, Violation):
            cause, invariant, detail = problem.__cause__, problem.invariant, problem.detail
        lines = [] if cause is None else traceback.format_exception(cause)
        return cls(invariant, detail, "".join(lines), tuple(recent))

    def notable_events(self, count: int) -> list[TraceEvent]:
        """Returns the last `count` events, without frequent kinds such as peer messages."""
        return [event for event in self.recent if event.kind not in _FREQUENT_KINDS][-count:]


@dataclass(frozen=True, slots=True)
class SeedReport:
    """The result of simulating one seed: its trace hash, its counts, and any failure."""

    seed: int
    profile: str
    shape: str
    hash: str
    """The hash of the trace, which is always the same for the same seed."""
    events: int
    virtual_s: float
    operations: dict[str, int]
    """The number of judged operations, by outcome."""
    faults: dict[str, int]
    """The number of injected faults, by kind."""
    undecided: int
    """Keys that the judge could not decide within its bounds."""
    failure: RunFailure | None = None
    meetings: dict[str, int] = field(default_factory=dict)
    """How often concurrent calls of the mixed workload used each pair of features on one key."""
