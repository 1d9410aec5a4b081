"""A gateway's counters, for INFO and for its metrics."""

import copy
import secrets
import time
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from kvstore.gateways.redis.core.command import CommandCall


@dataclass(slots=True)
class GatewayStatistics:
    """Totals since the gateway started."""

    started_s: float = field(default_factory=time.monotonic)
    run_id: str = field(default_factory=lambda: secrets.token_hex(20))
    connections: int = 0
    rejected_connections: int = 0
    dropped_connections: int = 0
    """Connections that the gateway closed because of a limit, a protocol error or lost messages."""
    input_bytes: int = 0
    output_bytes: int = 0
    calls: Counter[str] = field(default_factory=Counter)
    """The number of calls, by command name."""
    microseconds: Counter[str] = field(default_factory=Counter)
    """The duration of calls, by command name, without the time for which they were blocked."""
    errors: Counter[str] = field(default_factory=Counter)
    """The number of errors, by error code, such as TRYAGAIN."""
    hits: int = 0
    """The keys that read-only commands have found."""
    misses: int = 0
    transactions: int = 0
    """The number of transaction attempts, including attempts that conflicted."""
    conflicts: int = 0
    observe: Callable[[float, int], None] = lambda _took_s, _commands: None
    """A callback for the duration of commands that ran together, except blocking commands."""
    _second: int = 0
    _calls_in_second: int = 0
    _calls_in_previous_second: int = 0

    @property
    def calls_per_second(self) -> int:
        """The number of calls that ended in the last whole second."""
        self._advance()
        return self._calls_in_previous_second

    def count_lookups(self, hits: int, misses: int) -> None:
        """Counts the keys that a read-only command has found, and those that it has not."""
        self.hits += hits
        self.misses += misses

    def count_duration(self, calls: Sequence[CommandCall], took_s: float) -> int:
        """Divides `took_s` among `calls`, which ran together. Returns a share in microseconds."""
        share_us = int(took_s * 1_000_000) // len(calls)
        for call in calls:
            self.microseconds[call.command.name] += share_us
        self._advance()
        self._calls_in_second += len(calls)
        return share_us

    def totals(self) -> GatewayStatistics:
        """Returns a copy that keeps the current totals."""
        totals = copy.copy(self)
        totals.calls, totals.microseconds = self.calls.copy(), self.microseconds.copy()
        totals.errors = self.errors.copy()
        return totals

    def _advance(self) -> None:
        second = int(time.monotonic())
        if second != self._second:
            is_next = second == self._second + 1
            self._calls_in_previous_second = self._calls_in_second if is_next else 0
            self._second, self._calls_in_second = second, 0
