"""Builds the programs that inject delays, and sets and measures the delays of one store."""

import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, fields
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from kvstore.proof.chaos.slow_reads import DelayFile, SlowDisks

_SOURCES: Final = Path(__file__).parent
_ALL_NODES: Final = "all"


@dataclass(frozen=True, slots=True)
class Delays:
    """The time that is added to each read that misses the cache, each sync and each message."""

    read_s: float = 0.0
    sync_s: float = 0.0
    link_s: float = 0.0
    """One way, between any two nodes."""


KINDS: Final = tuple(field.name for field in fields(Delays))


class Injector:
    """The delays of all nodes of one store. They are off except in a block of `applied`."""

    def __init__(self, delays: Delays, folder: Path, disks: SlowDisks) -> None:
        """Keeps its programs and files in `folder`."""
        self.delays: Final = delays
        self._folder = folder
        self._disks = disks
        self.files: Final[Mapping[str, DelayFile]] = {
            "read_s": disks.of(_ALL_NODES),
            "sync_s": DelayFile(folder / "sync.delay"),
            "link_s": DelayFile(folder / "link.delay"),
        }

    @contextmanager
    def applied(self) -> Iterator[None]:
        """Turns the delays on for the block."""
        try:
            for kind, file in self.files.items():
                file.set(getattr(self.delays, kind))
            yield
        finally:
            for file in self.files.values():
                file.set(0.0)

    def table_reads_environment(self) -> dict[str, str]:
        """Returns the environment variables that delay a process's reads of table files."""
        return self._disks.environment(_ALL_NODES)

    def page_reads_wrapper(self, database: Path, cache_bytes: int) -> tuple[str, ...]:
        """Returns a wrapper that delays a command's reads of a mapped bbolt file."""
        return (*self._command("slow_pages", "read_s"), str(cache_bytes), str(database))

    def syncs_wrapper(self) -> tuple[str, ...]:
        """Returns a wrapper that delays a command's syncs, or none if they have no delay."""
        return self._command("slow_syncs", "sync_s") if self.delays.sync_s else ()

    @contextmanager
    def link(self, port: int, target_port: int) -> Iterator[None]:
        """Runs a proxy that delays the traffic between `port` and `target_port`."""
        command = (*self._command("slow_link", "link_s"), str(port), str(target_port))
        with subprocess.Popen(command, stdout=subprocess.PIPE, start_new_session=True) as proxy:
            try:
                assert proxy.stdout is not None
                if not proxy.stdout.readline():
                    raise SystemExit(f"no proxy can listen on {port}: choose another --base-port")
                yield
            finally:
                proxy.kill()

    def _command(self, name: str, kind: str) -> tuple[str, str]:
        program = self._folder / name
        if not program.exists():
            source = _SOURCES / f"{name}.c"
            subprocess.run(("cc", "-O2", "-pthread", "-o", program, source), check=True)
        return str(program), str(self.files[kind].path)


@contextmanager
def new_injector(delays: Delays) -> Iterator[Injector]:
    """Yields an injector with its own files, so that its counts are those of one store."""
    with SlowDisks() as disks, TemporaryDirectory() as folder:
        yield Injector(delays, Path(folder), disks)
