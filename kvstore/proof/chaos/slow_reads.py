"""Slows down the reads of real nodes from their table files.

A preloaded library (`slow_reads.c`) makes each such read wait inside RocksDB, so a call that holds
the GIL stops the whole node, as it does on a slow disk. Reads that the memtables or the block cache
answer do not wait.
"""

import secrets
import shutil
import struct
import sys
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Final, NamedTuple, Self

from kvstore.errors import ConfigurationError, Unavailable
from kvstore.local.plan import HOST
from kvstore.local.state import Place
from kvstore.proof.chaos.commands import run_command

FILE_VARIABLE: Final = "SLOW_READS_FILE"
"""The environment variable that names a node's `DelayFile`."""

_SOURCE: Final = Path(__file__).with_suffix(".c")
_COMPILE_TIMEOUT_S: Final = 120.0
_DELAY: Final = struct.Struct("=Q")
_CONTENTS: Final = struct.Struct("=QQQ")


class Waits(NamedTuple):
    """The current delay, and the number and total duration of all waits so far."""

    delay_s: float
    number: int
    waited_s: float


class DelayFile:
    """A file that sets a delay for other processes, which map it and count their waits in it."""

    def __init__(self, path: Path) -> None:
        """Creates the file, without a delay, if it is missing. Raises OSError."""
        self.path: Final = path
        if not path.exists():
            path.write_bytes(bytes(_CONTENTS.size))

    def set(self, delay_s: float) -> None:
        """Sets the duration of later waits. 0 ends the delay."""
        with self.path.open("r+b") as file:
            file.write(_DELAY.pack(round(delay_s * 1e9)))

    def read(self) -> Waits:
        """Returns the delay, and the waits of all processes that have used the file."""
        delay_ns, number, waited_ns = _CONTENTS.unpack(self.path.read_bytes())
        return Waits(delay_ns / 1e9, number, waited_ns / 1e9)


def why_reads_cannot_be_slowed() -> str | None:
    """Returns why `SlowDisks` cannot work on this machine, or None if it can."""
    if sys.platform != "linux":
        return "reads can be slowed down only on Linux"
    if shutil.which("cc") is None:
        return "there is no cc command to build the library that delays reads: install a C compiler"
    return None


def unused_library_folder() -> Path:
    """Returns a random path for the files of `SlowDisks`, without creating it."""
    return Path(tempfile.gettempdir(), f"kvstore-slow-reads-{secrets.token_hex(8)}")


class SlowDisks:
    """The disks of local nodes, each with a read delay that can change while the node runs.

    ```
    with SlowDisks() as disks, LocalCluster(places=disks.places("n1", "n2", "n3")) as cluster:
        disks.of("n1").set(0.001)
    ```
    """

    def __init__(self, folder: Path | None = None) -> None:
        """Builds the library in a new, temporary `folder`. Raises ConfigurationError."""
        self._folder = folder or unused_library_folder()
        self._folder.mkdir(mode=0o700)
        self._library = self._folder / "slow_reads.so"
        command = ("cc", "-O2", "-shared", "-fPIC", "-o", str(self._library), str(_SOURCE), "-ldl")
        try:
            run_command(command, _COMPILE_TIMEOUT_S, display_name="cc")
        except Unavailable as problem:
            self.remove()
            raise ConfigurationError(
                f"the library for slow-reads cannot be built ({problem}): install a C compiler and"
                " the C library's headers"
            ) from problem

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_problem: object) -> None:
        self.remove()

    def of(self, node: str) -> DelayFile:
        """Returns the read delay of `node`, which is 0 at first."""
        return DelayFile(self._folder / f"{node}.delay")

    def environment(self, node: str) -> dict[str, str]:
        """Returns the environment variables that give a new process the disk of `node`."""
        return {"LD_PRELOAD": str(self._library), FILE_VARIABLE: str(self.of(node).path)}

    def places(self, *nodes: str, within: Mapping[str, Place] | None = None) -> dict[str, Place]:
        """Returns `places` for a LocalCluster whose `nodes` use these disks.

        `within` has the places of nodes that already need one, such as a network namespace.
        """
        places = {}
        for node in nodes:
            outer = (within or {}).get(node, Place(HOST, ()))
            variables = (f"{name}={value}" for name, value in self.environment(node).items())
            wrapper = (shutil.which("env") or "env", *variables)
            places[node] = Place(outer.host, (*outer.command, *wrapper))
        return places

    def remove(self) -> None:
        """Removes the library and the delay files. Running nodes keep their last delay."""
        shutil.rmtree(self._folder, ignore_errors=True)
