"""Limits how often a node rebuilds its data, since a disk that keeps corrupting them is failing.

Each rebuild makes the peers send all of the node's data, and leaves the cluster one replica short
until it is done. The data directory therefore counts rebuilds, and at the limit the node refuses to
start until it gets another disk. The count resets after some hours without damage, measured in
ticks of the running node rather than by the wall clock.
"""

from typing import Final

import structlog

from kvstore.errors import ConfigurationError
from kvstore.server.node.datadir.data_directory import DataDirectory

REBUILDS_RESET_S: Final = 6 * 3600
"""How long a node must run without damage before the count resets."""

_log: Final = structlog.get_logger("kvstore.node")


def check_rebuilds(directory: DataDirectory, rebuilds_max: int) -> None:
    """Raises ConfigurationError if the node's data are damaged and may not be rebuilt.

    That is the case if they have already been rebuilt `rebuilds_max` times in a row.
    """
    damage, rebuilds = directory.damage, directory.rebuilds
    if damage is None or rebuilds < rebuilds_max:
        return
    raise ConfigurationError(
        f"node {directory.node_id} refuses to start: its data in {directory.path} are damaged"
        f" ({damage.reason}), and were rebuilt {rebuilds} times before, without {_reset_hours()}"
        f" hours in a row free of damage since; rebuilds-max is {rebuilds_max}. Its disk is not to"
        " be trusted: start the node with --rejoin and an empty data directory on another disk"
    )


class RebuildResetTimer:
    """Resets the count of how often damaged data were replaced, once the node has run for
    `REBUILDS_RESET_S` without damage.
    """

    def __init__(self, directory: DataDirectory, tick_ms: int) -> None:
        self._directory = directory
        self._left_ticks = REBUILDS_RESET_S * 1000 // tick_ms

    def tick(self) -> None:
        """Advances the timer, and resets the count when it expires. Raises ConfigurationError if
        the data directory cannot be written.
        """
        if self._left_ticks == 0:
            return
        self._left_ticks -= 1
        if self._left_ticks == 0 and self._directory.rebuilds:
            self._directory.reset_rebuilds()
            _log.info(
                "no damage for a long time: the count of rebuilds is reset", hours=_reset_hours()
            )


def _reset_hours() -> int:
    return REBUILDS_RESET_S // 3600
