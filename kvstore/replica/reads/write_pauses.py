"""Short pauses of a partition's writes, so that a scan can find a state that really existed.

While transactions over several partitions hold keys in its range, a scan needs the partition to
stand still for as long as it takes to ask their homes (intent_reads.py). During a pause the leader
proposes no writes of clients and no expiries. They wait in their queues, and reads go on.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from kvstore.cluster.ids import GroupId
from kvstore.replica.context import Shared
from kvstore.replica.replica import Replica
from kvstore.replica.requests import ReadRequest

PAUSE_S_MAX: Final = 1.0
"""A pause takes a few round trips as a rule. Afterwards, writes go on for at least as long."""


@dataclass(slots=True)
class _Pause:
    replica: Replica
    began_s: float
    scans: list[ReadRequest]


class WritePauses:
    """Begins and ends the pauses of the partitions led here, by `Replica.is_paused`."""

    def __init__(self, shared: Shared) -> None:
        self._monotonic_s = shared.monotonic_s
        self._scheduler = shared.scheduler
        self._pauses: dict[GroupId, _Pause] = {}
        self._next_s: dict[GroupId, float] = {}
        """When each partition may pause again."""

    def begin(self, replica: Replica, scan: ReadRequest) -> None:
        """Pauses the writes of `replica` until `scan` is answered, unless they paused just now."""
        group, now_s = replica.group, self._monotonic_s()
        if group in self._pauses:
            self._pauses[group].scans.append(scan)
        elif group not in self._next_s or now_s >= self._next_s[group]:
            self._pauses[group] = _Pause(replica, now_s, [scan])
            replica.is_paused = True

    def end_finished(self) -> None:
        """Ends the pauses whose scans are answered, or whose time is up."""
        for group, pause in list(self._pauses.items()):
            now_s = self._monotonic_s()
            took_s = now_s - pause.began_s
            if took_s >= PAUSE_S_MAX or all(each.is_settled for each in pause.scans):
                del self._pauses[group]
                self._next_s[group] = now_s + min(took_s, PAUSE_S_MAX)
                pause.replica.is_paused = False
                self._scheduler.schedule()
