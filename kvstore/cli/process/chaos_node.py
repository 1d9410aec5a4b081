"""`serve --clock-file`: runs a node for `kvstore chaos`, with clocks that a file controls."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, cast

import structlog

from kvstore.node import process
from kvstore.proof.chaos.moved_clock import MovedClock, MovedLoop

if TYPE_CHECKING:
    from kvstore.node.settings.settings import NodeSettings

_log = structlog.get_logger("kvstore.node")


def run(settings: NodeSettings) -> int:
    """Runs a node whose clocks a chaos test can shift through the file `settings.clock_file`.

    Returns the exit code.
    """
    path = cast("Path", settings.clock_file)
    clock = MovedClock(path)

    def new_loop() -> MovedLoop:
        _log.warning("the clocks of this node are moved by a file", file=str(path))
        return MovedLoop(clock)

    return process.run(settings, clock, new_loop)
