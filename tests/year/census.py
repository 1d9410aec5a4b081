"""Counts everything that the processes hold, and finds what grows from one census to the next."""

import asyncio
import json
import re
import socket
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from tests.year.caps import cap_of
from tests.year.deployment import TIMEOUT_S, Deployment
from tests.year.startup import census_probe

Census = dict[str, Counter[str]]
"""For each process, how much it has of each thing. Lines count since the last census."""

CLIENTS = "clients"
_RECOUNTS = 4
_RECOUNT_AFTER_S = 2
_SUDDEN_MIN = 100
"""A smaller rise may come from a call in progress, or from a leadership that has moved."""
_PROGRESS = re.compile(r"\w+: \d+ changes applied, lag ")
_NOISE = (
    (re.compile(r"memory bytes"), 16 << 20),
    (re.compile(r"memory blocks"), 8000),
    (re.compile(r"bytes "), 1 << 20),
    (re.compile(r"objects builtins\."), 500),
    (re.compile(r"objects (?!kvstore\.)|lines"), 150),
)
"""How much some counts differ by chance. Whatever kvstore holds also shows in a finer count."""


class Logs:
    """Reads the lines that the processes have logged since the last read."""

    def __init__(self, deployment: Deployment) -> None:
        self._deployment = deployment
        self._lines_read = Counter[str]()

    def new_lines(self, name: str) -> list[str]:
        """Returns the new lines of a process, without the mirror's lines of progress."""
        lines = self._deployment.log_of(name).read_text().splitlines()
        new, self._lines_read[name] = lines[self._lines_read[name] :], len(lines)
        return [line for line in new if not _PROGRESS.match(line)]


class Censuses:
    """Three censuses of some processes. They wait in files, so that none counts an earlier one."""

    def __init__(
        self, deployment: Deployment, logs: Logs, title: str, names: Collection[str]
    ) -> None:
        self._deployment, self._logs, self._title, self._names = deployment, logs, title, names
        self._files: list[Path] = []

    def take(self) -> None:
        """Takes the next census."""
        census = _take_census(self._deployment, self._names)
        for name in self._names:
            for line in self._logs.new_lines(name):
                census[name]["lines of the audit log" if "kvstore.audit" in line else "lines"] += 1
        self._files.append(self._deployment.folder / f"{self._title}-{len(self._files)}.json")
        self._files[-1].write_text(json.dumps(census))

    def read(self) -> list[Census]:
        """Returns the censuses so far."""
        stored = [json.loads(file.read_text()) for file in self._files]
        return [{name: Counter(counts) for name, counts in each.items()} for each in stored]

    async def check(self, least: int) -> None:
        """Asserts that nothing has grown. Counts again if so, because work in progress ends."""
        for _ in range(_RECOUNTS):
            if not find_growth(self.read(), least):
                return
            await asyncio.sleep(_RECOUNT_AFTER_S)
            self._keep_lower(_take_census(self._deployment, self._names))
        growth = find_growth(self.read(), least)
        assert not growth, f"these counts grow during the {self._title}:\n" + "\n".join(growth)

    def _keep_lower(self, recount: Census) -> None:
        last = self.read()[-1]
        for name, counts in last.items():
            for thing in counts:
                if not thing.startswith("lines"):
                    counts[thing] = min(counts[thing], recount[name][thing])
        self._files[-1].write_text(json.dumps(last))


def _take_census(deployment: Deployment, names: Collection[str]) -> Census:
    """Counts in the processes `names`, and in this one."""
    census, pids = {CLIENTS: census_probe.count()}, deployment.pids()
    for name in names:
        counts = census[name] = _ask(pids[name])
        counts["series"] = len(deployment.metrics(name))
        for file, size in _files_in(deployment.folder_of(name)):
            counts[f"files {file.parts[0]}"] += 1
            counts[f"bytes {file.parts[0]}"] += size
    return census


def _ask(pid: int) -> Counter[str]:
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(TIMEOUT_S)
        connection.connect(census_probe.address_of(pid))
        with connection.makefile("rb") as answer:
            return Counter(json.load(answer))


def _files_in(folder: Path | None) -> Iterator[tuple[Path, int]]:
    """Yields the relative path and the size of each file."""
    for file in folder.rglob("*") if folder else ():
        with suppress(FileNotFoundError):
            if file.is_file():
                yield file.relative_to(folder), file.stat().st_size


def find_growth(censuses: Sequence[Census], least: int) -> list[str]:
    """Returns a line for each count that grows across three censuses, or that exceeds its cap.

    A count grows if it rises twice by `least` plus a tenth of its first value, or if it rises
    sharply in the last part alone.
    """
    found = []
    for process, counts in censuses[-1].items():
        for thing in sorted(counts):
            first, second, last = (each[process][thing] for each in censuses)
            usual = least + first // 10
            noise = next((size for kind, size in _NOISE if kind.match(thing)), usual)
            is_steady = min(second - first, last - second) >= noise
            is_sudden = last - max(first, second) >= max(5 * noise, _SUDDEN_MIN)
            cap = cap_of(thing)
            if last > cap.limit if cap else is_steady or is_sudden:
                found.append(f"{process}: {thing}: {first}, {second}, {last}")
    return found
