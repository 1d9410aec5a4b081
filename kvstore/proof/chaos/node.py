"""`serve --clock-file`: runs a node for `kvstore chaos`, whose clocks and disk files control."""

from __future__ import annotations

import os
import threading
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, cast

import structlog

from kvstore.errors import KVStoreError
from kvstore.proof.chaos.moved_clock import MovedClock, MovedLoop
from kvstore.proof.chaos.slow_reads import FILE_VARIABLE, DelayFile
from kvstore.server.node import process
from kvstore.server.storage.engine.engine import EngineStopped
from kvstore.server.storage.engine.rocks_engine import RocksEngine

if TYPE_CHECKING:
    from kvstore.server.node.settings.settings import NodeSettings

_FLUSH_EVERY_S: Final = 0.2

_log = structlog.get_logger("kvstore.node")


class ColdEngine(RocksEngine):
    """An engine that keeps flushing its memtables while its disk is slow.

    The few keys of a chaos run would otherwise never leave memory. A flush or compaction moves keys
    to a new table file, whose blocks are not cached, so their next read waits for the disk.
    """

    def __init__(self, delay: DelayFile, path: str, **options: Any) -> None:
        super().__init__(path, **options)
        self._delay = delay
        self._is_closing = threading.Event()
        self._flusher = threading.Thread(target=self._flush_while_slow, daemon=True)
        self._flusher.start()

    def _flush_while_slow(self) -> None:
        while not self._is_closing.wait(_FLUSH_EVERY_S):
            # The node meets a full or damaged disk in its own flushes, and handles it there.
            with suppress(KVStoreError, EngineStopped, OSError):
                if self._delay.read().delay_s:
                    self.flush()

    def close(self) -> None:
        """Stops flushing, and closes the engine."""
        self._is_closing.set()
        self._flusher.join()
        super().close()


def run(settings: NodeSettings) -> int:
    """Runs a node whose clocks a chaos test can shift through the file `settings.clock_file`.

    Returns the exit code.
    """
    path = cast("Path", settings.clock_file)
    clock = MovedClock(path)

    def new_loop() -> MovedLoop:
        _log.warning("the clocks of this node are moved by a file", file=str(path))
        return MovedLoop(clock)

    if delay_file := os.environ.get(FILE_VARIABLE):
        new_engine = partial(ColdEngine, DelayFile(Path(delay_file)))
        return process.run(settings, clock, new_loop, new_engine)
    return process.run(settings, clock, new_loop)
