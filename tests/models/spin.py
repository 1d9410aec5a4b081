"""Runs Spin's exhaustive search on one model."""

import re
import shutil
import subprocess
import tempfile
from dataclasses import dataclass
from pathlib import Path

FOLDER = Path(__file__).parent
MEMORY_MB_MAX = 1800
DEPTH_MAX = 10_000
_TIMEOUT_S = 1800


class Inconclusive(Exception):
    """A search has neither visited every state nor found a violated assertion."""


@dataclass(frozen=True)
class Search:
    states: int
    memory_mb: float
    outcomes: set[str]
    counterexample: str | None
    """What the model prints on the way to a violated assertion. None if all assertions hold."""


def switches_of(model: Path) -> list[str]:
    """Returns the planted bugs of `model`, spelled as in tools/mutants/catalogue."""
    names = re.findall(r"\bplanted\((\w+)\)", model.read_text())
    return sorted({name.replace("_", "-") for name in names})


def outcomes_of(model: Path) -> set[str]:
    return set(re.findall(r"\boutcome\((\w+)\)", model.read_text()))


def search(model: Path, bounds: str, bug: str | None = None) -> Search:
    """Searches `model` within `bounds`, such as "TXNS=2 WRITES=1". Raises Inconclusive."""
    variant = f"BUG={(bug or '0').replace('-', '_')}"
    spin = ["spin", *[f"-D{each}" for each in (*bounds.split(), variant)]]
    # A search for a planted bug ends early, so optimizing would take longer than it saves.
    cc = ["cc", "-O0" if bug else "-O1", "-w", "-DSAFETY", "-DNOFAIR", f"-DMEMLIM={MEMORY_MB_MAX}"]
    with tempfile.TemporaryDirectory() as folder:
        for each in (model, FOLDER / "common.h"):
            shutil.copy(each, folder)
        _run(folder, *spin, "-DPRINT_OUTCOMES", "-a", model.name)
        _run(folder, *cc, "-o", "pan", "pan.c")
        # -E: a process may wait forever, as a dead client does. -b: the depth limit is an error.
        output = _run(folder, "./pan", "-E", "-b", "-n", f"-m{DEPTH_MAX}", "-w23")
        counterexample = None
        if re.search(r"assertion violated (?!- invalid array index)", output):
            replay = _run(folder, *spin, "-t", "-T", "-B", model.name, may_fail=True)
            counterexample = replay.partition("spin: text of failed assertion")[0]
        elif "errors: 0" not in output or "Search not completed" in output:
            raise Inconclusive(output)
    return Search(
        states=int(float(re.findall(r"(\S+) states, stored", output)[0])),
        memory_mb=float(re.findall(r"(\S+)\s+total actual memory", output)[0]),
        outcomes=set(re.findall(r"(?m)^reached (\w+)$", output)),
        counterexample=counterexample,
    )


def _run(folder: str, *command: str, may_fail: bool = False) -> str:
    done = subprocess.run(
        command, cwd=folder, capture_output=True, text=True, timeout=_TIMEOUT_S, check=False
    )
    if done.returncode and not may_fail:
        raise Inconclusive(f"{' '.join(command)}:\n{done.stdout}{done.stderr}")
    return done.stdout
