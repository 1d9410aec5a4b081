"""Times one call, and says what an interface must provide to be compared with its peers."""

import resource
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any, Final, NamedTuple

from benchmarks.support.procfs import exact_cpu_seconds, with_children

RUN_S = 0.15
"""A run repeats its call for at least this long."""
VALUE: Final = "0123456789" * 10


class Timing(NamedTuple):
    """The means of one run, in milliseconds for each call."""

    elapsed_ms: float
    nodes_cpu_ms: float
    interface_cpu_ms: float
    """The CPU time of the gateway and its script workers, or of the command."""


class Pair(NamedTuple):
    """Two functions that each measure one run of the same case."""

    ours: Callable[[], Timing]
    theirs: Callable[[], Timing]
    peer: str


class Interface(NamedTuple):
    """A way to use kvstore, and the cases that measure it."""

    programs: Sequence[str]
    """The peers' programs, which must be on the PATH."""
    sizes: Mapping[str, int]
    start: Callable[[Path, int], AbstractContextManager[Any]]
    """Starts the stores in a folder, and fills them to a size."""
    cases: Mapping[str, Callable[[Any], Pair]]
    """For each case, a function that takes the stores which `start` yields."""


def time_call(
    call: Callable[[], object],
    nodes: Sequence[int] = (),
    gateways: Sequence[int] = (),
    *,
    repeats: bool = True,
) -> Timing:
    """Makes `call` once, and with `repeats` again until `RUN_S` have passed.

    `nodes` and `gateways` are the ids of the processes that serve the call.
    """
    before = _cpu_s(nodes, gateways)
    calls, elapsed_s, began_s = 0, 0.0, time.perf_counter()
    while not calls or (repeats and elapsed_s < RUN_S):
        call()
        calls, elapsed_s = calls + 1, time.perf_counter() - began_s
    cpu_s = [now - then for now, then in zip(_cpu_s(nodes, gateways), before, strict=True)]
    return Timing(*(1000 * seconds / calls for seconds in (elapsed_s, *cpu_s)))


def _cpu_s(nodes: Sequence[int], gateways: Sequence[int]) -> tuple[float, float]:
    """Returns the CPU time of the nodes, and that of the gateways and all finished commands."""
    commands = resource.getrusage(resource.RUSAGE_CHILDREN)
    gateways_s = sum(map(exact_cpu_seconds, with_children(gateways)))
    return sum(map(exact_cpu_seconds, nodes)), gateways_s + commands.ru_utime + commands.ru_stime
