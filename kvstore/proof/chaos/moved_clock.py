"""Node clocks that follow a file, so that they can jump or run at a different rate.

`kvstore chaos` writes such files for the nodes that it starts (the `clock_file` setting). Other
nodes use the machine's clocks and none of this code. The event loop follows the same clock, because
a node's ticks, and so its elections and heartbeats, are timers.

```
file     "KVCLOCK1" | state | u32 CRC-32 of the state
state    u64 anchor | u64 at | u64 rate | i64 wall offset        little-endian, times in nanoseconds
```

When the machine's monotonic clock reads `anchor`, the node's reads `at`. From then on it advances
at `rate` ppm of the machine's rate. The file is overwritten in place while nodes read it. A partly
written state fails its checksum, and the reader then keeps the previous state.
"""

import asyncio
import mmap
import os
import time
import zlib
from collections.abc import Callable
from contextvars import Context
from dataclasses import dataclass
from pathlib import Path
from struct import Struct
from typing import Final

import uvloop

from kvstore.errors import ConfigurationError
from kvstore.system.boot_time import boot_time

MILLION: Final = 1_000_000
RATE_PPM_MIN: Final = 10_000
RATE_PPM_MAX: Final = 100 * MILLION
_MAGIC: Final = b"KVCLOCK1"
_STATE: Final = Struct("<QQQq")
_CRC: Final = Struct("<I")
_STATE_END: Final = len(_MAGIC) + _STATE.size
CLOCK_FILE_BYTES: Final = _STATE_END + _CRC.size
_READ_ATTEMPTS: Final = 100
_POLL_EVERY_S: Final = 0.02
"""In machine time: the longest that a timer takes to notice that the clock was moved."""
_EARLY_S_MAX: Final = 0.001
"""uvloop rounds its timers to milliseconds."""


@dataclass(frozen=True, slots=True)
class ClockState:
    """The content of a clock file: how a node's clocks relate to the machine's."""

    anchor_ns: int = 0
    at_ns: int = 0
    rate_ppm: int = MILLION
    wall_offset_ns: int = 0

    def monotonic_ns(self, machine_ns: int) -> int:
        """Returns the node's monotonic time when the machine's is `machine_ns`."""
        return self.at_ns + (machine_ns - self.anchor_ns) * self.rate_ppm // MILLION

    def moved(
        self, machine_ns: int, *, ahead_ns: int, rate_ppm: int, wall_offset_ns: int
    ) -> ClockState:
        """Returns the state after jumping `ahead_ns` and changing the rate at `machine_ns`.

        Raises ConfigurationError for a backward jump or a rate that is out of range.
        """
        if ahead_ns < 0:
            raise ConfigurationError(f"ahead_ns is {ahead_ns}; a monotonic clock never goes back")
        _check_rate(rate_ppm)
        at_ns = self.monotonic_ns(machine_ns) + ahead_ns
        return ClockState(machine_ns, at_ns, rate_ppm, wall_offset_ns)

    def encode(self) -> bytes:
        """Returns the state as it is stored in the file, with its checksum."""
        state = _STATE.pack(self.anchor_ns, self.at_ns, self.rate_ppm, self.wall_offset_ns)
        return state + _CRC.pack(zlib.crc32(state))


def _check_rate(rate_ppm: int) -> None:
    if not RATE_PPM_MIN <= rate_ppm <= RATE_PPM_MAX:
        raise ConfigurationError(
            f"rate_ppm is {rate_ppm}; the limit is {RATE_PPM_MIN} to {RATE_PPM_MAX}"
        )


def _decode(content: bytes) -> ClockState | None:
    """Parses a clock file. Returns None if it is partly written or damaged."""
    state, crc = content[len(_MAGIC) : _STATE_END], content[_STATE_END:]
    if _CRC.pack(zlib.crc32(state)) != crc:
        return None
    found = ClockState(*_STATE.unpack(state))
    return found if RATE_PPM_MIN <= found.rate_ppm <= RATE_PPM_MAX else None


class ClockWriter:
    """Creates the clock file `path`, and moves the clocks of its readers. Raises OSError."""

    def __init__(self, path: Path) -> None:
        self.path: Final = path
        self._state = ClockState()
        path.write_bytes(_MAGIC + self._state.encode())

    def move(
        self, *, ahead_ns: int = 0, rate_ppm: int = MILLION, wall_offset_ns: int = 0
    ) -> ClockState:
        """Makes the clock jump `ahead_ns`, and sets its rate and its wall clock offset.

        Writes the new state to the clock file, and returns it.
        """
        self._state = self._state.moved(
            time.monotonic_ns(), ahead_ns=ahead_ns, rate_ppm=rate_ppm, wall_offset_ns=wall_offset_ns
        )
        descriptor = os.open(self.path, os.O_WRONLY)
        try:
            os.pwrite(descriptor, self._state.encode(), len(_MAGIC))
        finally:
            os.close(descriptor)
        return self._state


class MovedClock:
    """Implements `Clock` by following the clock file at `path`.

    Raises ConfigurationError if the file is missing or is not a clock file.
    """

    __slots__ = ("_content", "_last_ns", "_map", "_state")

    def __init__(self, path: Path) -> None:
        try:
            with path.open("rb") as file:
                size = os.fstat(file.fileno()).st_size
                if size != CLOCK_FILE_BYTES:
                    raise ConfigurationError(
                        f"clock-file is {path}, of {size} bytes; a clock file has"
                        f" {CLOCK_FILE_BYTES}: leave the setting out, `kvstore chaos` makes such"
                        " files for its own nodes"
                    )
                self._map = mmap.mmap(file.fileno(), CLOCK_FILE_BYTES, access=mmap.ACCESS_READ)
        except OSError as problem:
            raise ConfigurationError(
                f"clock-file is {path}, which cannot be read: {problem.strerror}; leave the setting"
                " out, `kvstore chaos` makes such files for its own nodes"
            ) from problem
        self._content = b""
        self._state = self._read_initial_state(path)
        self._last_ns = 0

    @property
    def state(self) -> ClockState:
        """The clock's current state, or the previous one while the file is being written."""
        content = self._map[:]
        if content != self._content:
            found = _decode(content)
            if found is not None:
                self._content, self._state = content, found
        return self._state

    def monotonic_s(self) -> float:
        """Returns the moved monotonic time, which never goes back."""
        # A state is anchored slightly before it becomes readable, and the previous state may have
        # shown a later time meanwhile.
        now_ns = self.state.monotonic_ns(time.monotonic_ns())
        self._last_ns = now_ns = max(now_ns, self._last_ns)
        return now_ns / 1e9

    def boot_us(self) -> int:
        """Returns the machine's boot time, which is never moved because leases depend on it."""
        return int(boot_time() * 1_000_000)

    def wall_ms(self) -> int:
        """Returns the machine's wall clock time plus the injected offset."""
        return (time.time_ns() + self.state.wall_offset_ns) // 1_000_000

    def _read_initial_state(self, path: Path) -> ClockState:
        """Reads the clock file's state, retrying while it is being written.

        Raises ConfigurationError if it is not a clock file or is damaged.
        """
        if self._map[: len(_MAGIC)] != _MAGIC:
            raise ConfigurationError(
                f"clock-file is {path}, which is not a clock file: it begins with "
                f"{self._map[: len(_MAGIC)]!r}, not {_MAGIC!r}"
            )
        for _ in range(_READ_ATTEMPTS):
            found = _decode(self._map[:])
            if found is not None:
                return found
            time.sleep(0.001)
        raise ConfigurationError(
            f"clock-file is {path}, whose checksum does not match: it is damaged"
        )


class MovedLoop(uvloop.Loop):
    """A uvloop event loop whose time and timers follow a clock that chaos tests can skew.

    A timer fires when that clock reaches its time, or at once if the clock jumps past it.
    """

    def __init__(self, clock: MovedClock) -> None:
        super().__init__()
        self._clock = clock
        self._armed_by = clock.state
        self._pending: dict[int, tuple[asyncio.TimerHandle, asyncio.Handle]] = {}
        """Each timer and the uvloop handle that fires it, by id, since two timers may be equal."""
        super().call_later(_POLL_EVERY_S, self._poll_clock)

    def time(self) -> float:
        """Returns the time of the moved clock."""
        return self._clock.monotonic_s()

    def call_later[*Ts](
        self,
        delay: float,
        callback: Callable[[*Ts], object],
        *args: *Ts,
        context: Context | None = None,
    ) -> asyncio.TimerHandle:
        """Schedules `callback` to run after `delay` seconds on the moved clock."""
        return self.call_at(self.time() + delay, callback, *args, context=context)

    def call_at[*Ts](
        self,
        when: float,
        callback: Callable[[*Ts], object],
        *args: *Ts,
        context: Context | None = None,
    ) -> asyncio.TimerHandle:
        """Schedules `callback` for the time `when` on the moved clock."""
        timer = asyncio.TimerHandle(when, callback, args, self, context)
        self._arm(timer)
        return timer

    def _timer_handle_cancelled(self, timer: asyncio.TimerHandle) -> None:
        """Disarms a timer. asyncio calls this when the timer is cancelled."""
        _, armed = self._pending.pop(id(timer), (timer, None))
        if armed is not None:
            armed.cancel()

    def _arm(self, timer: asyncio.TimerHandle) -> None:
        left_s = max(0.0, timer.when() - self.time()) * MILLION / self._clock.state.rate_ppm
        self._pending[id(timer)] = timer, super().call_later(left_s, self._fire, timer)

    def _fire(self, timer: asyncio.TimerHandle) -> None:
        self._pending.pop(id(timer), None)
        if timer.when() - self.time() > _EARLY_S_MAX:
            # The clock has slowed down since the timer was armed.
            self._arm(timer)
        else:
            timer._run()

    def _poll_clock(self) -> None:
        """Rearms all timers if the clock was moved, and schedules the next check."""
        state = self._clock.state
        if state != self._armed_by:
            self._armed_by = state
            for timer, armed in list(self._pending.values()):
                armed.cancel()
                self._arm(timer)
        super().call_later(_POLL_EVERY_S, self._poll_clock)
