"""Moves the clocks of all processes of a run together, through the library `clock.c`."""

import mmap
import os
import subprocess
import time
from pathlib import Path

HERE = Path(__file__).parent
DAY_S = 86_400
_JUMPS_MAX = 4096
_VARIABLE = "YEAR_CLOCK"


def prepare_environment(folder: Path) -> dict[str, str]:
    """Returns an environment whose processes follow a new clock, and answer a census."""
    library, jumps = folder / "clock.so", folder / "clock"
    compile_it = ["cc", "-O2", "-shared", "-fPIC", "-o", library, HERE / "clock.c", "-ldl"]
    subprocess.run(compile_it, check=True)
    jumps.write_bytes(bytes(16 * (1 + _JUMPS_MAX)))
    paths = [str(HERE / "startup"), *filter(None, [os.environ.get("PYTHONPATH")])]
    added = {"LD_PRELOAD": str(library), _VARIABLE: str(jumps), "PYTHONPATH": ":".join(paths)}
    return {**os.environ, **added, "TZ": "UTC"}


def is_prepared() -> bool:
    """Returns whether this process runs in such an environment."""
    return _VARIABLE in os.environ


class Clock:
    """The clock of this process and its children."""

    def __init__(self) -> None:
        with Path(os.environ[_VARIABLE]).open("r+b") as file:
            self._numbers = memoryview(mmap.mmap(file.fileno(), 0)).cast("q")

    @property
    def day(self) -> float:
        """The days that all jumps add up to."""
        return self._numbers[0] / DAY_S

    def real_s(self) -> float:
        """Returns monotonic seconds without the jumps."""
        return time.monotonic() - self._numbers[0]

    def jump(self, days: float) -> None:
        """Moves all clocks forward."""
        before_s, count = self._numbers[:2]
        after_s = before_s + round(days * DAY_S)
        self._numbers[2 + 2 * count] = int(time.time()) - before_s
        self._numbers[3 + 2 * count] = after_s
        self._numbers[1] = count + 1
        self._numbers[0] = after_s
