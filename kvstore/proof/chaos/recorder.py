"""Records a run as it happens: operations in history.jsonl, everything else in events.jsonl.

Both files grow line by line, so only operations in flight and the last writes of keys with a TTL
take memory.
"""

import json
import time
from collections import Counter
from pathlib import Path
from typing import Final

from kvstore.errors import PermissionDenied, Unauthenticated
from kvstore.proof.judge.history import History
from kvstore.proof.judge.judgement import Guarantee
from kvstore.proof.judge.operation import Operation, OpKind, OpOutcome
from kvstore.proof.workloads.early_expiry import PROMISE as NO_EARLY_EXPIRY
from kvstore.proof.workloads.early_expiry import EarlyExpiryChecker
from kvstore.proof.workloads.probe_users import INVARIANT as PERMISSIONS
from kvstore.proof.workloads.session import OperationJournal, RecordedResult

HISTORY_FILE: Final = "history.jsonl"
EVENTS_FILE: Final = "events.jsonl"
_AUTH_ERRORS: Final = (PermissionDenied.__name__, Unauthenticated.__name__)


class ChaosRecorder(OperationJournal):
    """Writes the history and the events of one run into `folder`. Raises OSError."""

    def __init__(self, folder: Path) -> None:
        super().__init__(time.monotonic_ns)
        self._history = (folder / HISTORY_FILE).open("w", encoding="utf-8", newline="\n")
        self._events = (folder / EVENTS_FILE).open("w", encoding="utf-8", newline="\n")
        self.outcomes: Final[Counter[OpOutcome]] = Counter()
        """The number of operations, by outcome."""
        self.errors: Final[Counter[str]] = Counter()
        """The number of exceptions that operations raised, by class name."""
        self.expiries: Final = EarlyExpiryChecker()
        self._recorded_errors: Counter[str] = Counter()
        self._errors_recorded_ns = self.now_ns()

    @property
    def operations(self) -> int:
        """The number of operations that have ended."""
        return self.outcomes.total()

    def begin(self, operation: Operation, ttl_s: float | None) -> None:
        """Records the future expiry of the key, if the starting `operation` sets a TTL.

        The history shows the expiry as a delete of unknown outcome, which may take effect at any
        time from now on. `expiries` checks that the key does not expire early.
        """
        if ttl_s is not None:
            self.expiries.begin_write(operation, ttl_s)
            end = Operation(
                operation.client,
                OpKind.DELETE,
                operation.key,
                operation.invoked_ns,
                OpOutcome.UNKNOWN,
            )
            self._write(end)

    def end(self, operation: Operation, result: RecordedResult, error: str | None) -> None:
        """Counts a completed operation and writes it to the history.

        `error` is the class name of its exception, if any. An auth error is recorded as a
        violation, because the load's clients have all permissions. So is an early expiry.
        """
        self.outcomes[operation.outcome] += 1
        if error is not None:
            self.errors[error] += 1
        if error in _AUTH_ERRORS:
            detail = f"client {operation.client} has all permissions, but got {error}"
            self.event("violation", promise=PERMISSIONS, detail=detail)
        if early := self.expiries.end(operation):
            self.event("violation", promise=NO_EARLY_EXPIRY, detail=early)
        self._write(operation)

    def count_check(self, guarantee: Guarantee, operations: int) -> None:
        """Records that a workload has checked `guarantee` on one object, by these `operations`."""
        self.event("checked", promise=guarantee.value, objects=1, operations=operations)

    def miss_check(self, guarantee: Guarantee, began_ns: int) -> None:
        """Records that, since `began_ns`, the cluster was too slow for a check of `guarantee`."""
        self.event("unchecked", promise=guarantee.value, began_ns=began_ns)

    def _write(self, operation: Operation) -> None:
        for line in History([operation]).lines():
            self._history.write(line + "\n")

    def event(self, event: str, at_ns: int | None = None, **fields: object) -> None:
        """Appends an event to events.jsonl, with the time `at_ns` or else the current time."""
        record = {"at_ns": self.now_ns() if at_ns is None else at_ns, "event": event, **fields}
        self._events.write(json.dumps(record, ensure_ascii=False) + "\n")

    def record_error_counts(self) -> None:
        """Records the number of errors of each kind since the last call."""
        for kind, count in self.errors.items():
            since = count - self._recorded_errors[kind]
            if since:
                self.event("error", self._errors_recorded_ns, kind=kind, count=since)
        self._recorded_errors = Counter(self.errors)
        self._errors_recorded_ns = self.now_ns()

    def flush(self) -> None:
        """Flushes both files, so that other processes can read them."""
        self._history.flush()
        self._events.flush()

    def close(self) -> None:
        """Records how many reads have checked TTLs, and closes both files."""
        if (checked := self.expiries.checked).objects:
            counts = {"objects": checked.objects, "operations": checked.operations}
            self.event("checked", None, promise=NO_EARLY_EXPIRY, **counts)
        self._history.close()
        self._events.close()
