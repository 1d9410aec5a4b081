"""Virtual time: a single queue of future events for all processes of a run.

Nothing blocks and nothing runs concurrently. Time stands still while a callback runs, and then
jumps to the next event. Events that are due at the same time run in the order in which they were
scheduled, so the seed alone determines a run.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from heapq import heapify, heappop, heappush
from random import Random
from typing import Final, Protocol

from kvstore.proof.judge.finding import Violation
from kvstore.proof.simulation.runtime.trace import RunTrace, TraceField

NS_PER_S: Final = 1_000_000_000
_CALLBACKS_PER_INSTANT_MAX: Final = 100_000
"""More callbacks than this in one instant of virtual time count as a livelock."""

Callback = Callable[[], object]


class SimulatedProcess(Protocol):
    """A simulated process. Its clock may jump, and it is disposed of when the run ends."""

    def dispose(self) -> None:
        """Ends the process, and cleans up whatever the process left behind."""
        ...


class ScheduledEvent:
    """The base class of the events in the simulation's queue: timers and process callbacks."""

    __slots__ = ()

    def belongs_to(self, process: SimulatedProcess) -> bool:
        """Returns whether the event belongs to `process`."""
        return False

    def run(self) -> None:
        """Runs the event, unless it was cancelled or its process is paused or dead."""
        raise NotImplementedError


class Timer(ScheduledEvent):
    """A cancellable event that belongs to no process."""

    __slots__ = ("callback",)

    def __init__(self, callback: Callback) -> None:
        self.callback: Callback | None = callback

    def run(self) -> None:
        """Calls the callback outside any event loop, unless it was cancelled."""
        if self.callback is not None:
            asyncio._set_running_loop(None)
            self.callback()

    def cancel(self) -> None:
        """Cancels the event."""
        self.callback = None


class Kernel:
    """The scheduler of a run: it owns virtual time, the event queue and all randomness."""

    def __init__(self, seed: int, trace: RunTrace) -> None:
        self.now_ns = 0
        self.violation: Exception | None = None
        """The first violation, which ends the run."""
        self.trace: Final = trace
        self.processes: Final[list[SimulatedProcess]] = []
        """All processes that were ever started, for `shut_down`."""
        self._seed = seed
        self._order = 0
        self._ready: deque[ScheduledEvent] = deque()
        # A heap ordered by due time, then by scheduling order.
        self._timers: list[tuple[int, int, ScheduledEvent]] = []
        self.schedule_now: Final[Callable[[ScheduledEvent], None]] = self._ready.append
        """Schedules an event for the current instant, after those that are already scheduled."""

    def random(self, purpose: str) -> Random:
        """Returns the random source for one purpose. Its draws do not affect other sources."""
        return Random(f"{self._seed}/{purpose}")

    def record(self, kind: str, *fields: TraceField) -> None:
        """Records an event in the trace at the current time."""
        self.trace.record(self.now_ns, kind, fields)

    def fail(self, violation: Exception) -> None:
        """Ends the run with `violation`, unless an earlier one has already ended it."""
        if self.violation is None:
            self.violation = violation

    # Scheduling

    def schedule_at(self, when_ns: int, event: ScheduledEvent) -> None:
        """Schedules `event` for `when_ns`, or for now if that time has passed."""
        self._order += 1
        when_ns = max(when_ns, self.now_ns)
        heappush(self._timers, (when_ns, self._order, event))

    def schedule_after(self, delay_s: float, callback: Callback) -> Timer:
        """Schedules `callback` to run after `delay_s`, outside any process."""
        self._order += 1
        timer = Timer(callback)
        when_ns = self.now_ns + (int(delay_s * NS_PER_S) if delay_s > 0 else 0)
        heappush(self._timers, (when_ns, self._order, timer))
        return timer

    def advance_timers(self, process: SimulatedProcess, by_ns: int) -> None:
        """Brings the timers of `process` forward, because its clock jumped ahead."""
        self._timers = [
            (max(self.now_ns, when_ns - by_ns), order, event)
            if event.belongs_to(process)
            else (when_ns, order, event)
            for when_ns, order, event in self._timers
        ]
        heapify(self._timers)

    # Running

    def run_until(self, end_ns: int, condition: Callable[[], bool] | None = None) -> bool:
        """Runs events until `end_ns` or until `condition` holds, and returns whether it holds.

        Raises the first violation.
        """
        try:
            return self._run_until(end_ns, condition)
        finally:
            asyncio._set_running_loop(None)

    def shut_down(self) -> None:
        """Ends all processes. A task exception that was never retrieved becomes a violation."""
        for process in self.processes:
            process.dispose()
        self._ready.clear()
        self._timers.clear()

    def _run_until(self, end_ns: int, condition: Callable[[], bool] | None) -> bool:
        ready = self._ready
        while True:
            if ready:
                self._run_ready()
            if self.violation is not None:
                raise self.violation
            if condition is not None and condition():
                return True
            timers = self._timers
            if not timers or timers[0][0] > end_ns:
                self.now_ns = max(self.now_ns, end_ns)
                return False
            self.now_ns, _, event = heappop(timers)
            event.run()

    def _run_ready(self) -> None:
        ready = self._ready
        count = 0
        while ready:
            event = ready.popleft()
            event.run()
            count += 1
            if count > _CALLBACKS_PER_INSTANT_MAX:
                self.fail(Violation("progress", f"livelock: {event!r} runs without end"))
            if self.violation is not None:
                break
