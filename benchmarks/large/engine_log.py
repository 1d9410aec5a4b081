"""Follows the file LOG of a node's RocksDB, for what the node's metrics do not say."""

import json
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

_EVENT: Final = "EVENT_LOG_v1 "
_STALLS: Final = ("Stalling writes", "Stopping writes")
_TIME_CHARACTERS: Final = len("2026/01/31-12:00:00.000000")


@dataclass(slots=True)
class EngineActivity:
    """What RocksDB did in some period."""

    compacted_bytes: int = 0
    """The size of the files that compactions wrote."""
    deepest_bytes: int = 0
    """The part of `compacted_bytes` that went to the deepest level."""
    stalls: int = 0
    files_per_level: tuple[int, ...] = ()
    """After the last flush or compaction, if there was one."""


class EngineLog:
    """The info log of the RocksDB below `data_dir`, from now on."""

    def __init__(self, data_dir: Path) -> None:
        self._folder = next(data_dir.rglob("CURRENT")).parent
        self._read_until = ""
        self.since_last()

    def since_last(self) -> EngineActivity:
        """Returns what was logged since the last call."""
        found = EngineActivity()
        for line in self._new_lines():
            found.stalls += any(words in line for words in _STALLS)
            if _EVENT not in line or "lsm_state" not in line:
                continue
            event = json.loads(line.partition(_EVENT)[2])
            found.files_per_level = tuple(event["lsm_state"])
            if event["event"] == "compaction_finished":
                found.compacted_bytes += event["total_output_size"]
                if event["output_level"] == len(found.files_per_level) - 1:
                    found.deepest_bytes += event["total_output_size"]
        return found

    def _new_lines(self) -> Iterator[str]:
        """Yields whole lines by their timestamps, because RocksDB renames a full file."""
        since = self._read_until
        for path in (*sorted(self._folder.glob("LOG.old.*")), self._folder / "LOG"):
            with suppress(FileNotFoundError), path.open(errors="replace") as file:
                for line in file:
                    time = line[:_TIME_CHARACTERS]
                    if (
                        time[:4].isdigit()
                        and time[4:5] == "/"
                        and time > since
                        and line[-1] == "\n"
                    ):
                        self._read_until = max(self._read_until, time)
                        yield line
