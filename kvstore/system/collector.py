"""Keeps the pauses of Python's garbage collector short while a process has very many callers.

A full collection visits every object. With 10,000 waiting callers, it takes longer than an
election timeout and finds almost no garbage. So the survivors of a large collection are
*frozen*: later collections skip them, but reference counting still frees them.

Frozen objects in a reference cycle are freed only by the next full collection. It runs when the
callers have left, or when memory has grown by more than the number of callers can explain.
Connections and watches break their own reference cycles when they end.
"""

import asyncio
import gc
import sys
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from kvstore.system.memory import resident_bytes

YOUNG_OBJECTS_MAX: Final = 20_000
"""The threshold of young collections. Requests allocate many objects, and few cycles."""
UNFROZEN_OBJECTS_MAX: Final = 20_000
"""A collection of this many objects takes a few milliseconds."""
LOAD_MIN: Final = 2000
"""Objects are frozen from this load on, until it has halved. A connection or a task counts as 1."""
BLOCKS_PER_LOAD: Final = 500
BYTES_PER_LOAD: Final = 32 << 10
"""Generous estimates of the memory that a connection or a task needs."""
SPARE_BYTES: Final = 512 << 20
FREEZE_INTERVAL_S: Final = 0.1
CHECK_INTERVAL_S: Final = 2.0


@dataclass(frozen=True, slots=True)
class ProcessUsage:
    """The load of a process, and its memory."""

    load: int
    blocks: int
    """The number of small allocations, which falls again when garbage is collected."""
    resident_bytes: int
    """Also reveals garbage that consists of a few large buffers."""


def collect_and_freeze() -> None:
    """Runs the garbage collector, and exempts the survivors from later runs (`gc.freeze`)."""
    gc.collect()
    gc.freeze()


def freeze_if_many() -> None:
    """Freezes the live objects if they are so many that they would slow down a collection.

    A few objects are not frozen: they may belong to calls with large values that will soon fail.
    """
    if len(gc.get_objects()) > UNFROZEN_OBJECTS_MAX:
        gc.collect()
        if len(gc.get_objects()) > UNFROZEN_OBJECTS_MAX // 2:
            gc.freeze()


def tune_for_serving() -> None:
    """Exempts the startup objects from garbage collection, and makes it run less often."""
    collect_and_freeze()
    gc.set_threshold(YOUNG_OBJECTS_MAX)


class GcController:
    """Controls Python's garbage collector according to the load on the process.

    Decides when to exempt existing objects from collection (`gc.freeze`), and when to run a
    full collection that includes them.
    """

    def __init__(self, usage: Callable[[], ProcessUsage]) -> None:
        self._usage = usage
        self._base: ProcessUsage | None = None
        """The usage when freezing began or after the last full collection; None if not freezing."""
        self._peak_load = 0

    @property
    def is_freezing(self) -> bool:
        """Whether the load is so high that new objects should often be frozen.

        Garbage collections skip frozen objects (`gc.freeze`).
        """
        return self._base is not None

    def check(self) -> None:
        """Starts or stops freezing objects (`gc.freeze`), depending on the process's load.

        Also runs a full garbage collection if one is due.
        """
        now, base = self._usage(), self._base
        if base is None:
            if now.load >= LOAD_MIN:
                self._base, self._peak_load = now, now.load
            return
        self._peak_load = max(self._peak_load, now.load)
        added = self._peak_load - base.load
        is_load_low = now.load < LOAD_MIN // 2
        if (
            is_load_low
            or now.blocks > 2 * base.blocks + added * BLOCKS_PER_LOAD
            or now.resident_bytes > base.resident_bytes + SPARE_BYTES + added * BYTES_PER_LOAD
        ):
            gc.unfreeze()
            collect_and_freeze()
            self._base, self._peak_load = None if is_load_low else self._usage(), now.load


async def limit_gc_pauses(connections: Callable[[], int]) -> None:
    """Keeps the pauses of this process's garbage collector short, until cancelled."""

    def usage() -> ProcessUsage:
        load = connections() + len(asyncio.all_tasks())
        return ProcessUsage(load, sys.getallocatedblocks(), resident_bytes())

    collector = GcController(usage)
    while True:
        collector.check()
        if not collector.is_freezing:
            await asyncio.sleep(CHECK_INTERVAL_S)
            continue
        for _ in range(round(CHECK_INTERVAL_S / FREEZE_INTERVAL_S)):
            freeze_if_many()
            await asyncio.sleep(FREEZE_INTERVAL_S)
