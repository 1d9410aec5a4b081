"""The clusters that the benchmark compares, and the loads that each of them gets."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from typing import Final

CALLS: Final = {
    "put": "puts",
    "get": "gets",
    "transfer": "transfers",
    "list-10": "listings",
    "list-tagged": "listings with a hash tag",
}
THROTTLE_FACTOR: Final = 4
"""A throttled node has its share divided by this."""


class Setting(Enum):
    """How a run differs from the usual one, in which each caller has a client of its own."""

    USUAL = ""
    FEW_CALLERS = "a third of the callers"
    SHARED_CLIENTS = "64 callers share a client"
    SLOW_FOLLOWER = "a follower is throttled"
    SLOW_LEADER = "a leader is throttled"

    @property
    def is_throttled(self) -> bool:
        """Whether one node has less CPU time than the others."""
        return self in (Setting.SLOW_FOLLOWER, Setting.SLOW_LEADER)


@dataclass(frozen=True, slots=True)
class Layout:
    """A cluster, and the settings in which it is measured besides the usual one."""

    name: str
    store: str
    nodes: int
    partitions: int = 16
    settings: tuple[Setting, ...] = ()
    """In the order of the runs. A throttled node leaves a backlog, so those settings come last."""

    def calls(self, setting: Setting) -> list[str]:
        """Returns the calls that are measured in `setting`. etcd has no hash tags."""
        if setting.is_throttled:
            return ["put", "get"]
        if setting is not Setting.USUAL:
            return ["put", "get", "transfer"]
        return [call for call in CALLS if self.store == "kvstore" or call != "list-tagged"]


LAYOUTS: Final = (
    Layout("kvstore-3", "kvstore", 3, settings=(Setting.FEW_CALLERS, Setting.SLOW_LEADER)),
    Layout("kvstore-6", "kvstore", 6),
    Layout("kvstore-9", "kvstore", 9),
    Layout("one-partition", "kvstore", 3, partitions=1),
    Layout(
        "etcd-3",
        "etcd",
        3,
        settings=(Setting.SHARED_CLIENTS, Setting.SLOW_FOLLOWER, Setting.SLOW_LEADER),
    ),
    Layout("etcd-5", "etcd", 5),
)
