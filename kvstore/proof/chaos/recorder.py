"""Writes down a run as it goes on: operations as a history, all else as events.

Memory is bounded by what is under way; history.jsonl and events.jsonl grow line by line.
"""

from __future__ import annotations

import json
import time
from collections import Counter
from pathlib import Path
from typing import Final

from kvstore.errors import Fenced, PermissionDenied, Unauthenticated
from kvstore.proof.judge.history import History
from kvstore.proof.judge.operation import Ending, Kind, Operation
from kvstore.proof.workloads.session import Answer, Journal
from kvstore.proof.workloads.visitors import INVARIANT as PERMISSIONS

HISTORY_FILE: Final = "history.jsonl"
EVENTS_FILE: Final = "events.jsonl"
_SHUT_OUT: Final = (PermissionDenied.__name__, Unauthenticated.__name__)


class Recorder(Journal):
    """The two files of one run, in `folder`. Raises OSError."""

    def __init__(self, folder: Path) -> None:
        super().__init__(time.monotonic_ns)
        self._history = (folder / HISTORY_FILE).open("w", encoding="utf-8", newline="\n")
        self._events = (folder / EVENTS_FILE).open("w", encoding="utf-8", newline="\n")
        self.endings: Final[Counter[Ending]] = Counter()
        """Operations by how they ended."""
        self.reads: Final[Counter[str]] = Counter()
        """That were answered, by level of consistency."""
        self.errors: Final[Counter[str]] = Counter()
        """By the names of their classes."""
        self._told: Counter[str] = Counter()
        self._told_ns = self.now_ns()

    @property
    def operations(self) -> int:
        """That have ended."""
        return self.endings.total()

    def begin(self, operation: Operation, ttl_s: float | None) -> None:
        """See Journal. A key with a lifetime may end at any time from now on, as clocks may jump:
        that is a delete of which nobody hears the outcome."""
        if ttl_s is not None:
            end = Operation(
                operation.client,
                Kind.DELETE,
                operation.key,
                operation.invoked_ns,
                Ending.UNKNOWN,
            )
            self._write(end)

    def end(self, operation: Operation, answer: Answer, error: str | None) -> None:
        """See Journal."""
        self.endings[operation.outcome] += 1
        if operation.is_read and operation.is_ok:
            self.reads[operation.level] += 1
        # The fence of a lock is there to refuse writes.
        if error is not None and error != Fenced.__name__:
            self.errors[error] += 1
        if error in _SHUT_OUT:
            detail = f"client {operation.client} may do all, and is told {error}"
            self.event("violation", promise=PERMISSIONS, detail=detail)
        self._write(operation)

    def _write(self, operation: Operation) -> None:
        for line in History([operation]).lines():
            self._history.write(line + "\n")

    def event(self, event: str, at_ns: int | None = None, **fields: object) -> None:
        """Something happened to the cluster, now or at `at_ns`."""
        record = {"at_ns": self.now_ns() if at_ns is None else at_ns, "event": event, **fields}
        self._events.write(json.dumps(record, ensure_ascii=False) + "\n")

    def tell_errors(self) -> None:
        """Writes down how many errors there were of each kind since this was last called."""
        for kind, count in self.errors.items():
            since = count - self._told[kind]
            if since:
                self.event("error", self._told_ns, kind=kind, count=since)
        self._told = Counter(self.errors)
        self._told_ns = self.now_ns()

    def flush(self) -> None:
        """Lets others read all that was recorded."""
        self._history.flush()
        self._events.flush()

    def close(self) -> None:
        """Nothing more comes."""
        self._history.close()
        self._events.close()
