"""Briefly pauses a partition's writes, so that a scan can read a state that really existed.

If a scan meets prepared writes (intents), the partition must not change while the scan checks the
status of their transactions (intent_reads.py). During a pause the leader proposes no client writes
and no expiries. These stay queued, and reads continue.
"""

from dataclasses import dataclass
from typing import Final

from kvstore.cluster.ids import GroupId
from kvstore.server.replica.context import HostContext
from kvstore.server.replica.part import HostPart
from kvstore.server.replica.replica import Replica
from kvstore.server.replica.requests import ReadRequest

PAUSE_S_MAX: Final = 1.0
"""The longest pause; most take a few round trips. Writes then run for at least as long."""


@dataclass(slots=True)
class _Pause:
    replica: Replica
    began_s: float
    scans: list[ReadRequest]


class WritePauses(HostPart):
    """Starts and ends the write pauses of the partitions led here, through `Replica.is_paused`."""

    def __init__(self, shared: HostContext) -> None:
        self._monotonic_s = shared.monotonic_s
        self._scheduler = shared.scheduler
        self._pauses: dict[GroupId, _Pause] = {}
        self._next_s: dict[GroupId, float] = {}
        """When each partition may pause again."""

    def begin(self, replica: Replica, scan: ReadRequest) -> None:
        """Pauses the writes of `replica` until `scan` is answered.

        Does nothing if an earlier pause has only just ended, so that writes cannot starve.
        """
        group, now_s = replica.group, self._monotonic_s()
        if group in self._pauses:
            self._pauses[group].scans.append(scan)
        elif group not in self._next_s or now_s >= self._next_s[group]:
            self._pauses[group] = _Pause(replica, now_s, [scan])
            replica.is_paused = True

    def tick(self) -> None:
        """Ends the pauses that have timed out."""
        self.end_finished()

    def end_finished(self) -> None:
        """Ends the pauses whose scans are answered, or whose time is up."""
        for group, pause in list(self._pauses.items()):
            took_s = self._monotonic_s() - pause.began_s
            if took_s >= PAUSE_S_MAX or all(each.is_settled for each in pause.scans):
                self.end(group)

    def end(self, group: GroupId) -> None:
        """Ends the pause of `group`, if any. A scan that still needs one begins another."""
        pause = self._pauses.pop(group, None)
        if pause is not None:
            now_s = self._monotonic_s()
            self._next_s[group] = now_s + min(now_s - pause.began_s, PAUSE_S_MAX)
            pause.replica.is_paused = False
            self._scheduler.schedule()
