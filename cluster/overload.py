"""Decides whether a node is overloaded, and how much new work may begin meanwhile.

A node's *delay* is the time that a small call takes there, as far as its busy event loop explains
that. So slow disks, distant peers and a partition without a majority cause no delay, because fewer
calls would not help with those. A node whose delay exceeds OVERLOAD_S is *overloaded*.

An overloaded node issues *tickets*, each of which lets a client begin one transaction, listing or
wait for a lock. The node issues one *window* of tickets in the time of one delay. So the rate falls
as soon as calls queue up, and the work in progress stays about level. The window itself changes
slowly, until the delay is near TARGET_S. Clients also earn tickets by work that was served
(client/dispatch/tickets.py).

Nodes decide what is an overload, and clients do not guess. A client that judged by the time of its
calls would take distance, a slow disk or a failover for an overload, and would hold work back in
vain. So a busy node reports its delay, and only that report lengthens the client's timers
(client/transport/node_health.py). A node that is silent reports nothing, and is left as quickly as
ever.
"""

from collections import deque
from math import ceil
from typing import Final, NamedTuple

OVERLOAD_S: Final = 0.5
TARGET_S: Final = 0.45
TARGET_S_MIN: Final = 0.1
_DELAYS_PER_WORK: Final = 6
"""A transaction across partitions takes about four delays. So the target falls, down to
TARGET_S_MIN, if the work that gets tickets has less time than this many."""
DELAY_S_MIN: Final = 0.05
"""A shorter delay counts as none."""
CALM_S: Final = 1.0
"""An overload ends once the delay has been below OVERLOAD_S this long, or below TARGET_S_MIN while
clients wait. The delay of overloaded peers then counts too, because their leaders may move here."""
REQUEST_S_MAX: Final = 5.0
"""The longest wait of one request for tickets. A client with more time then asks again."""
_TURNS_PER_CALL_MIN: Final = 4
_TURNS_PER_CALL_MAX: Final = 20
"""A call takes this many turns of the event loop. It spends any further time on disks and links."""
_CALLS_MIN: Final = 4
"""With fewer recent calls, something else keeps the process busy."""
_LAG_S_MIN: Final = DELAY_S_MIN / _TURNS_PER_CALL_MAX
_TICKS: Final = 6
"""The delay is estimated from this many ticks."""
_OPERATIONS_PER_TICKET: Final = 8
"""A guess for the first window. A lock takes two operations, and a listing one per partition."""
_WINDOW_MIN: Final = 1.0
_KEYS_PER_TICKET: Final = 64
"""Bulk writes need no ticket, and would take all the capacity that a smaller window frees. So the
window keeps one ticket for this many keys that are read or written."""
_READ_KEYS_MAX: Final = 512
"""No more reads count for that, or transactions that read many keys would open their own window."""
_GRANTS_PER_WINDOW: Final = 3
_GAIN_PER_S: Final = 0.7
"""A ticket causes work for a second or more, so faster corrections would overshoot."""
_ERROR_MAX: Final = 2.5
_STEP_S_MAX: Final = 0.5


class LoadSample(NamedTuple):
    """What a process sees at one of its ticks."""

    now_s: float
    lag_s: float
    """How late the tick is."""
    has_work: bool
    """Whether the process has left work for its next turn, as it does to keep turns short."""
    open_calls: int
    ended_calls: int
    """The small calls that have begun and not ended, and all that have ended so far."""


class DelayEstimate:
    """Estimates the delay of a process from its last ticks."""

    def __init__(self) -> None:
        self.delay_s = 0.0
        self.is_busy = False
        """Whether one of the last ticks was late, or found work."""
        self._samples: deque[LoadSample] = deque(maxlen=_TICKS)

    def needs_sample(self, lag_s: float, has_work: bool) -> bool:
        """Returns False for a tick that cannot change the delay, because the process is idle."""
        return self.is_busy or has_work or lag_s >= _LAG_S_MIN

    def record(self, sample: LoadSample) -> None:
        """Updates the delay."""
        samples = self._samples
        samples.append(sample)
        lags_s = [max(0.0, each.lag_s) for each in samples]
        backlogs = sum([each.has_work for each in samples])
        self.is_busy = len(samples) < _TICKS or max(lags_s) >= _LAG_S_MIN or backlogs > 0
        # A single pause is no load. Two late ticks in a row show a burst sooner than the mean does.
        lag_s = (sum(lags_s) - max(lags_s)) / (_TICKS - 1)
        burst_lag_s = min(lags_s[-2:]) if len(lags_s) > 1 else 0.0
        # Before a request is read, it waits in its socket for about one turn.
        delay_s = lag_s + self._call_s()
        if backlogs < _TICKS - 1:
            delay_s = min(delay_s, _TURNS_PER_CALL_MAX * lag_s)
        delay_s = max(delay_s, _TURNS_PER_CALL_MIN * burst_lag_s)
        calls = sample.open_calls + sample.ended_calls - samples[0].ended_calls
        self.delay_s = delay_s if delay_s >= DELAY_S_MIN and calls >= _CALLS_MIN else 0.0
        if not self.is_busy:
            samples.clear()

    def _call_s(self) -> float:
        """Returns how long the open calls need at the recent rate (Little's law). Unlike the times
        of calls that have ended, this shows a growing queue at once."""
        first, last = self._samples[0], self._samples[-1]
        open_calls = sum([each.open_calls for each in self._samples]) / len(self._samples)
        ended = last.ended_calls - first.ended_calls
        return open_calls * (last.now_s - first.now_s) / max(ended, open_calls / _TICKS, 1.0)


class Served(NamedTuple):
    """What a process has served so far."""

    keys: int
    """The keys that were read or written, not counting scans."""
    pages: int
    read_keys: int = 0
    """Those of the `keys` that were read."""


class _Rate:
    """The recent increase of a counter, per second."""

    def __init__(self) -> None:
        self._total = 0
        self._per_s = 0.0

    def update(self, total: int, elapsed_s: float) -> float:
        added, self._total = total - self._total, total
        self._per_s += (added / elapsed_s - self._per_s) * min(1.0, elapsed_s / _STEP_S_MAX)
        return self._per_s


class TicketRate:
    """Tracks whether a process is overloaded, and how many tickets it may issue now."""

    def __init__(self) -> None:
        self.is_overloaded = False
        self._window = _WINDOW_MIN
        self._available = 0.0
        """The unused tickets of the last few delays, for a batch of work. Negative after a grant
        that has drawn on the next ticks."""
        self._last_s = self._calm_from_s = 0.0
        self._target_s = TARGET_S
        self._keys, self._read_keys, self._pages = _Rate(), _Rate(), _Rate()

    def tick(
        self, now_s: float, own_s: float, peers_s: float, served: Served, *, has_waiters: bool
    ) -> None:
        """Adjusts the window, and adds the tickets for the time since the last tick.

        `own_s` is the delay of this process, and `peers_s` the longest of its overloaded peers. The
        longer one counts, because work with one node's ticket calls the other nodes too.
        """
        delay_s = max(own_s, peers_s)
        elapsed_s, self._last_s = max(now_s - self._last_s, 1e-6), now_s
        step_s = min(elapsed_s, _STEP_S_MAX)
        keys = self._keys.update(served.keys, elapsed_s) * self._target_s
        window_max = keys + self._pages.update(served.pages, elapsed_s) * self._target_s
        error = min(_ERROR_MAX, max(1 / _ERROR_MAX, self._target_s / max(delay_s, DELAY_S_MIN)))
        if not self.is_overloaded:
            self._window, self._target_s = window_max / _OPERATIONS_PER_TICKET, TARGET_S
        elif error < 1 or (has_waiters and self._window < window_max):
            self._window *= error ** (_GAIN_PER_S * step_s)
        read_keys = self._read_keys.update(served.read_keys, elapsed_s) * self._target_s
        bulk_keys = keys - max(0.0, read_keys - _READ_KEYS_MAX)
        self._window = max(_WINDOW_MIN, bulk_keys / _KEYS_PER_TICKET, self._window)
        if own_s > OVERLOAD_S or (has_waiters and delay_s >= TARGET_S_MIN):
            self._calm_from_s = now_s + CALM_S
        self.is_overloaded = now_s < self._calm_from_s
        per_s = self._window / max(delay_s, self._target_s / _ERROR_MAX)
        saved_max = _DELAYS_PER_WORK * self._window if self.is_overloaded else 0.0
        self._available = min(saved_max, self._available) + per_s * step_s

    def is_crowded(self, requests: int) -> bool:
        """Returns whether more `requests` wait than can get tickets in the next few delays."""
        return requests > _DELAYS_PER_WORK * max(self._window, _GRANTS_PER_WINDOW)

    def take(self, wanted: int, work_s: float) -> int:
        """Returns how many of `wanted` tickets a client gets now.

        The client's work must end within `work_s`.
        """
        if not self.is_overloaded:
            return wanted
        if self._available <= 0:
            return 0
        fitting_s = min(TARGET_S, max(TARGET_S_MIN, work_s / _DELAYS_PER_WORK))
        self._target_s += (fitting_s - self._target_s) / 8
        granted = min(wanted, ceil(max(self._available, self._window / _GRANTS_PER_WINDOW)))
        self._available -= granted
        return granted
