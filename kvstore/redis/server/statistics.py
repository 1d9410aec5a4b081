"""A gateway's counters, for INFO and for its metrics."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field


@dataclass(slots=True)
class GatewayStatistics:
    """Totals since the gateway started."""

    started_s: float = field(default_factory=time.monotonic)
    connections: int = 0
    rejected_connections: int = 0
    dropped_connections: int = 0
    """Connections that the gateway closed because of a limit, a protocol error or lost messages."""
    calls: Counter[str] = field(default_factory=Counter)
    """The number of calls, by command name."""
    errors: Counter[str] = field(default_factory=Counter)
    """The number of errors, by error code, such as TRYAGAIN."""
    transactions: int = 0
    """The number of transaction attempts, including attempts that conflicted."""
    conflicts: int = 0
    observe: Callable[[float, int], None] = lambda _took_s, _commands: None
    """A callback for the duration of commands that ran together, except blocking commands."""
