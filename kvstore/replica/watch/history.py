"""Leaders decide what their partitions keep of their changes, by orders in the log.

A partition begins to keep changes when somebody asks for them. It stops when nobody has asked for
as long as changes are kept: whoever comes back later would not find them anyway. So writers pay for
the history only while somebody follows it.

An order is rare. It notes where the history stands by then, and the history can be cut at such a
place. A partition where nothing is written is left alone.
"""

from __future__ import annotations

import contextlib
from dataclasses import dataclass
from typing import Final

from kvstore.cluster import levels
from kvstore.cluster.errors import ProposalRefused
from kvstore.cluster.ids import GroupId, Index, Term
from kvstore.codec.command import ORDER, encode_command, with_clock
from kvstore.codec.history import HistoryHead, HistoryOrder, HistoryPoint, encode_order
from kvstore.replica.context import Shared
from kvstore.replica.expiry import KeyExpirer
from kvstore.replica.replica import Replica

SHARES: Final = 16
"""A history is cut by about one of so many parts at a time."""
PREVIOUS_MS: Final = 60_000
"""Replaced records are kept for so long after somebody has last asked for them."""
_LOOK_TICKS: Final = 8
"""Between two looks at all partitions."""


@dataclass(frozen=True, slots=True)
class HistoryLimits:
    """How much is kept; the same on all nodes."""

    age_ms: int = 900_000
    """0: nothing."""
    bytes_max: int = 256 << 20
    """Of all partitions of the cluster together: each has an equal share."""

    def of_one(self, partitions: int) -> HistoryLimits:
        """Those of one among so many partitions."""
        return HistoryLimits(self.age_ms, self.bytes_max // partitions)


def next_order(
    head: HistoryHead | None,
    here: HistoryPoint,
    limits: HistoryLimits,
    *,
    is_wanted: bool,
    previous: bool,
) -> HistoryOrder | None:
    """The order that a partition needs now; None: none.

    `here` is where it stands, `limits` are its own. `is_wanted`: somebody has asked for changes
    lately; `previous`: also for the records that they replaced.
    """
    if head is None:
        return HistoryOrder(keeps=True, previous=previous) if is_wanted else None
    last = head.points[-1]
    lacks_previous = previous and not head.previous
    if here.revision == last.revision and not lacks_previous:
        return None
    if not is_wanted:
        return HistoryOrder(keeps=False)
    is_due = (
        previous != head.previous
        or (here.clock_ms - last.clock_ms) * SHARES >= limits.age_ms
        or (here.bytes - last.bytes) * SHARES >= limits.bytes_max
    )
    if not is_due:
        return None
    return HistoryOrder(True, _beginning(head, here, limits).revision, previous)


def _beginning(head: HistoryHead, here: HistoryPoint, limits: HistoryLimits) -> HistoryPoint:
    """The point from which on a history is to be kept."""
    first, *others = head.points
    for point in others:
        is_old = here.clock_ms - point.clock_ms >= limits.age_ms
        if is_old or here.bytes - first.bytes > limits.bytes_max:
            first = point
    return first


@dataclass(slots=True)
class _Reign:
    """What this node knows of a partition that it leads in one term, by the partition's clock."""

    term: Term
    asked_ms: int | None
    """When somebody last asked for changes; None: not lately."""
    previous_asked_ms: int | None
    """The same for replaced records."""
    order: Index = Index(0)
    """The last order that was proposed."""


class Histories:
    """See the module."""

    def __init__(self, shared: Shared, expirer: KeyExpirer, limits: HistoryLimits) -> None:
        self._shared = shared
        self._clock_ms = expirer.clock_ms
        self._limits = limits
        self._reigns: dict[GroupId, _Reign] = {}
        self._ticks = 0

    def ask(self, replica: Replica, *, previous: bool) -> bool:
        """Somebody asks for changes of `replica`, and for `previous` records. Where they are not
        kept, the leader begins it at once. Returns False if none are, and none will be by this."""
        state = replica.state
        if state is None or not replica.is_leader:
            return state is not None and state.history.head is not None
        reign, clock_ms = self._reign(replica), self._clock_ms(replica)
        reign.asked_ms = clock_ms
        if previous:
            reign.previous_asked_ms = clock_ms
        head = state.history.head
        if head is None or (previous and not head.previous):
            self._look_at(replica)
        return head is not None or self._limits.age_ms > 0

    def tick(self, *, may_propose: bool) -> None:
        """Time passes: looks now and then at every partition that is led here."""
        self._ticks += 1
        if self._ticks % _LOOK_TICKS or not may_propose:
            return
        for group, replica in self._shared.replicas.items():
            state = replica.state
            if state is None or not replica.is_leader:
                continue
            if state.history.head is not None or group in self._reigns:
                self._look_at(replica)

    def drop(self, group: GroupId) -> None:
        """The replica of `group` is closed."""
        self._reigns.pop(group, None)

    def _reign(self, replica: Replica) -> _Reign:
        """A new leader does not know who asked the last one: it takes it that all have just asked
        for what is kept."""
        reign = self._reigns.get(replica.group)
        if reign is None or reign.term != replica.core.term:
            head = None if replica.state is None else replica.state.history.head
            now_ms = self._clock_ms(replica)
            reign = self._reigns[replica.group] = _Reign(
                replica.core.term,
                None if head is None else now_ms,
                now_ms if head is not None and head.previous else None,
            )
        return reign

    def _look_at(self, replica: Replica) -> None:
        """Proposes what `replica` needs, one order at a time."""
        shared, state, cluster_map = self._shared, replica.state, self._shared.stores.meta.map
        reign = self._reign(replica)
        if (
            state is None
            or cluster_map is None
            or cluster_map.level < levels.ELASTIC
            or reign.order > replica.core.applied
            or not shared.admission.may_commit(replica)
        ):
            return
        limits, clock_ms = self._limits, self._clock_ms(replica)
        order = next_order(
            state.history.head,
            HistoryPoint(clock_ms, state.revision, state.history.bytes),
            limits.of_one(cluster_map.settings.partitions),
            is_wanted=_is_within(limits.age_ms, reign.asked_ms, clock_ms),
            previous=_is_within(min(PREVIOUS_MS, limits.age_ms), reign.previous_asked_ms, clock_ms),
        )
        if order is not None:
            command = encode_command(ORDER, [b""], [encode_order(order)], timed=True)
            with contextlib.suppress(ProposalRefused):
                reign.order = replica.core.propose(with_clock(command, clock_ms))
                shared.scheduler.touch(replica)


def _is_within(period_ms: int, then_ms: int | None, now_ms: int) -> bool:
    return then_ms is not None and now_ms - then_ms < period_ms
