"""Slow reads on a simulated node: an engine that misses its cache, and the threads that read ahead.

The cache is as unreliable as the engine's contract allows. Any key may miss at any time, even just
after it was read, and any page may end after its first key.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from random import Random
from typing import Final

from kvstore.proof.simulation.runtime.process_loop import ProcessLoop
from kvstore.server.storage.engine.engine import (
    PAGE_S_MAX,
    Engine,
    EnginePage,
    EngineView,
    ShortScan,
    WriteBatch,
    no_short_scan,
)

_LATE_SHARE: Final = 0.02
_LATE_S_MAX: Final = 1.5
"""A few reads take up to this long, which outlasts an election or the move of a partition."""
_EVICTED_SHARE: Final = 0.05
"""The share of the event loop's reads whose keys have dropped out of the cache again."""
_EVICTED_READ_S: Final = 6 * PAGE_S_MAX


@dataclass(frozen=True, slots=True)
class SlowReads:
    """The conditions of a run with slow reads."""

    miss_share: float
    """The share of keys and pages that are not cached."""
    latency_s_mean: float
    """The mean duration of a thread's read."""

    @classmethod
    def draw(cls, random: Random) -> SlowReads:
        """Draws conditions at random."""
        return cls(random.choice((0.1, 0.5, 1.0)), random.choice((0.001, 0.005, 0.02)))


class ColdEngine:
    """Implements `Engine` on another engine, as if its data were on a slow disk.

    Its own reads only add to `read_s`: no simulated time passes within a turn of the event loop.
    """

    def __init__(self, engine: Engine, conditions: SlowReads, random: Random) -> None:
        self._engine = engine
        self._miss_share = conditions.miss_share
        self._random = random
        self.read_s = 0.0
        self.is_disk_slow = True

    def get_many(self, keys: list[bytes]) -> list[bytes | None]:
        """Implements `Engine.get_many`."""
        if self._random.random() < _EVICTED_SHARE:
            self.read_s += _EVICTED_READ_S
        return self._engine.get_many(keys)

    def timed[T](self, work: Callable[[], T]) -> T:
        """Implements `Engine.timed`, without counting any time."""
        return work()

    def uncached(self, prefix: bytes, keys: Sequence[bytes]) -> list[bytes]:
        """Returns a random selection of the keys."""
        chance = self._random.random
        return [prefix + key for key in dict.fromkeys(keys) if chance() < self._miss_share]

    def prefetch(self, keys: list[bytes]) -> int:
        """Implements `Engine.prefetch`."""
        return self._engine.prefetch(keys)

    def keys_in_time(self, limit: int) -> int:
        """Returns how many of `limit` keys the next page gets before its time is up."""
        if self._random.random() >= self._miss_share / 2:
            return limit
        self.read_s += PAGE_S_MAX
        return min(limit, self._random.choice((1, 2, 8)))

    def scan(
        self,
        start: bytes,
        end: bytes | None,
        *,
        limit: int,
        bytes_max: int,
        keys_only: bool = False,
        reverse: bool = False,
    ) -> EnginePage:
        """Implements `Engine.scan`."""
        limit = self.keys_in_time(limit)
        return self._engine.scan(
            start, end, limit=limit, bytes_max=bytes_max, keys_only=keys_only, reverse=reverse
        )

    def view(self, start: bytes, end: bytes) -> EngineView:
        """Implements `Engine.view`."""
        return _ColdView(self, self._engine.view(start, end))

    def new_batch(self) -> WriteBatch:
        """Implements `Engine.new_batch`."""
        return self._engine.new_batch()

    def write(self, batch: WriteBatch) -> None:
        """Implements `Engine.write`."""
        self._engine.write(batch)

    def flush(self) -> None:
        """Implements `Engine.flush`."""
        self._engine.flush()

    def short_scans(self) -> ShortScan:
        """Implements `Engine.short_scans`."""
        return no_short_scan

    def approximate_bytes(self) -> int:
        """Implements `Engine.approximate_bytes`."""
        return self._engine.approximate_bytes()

    def int_property(self, name: str, /) -> int:
        """Implements `Engine.int_property`."""
        return self._engine.int_property(name)

    def close(self) -> None:
        """Implements `Engine.close`."""
        self._engine.close()


class _ColdView:
    """Implements `EngineView`."""

    def __init__(self, engine: ColdEngine, view: EngineView) -> None:
        self._engine = engine
        self._view = view

    def scan(
        self,
        start: bytes,
        end: bytes | None = None,
        *,
        limit: int,
        bytes_max: int,
        keys_only: bool = False,
        reverse: bool = False,
    ) -> EnginePage:
        limit = self._engine.keys_in_time(limit)
        return self._view.scan(
            start, end, limit=limit, bytes_max=bytes_max, keys_only=keys_only, reverse=reverse
        )

    def close(self) -> None:
        self._view.close()


class ReadWorker:
    """Simulates the threads that read ahead: a `Worker` whose jobs finish in any order."""

    def __init__(self, loop: ProcessLoop, conditions: SlowReads | None, random: Random) -> None:
        self._loop = loop
        self._latency_s_mean = 0.0 if conditions is None else conditions.latency_s_mean
        self._random = random
        self._is_closed = False

    def submit[T](self, job: Callable[[], T], done: Callable[[T | BaseException], None]) -> None:
        """Runs `job` at once, so that its data can go stale, and reports the outcome later."""
        outcome: T | BaseException
        try:
            outcome = job()
        except Exception as problem:
            outcome = problem
        takes_s = self._random.expovariate(1.0) * self._latency_s_mean
        if self._random.random() < _LATE_SHARE:
            takes_s = self._random.uniform(0.0, _LATE_S_MAX)
        self._loop.call_later(takes_s, self._report, done, outcome)

    def _report[T](self, done: Callable[[T], None], outcome: T) -> None:
        if not self._is_closed:
            done(outcome)

    def close(self) -> None:
        """Drops the outcomes that are not reported yet."""
        self._is_closed = True
