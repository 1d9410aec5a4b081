"""What every result says about its run: failed and unsent calls, and other work on the machine."""

import os
import time
from typing import Final

from benchmarks.support.procfs import cpu_seconds_of_others
from kvstore.proof.bench.outcome import LoadResult

_BUSY_SHARE: Final = 0.15
"""The share of all cores that others may use. The kernel's work for the benchmark is among it."""


class Conditions:
    """Totals since the start of a benchmark, over all stores that it compares.

    Code that carries on after a failed call must count it here. Any other failure ends the run.
    """

    def __init__(self) -> None:
        self.failed = 0
        self.unsent = 0
        self._began_s, self._others_s = time.monotonic(), cpu_seconds_of_others()

    def count(self, outcome: LoadResult) -> LoadResult:
        """Adds the failed and unsent calls of `outcome`, and returns it."""
        self.failed += outcome.failures.total()
        self.unsent += outcome.overdue
        return outcome

    def facts(self) -> dict[str, object]:
        """Returns the rows for a result's first table."""
        used = max(0.0, cpu_seconds_of_others() - self._others_s) / (
            time.monotonic() - self._began_s
        )
        cores = os.cpu_count() or 1
        answer = "YES" if used > _BUSY_SHARE * cores else "no"
        return {
            "failed calls": self.failed,
            "unsent calls": self.unsent,
            "machine busy": f"{answer}: other work took {used:.2f} of {cores} cores",
        }


CONDITIONS: Final = Conditions()
