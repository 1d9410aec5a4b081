"""The clusters that the benchmark compares, and the loads that each of them gets."""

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
LISTING_DIVISOR: Final = 2
"""For listings, the number of callers is divided by this."""
THROTTLE_FACTOR: Final = 4
"""A throttled node has its share divided by this."""
_THROTTLED_EVERY_ROUNDS: Final = 3
"""Throttling takes long and has a large effect, so it is measured in fewer rounds."""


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
    partitions: int = 0
    """0 stands for the default of a new cluster with that many nodes."""
    replicas: int = 3
    """Applies only to kvstore. Each node of etcd holds all keys."""
    settings: tuple[Setting, ...] = ()
    """In the order of the runs. A throttled node leaves a backlog, so those settings come last."""

    def settings_in(self, round_number: int) -> list[Setting]:
        """Returns all settings of a round, in order. The first round has the number 0."""
        throttles = round_number % _THROTTLED_EVERY_ROUNDS == 0
        others = [each for each in self.settings if throttles or not each.is_throttled]
        return [Setting.USUAL, *others]

    def calls(self, setting: Setting) -> list[str]:
        """Returns the calls that are measured in `setting`. etcd has no hash tags."""
        if setting.is_throttled:
            return ["put", "get"]
        if setting is not Setting.USUAL:
            return ["put", "get", "transfer"]
        return [call for call in CALLS if self.store == "kvstore" or call != "list-tagged"]


LAYOUTS: Final = (
    Layout("kvstore-3", "kvstore", 3, settings=(Setting.FEW_CALLERS, Setting.SLOW_LEADER)),
    Layout("kvstore-4", "kvstore", 4),
    Layout("kvstore-5", "kvstore", 5),
    Layout("kvstore-9", "kvstore", 9),
    Layout("five-replicas", "kvstore", 5, replicas=5),
    Layout("one-partition", "kvstore", 3, partitions=1),
    Layout(
        "etcd-3",
        "etcd",
        3,
        settings=(Setting.SHARED_CLIENTS, Setting.SLOW_FOLLOWER, Setting.SLOW_LEADER),
    ),
    Layout("etcd-5", "etcd", 5),
)
