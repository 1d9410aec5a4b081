"""Keeps a recent log index of each partition, so that a write survives the eviction of its session.

A partition refuses a command of an unknown session, unless the command names an index after the
last write of every evicted session (docs/internals/protocols.md). If a failover hides that refusal,
the client cannot retry. So the first attempt must already name a recent index.

Indexes come with every response, and with the cluster map, which an idle client refreshes now and
then. Only if both have failed does a write wait for a read (`is_outdated`).

A read after every pause would add a round trip to each occasional write, and a proof from elapsed
time would make exactly-once depend on clocks. So an idle client makes up to three small calls a
minute, on connections that are open anyway. The interval begins at 4 s, and returns to that when a
partition evicts quickly. With more nodes than replicas, a client's first write to a partition may
still need the read.
"""

from asyncio import AbstractEventLoop, TimerHandle
from math import inf
from typing import Final

from kvstore.client.dispatch.routing import Routing
from kvstore.client.transport.map_refresh import MapRefresher
from kvstore.generated.kvstore.v1 import admin_pb2

REFRESH_S_MIN: Final = 4.0
REFRESH_S_MAX: Final = 60.0
"""The interval between refreshes grows to this, unless a partition evicts quickly."""
_GROWTH: Final = 1.5
_QUICK_SHARE: Final = 0.125
"""A partition evicts quickly if it replaces this share of its sessions between two maps."""


class KnownIndexes:
    """The log indexes that a client knows its partitions to have applied, and their age."""

    def __init__(self, routing: Routing, refresher: MapRefresher, loop: AbstractEventLoop) -> None:
        self._routing = routing
        self._refresher = refresher
        self._loop = loop
        self.heard_s: dict[int, float] = {}
        """When each partition last told an index. Blocking calls set this from their threads."""
        self.may_evict = False
        """Whether any partition has evicted a session, or a map came without its index."""
        self._applied: dict[int, int] = {}
        """The indexes that session reads may ignore, unlike `Routing.seen_indexes`."""
        self._forgotten: dict[int, int] = {}
        self._interval_s = REFRESH_S_MIN
        self._timer: TimerHandle | None = None

    def of(self, partition: int) -> int:
        """Returns the highest index that `partition` is known to have applied."""
        return max(self._routing.seen_indexes[partition], self._applied.get(partition, 0))

    def is_outdated(self, partition: int) -> bool:
        """Returns whether a write should wait for a newer index of `partition`."""
        if self._forgotten.get(partition) == 0 or not self.may_evict:
            return False
        age_s_max = 2 * REFRESH_S_MAX if self._routing.seen_indexes[partition] else REFRESH_S_MIN
        return self._loop.time() - self.heard_s.get(partition, -inf) > age_s_max

    def record(self, partition: int, index: int) -> None:
        """Records that a replica of `partition` has just reported the applied `index`."""
        self._applied[partition] = max(self._applied.get(partition, 0), index)
        self.heard_s[partition] = self._loop.time()

    def record_eviction(self, partition: int, through: int) -> None:
        """Records that `partition` has evicted the sessions that were idle since `through`."""
        self._forgotten[partition] = max(self._forgotten.get(partition, 0), through)
        self.may_evict = self.may_evict or through > 0

    def record_map(self, response: admin_pb2.GetMapResponse) -> None:
        """Records the indexes of a map that was adopted, and plans the next refresh."""
        rows = zip(response.applied_indexes, response.forgotten_through, strict=False)
        for partition, (applied, forgotten) in enumerate(rows):
            if applied:
                evicted = forgotten - self._forgotten.get(partition, forgotten)
                if evicted > _QUICK_SHARE * (applied - forgotten):
                    self._interval_s = REFRESH_S_MIN
                    self.close()
                self.record(partition, applied)
                self.record_eviction(partition, forgotten)
            else:
                self.may_evict = True
        if response.applied_indexes and self._timer is None:
            self._plan()

    def close(self) -> None:
        """Cancels the next refresh."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _plan(self) -> None:
        self._timer = self._refresher.set_idle_timer(self._interval_s, self._refresh_if_idle)

    def _refresh_if_idle(self) -> None:
        seen_indexes, since_s = self._routing.seen_indexes, self._loop.time() - self._interval_s / 2
        ages = sorted(
            [
                (not seen_index, self.heard_s.get(at, -inf), at)
                for at, seen_index in enumerate(seen_indexes)
            ]
        )
        nodes, partitions = self._routing.nodes, self._routing.map.partitions
        idle = [partitions[at] for _is_unused, heard_s, at in ages if heard_s < since_s]
        if idle and any(seen_indexes):
            self._interval_s = min(_GROWTH * self._interval_s, REFRESH_S_MAX)
            groups = [[nodes[each].address for each in info.replicas] for info in idle]
            self._refresher.request_when_idle(groups)
        self._plan()
