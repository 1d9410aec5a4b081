"""The threads of a simulated node: one writes the commit log, the other flushes the engine."""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from math import inf
from random import Random
from typing import Any, Final

from kvstore.proof.simulation.runtime.disk import MemoryFileSystem
from kvstore.proof.simulation.runtime.process_loop import ProcessLoop

_OPERATIONS_PER_WRITE: Final = 8
"""More file operations than a write needs, even one that starts a new segment."""
LATENCY_S_MAX: Final = 3.0
"""The maximum duration of one write, however slow the disk is, unless it hangs."""
TIMEOUT_S: Final = 1.5
"""A disk that takes longer for a write counts as unresponsive."""
_HANG_POLL_S: Final = 0.1
"""The interval at which a hanging write checks whether the disk still hangs."""
_FLUSH_S_MEAN: Final = 0.05


@dataclass(slots=True)
class DiskSpeed:
    """How long a write and its sync take, in seconds."""

    latency_s_mean: float = 0.0005
    slowness: float = 1.0
    added_s: float = 0.0
    """A steady delay of each job that writes, as on a throttled volume."""
    hangs: int = 0
    """The number of active faults that keep all writes from completing."""


@dataclass(slots=True)
class _Job:
    run: Callable[[], Any]
    done: Callable[[Any], None]
    outcome: Any = None
    has_run: bool = False
    added_s: float = 0.0


class LogWorker:
    """Simulates the commit log's thread: a `Worker` for one process, whose writes take time.

    If the power is cut or the process is killed during a write, part of the write takes effect and
    its completion is never reported.
    """

    def __init__(
        self,
        loop: ProcessLoop,
        files: MemoryFileSystem,
        speed: DiskSpeed,
        random: Random,
        on_done: Callable[[], None],
    ) -> None:
        self._loop = loop
        self._files = files
        self._speed = speed
        self._random = random
        self._on_done = on_done
        self._jobs: deque[_Job] = deque()
        self._begun_s = 0.0
        """When the current write began."""
        self._last_stall_s = -inf
        """When a write last exceeded TIMEOUT_S."""

    def submit[T](self, job: Callable[[], T], done: Callable[[T | BaseException], None]) -> None:
        """Queues `job`. `done` later receives its result or exception."""
        self._jobs.append(_Job(job, done))
        if len(self._jobs) == 1:
            self._begin()

    def close(self) -> None:
        """Runs the queued jobs at once, without reporting their results."""
        for job in self._jobs:
            self._run(job, is_last=True)
        self._jobs.clear()

    def interrupt(self) -> None:
        """Interrupts the current write at a random point, for a kill or a power cut."""
        if self._jobs and not self._jobs[0].has_run:
            self._files.fail_all_after(self._random.randrange(_OPERATIONS_PER_WRITE))
            self._run(self._jobs[0], is_last=True)
        self._jobs.clear()

    def has_stalled_since(self, since_s: float) -> bool:
        """Returns whether a write has exceeded TIMEOUT_S at or after `since_s`."""
        if self._jobs and self._loop.time() - self._begun_s > TIMEOUT_S:
            return True
        return self._last_stall_s >= since_s

    def _begin(self) -> None:
        self._begun_s = self._loop.time()
        speed = self._speed
        latency_s = self._random.expovariate(1.0) * speed.latency_s_mean * speed.slowness
        latency_s = min(LATENCY_S_MAX, latency_s)
        until_written = self._random.random()
        job = self._jobs[0]
        self._loop.call_later(latency_s * until_written, self._run, job)
        self._loop.call_later(latency_s, self._end, job)

    def _run(self, job: _Job, *, is_last: bool = False) -> None:
        if job.has_run:
            return
        if self._speed.hangs and not is_last:
            self._loop.call_later(_HANG_POLL_S, self._run, job)
            return
        job.has_run, operations = True, self._files.operations
        try:
            job.outcome = job.run()
        except Exception as problem:
            job.outcome = problem
        if self._files.operations != operations:
            job.added_s = self._speed.added_s

    def _end(self, job: _Job) -> None:
        if not self._jobs or self._jobs[0] is not job:
            return  # The worker was closed meanwhile.
        if not job.has_run or self._speed.hangs:
            self._loop.call_later(_HANG_POLL_S, self._end, job)
            return
        if job.added_s:
            self._loop.call_later(job.added_s, self._end, job)
            job.added_s = 0.0
            return
        if self._loop.time() - self._begun_s > TIMEOUT_S:
            self._last_stall_s = self._loop.time()
        job.done(job.outcome)
        self._on_done()
        # Pop only now, so that jobs that `done` submitted are started below.
        self._jobs.popleft()
        if self._jobs:
            self._begin()


class FlushWorker:
    """Simulates the engine's flush thread: a `Worker` that ends with its process.

    A flush takes time and may never finish. It completes some time before the node is notified, so
    a crash in between leaves data on disk that the node does not know about.
    """

    def __init__(self, loop: ProcessLoop, random: Random, on_flushed: Callable[[], None]) -> None:
        self._loop = loop
        self._random = random
        self._on_flushed = on_flushed
        self._free_at_s = 0.0
        self._is_closed = False

    def submit[T](self, job: Callable[[], T], done: Callable[[T | BaseException], None]) -> None:
        """Queues `job`. `done` receives its result some time after it has run."""
        begins_s = max(self._free_at_s, self._loop.time())
        takes_s = self._random.expovariate(1 / _FLUSH_S_MEAN)
        self._free_at_s = begins_s + takes_s
        flushed_at_s = begins_s + takes_s * self._random.random()
        self._loop.call_at(flushed_at_s, partial(self._run, job, done, self._free_at_s))

    def close(self) -> None:
        """Drops the jobs that have not begun. A node that stops does its own final flush."""
        self._is_closed = True

    def _run[T](
        self, job: Callable[[], T], done: Callable[[T | BaseException], None], report_at_s: float
    ) -> None:
        if self._is_closed:
            return
        outcome: T | BaseException
        try:
            outcome = job()
        except Exception as problem:
            outcome = problem
        self._loop.call_at(report_at_s, self._report_result, done, outcome)
        self._on_flushed()

    def _report_result[T](
        self, done: Callable[[T | BaseException], None], outcome: T | BaseException
    ) -> None:
        if not self._is_closed:
            done(outcome)
