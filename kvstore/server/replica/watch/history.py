"""Decides, on a partition's leader, how much history of changes the partition keeps for watches.

A partition starts recording changes when a client asks for them. It stops when no client has
asked for a whole retention period, because a client that returned later would not find its
changes anyway. Writes therefore pay for the history only while someone watches it. The cost is
that each change is stored a second time, and that compactions rewrite it.

The leader proposes each decision as a log entry, a *retention command*. These commands are rare.
Each also marks the current end of the history, so that a later one can trim the history up to that
point. A partition without writes gets them only until its history is empty. It keeps recording, so
a cursor that has missed nothing stays valid.
"""

import contextlib
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from kvstore.cluster.errors import ProposalRefused
from kvstore.cluster.ids import GroupId, Index, Term
from kvstore.codec.command import HISTORY_KINDS, encode_command, with_clock
from kvstore.codec.watch.history import (
    HistoryHead,
    HistoryPoint,
    RetentionCommand,
    encode_retention,
)
from kvstore.server.replica.context import HostContext
from kvstore.server.replica.expiry import KeyExpirer
from kvstore.server.replica.log.downtime import Downtimes
from kvstore.server.replica.part import HostPart
from kvstore.server.replica.replica import Replica

TRIM_STEPS: Final = 16
"""A history is trimmed in steps of about 1/TRIM_STEPS of its limits."""
PREVIOUS_MS: Final = 60_000
"""Previous values are recorded for this long after a client last asked for them."""
_CHECK_TICKS: Final = 8
"""Ticks between checks of all partitions."""


@dataclass(frozen=True, slots=True)
class HistoryLimits:
    """The retention limits of the history, which are the same on all nodes."""

    age_ms: int = 900_000
    """The retention period; 0 turns the history off."""
    bytes_max: int = 256 << 20
    """The size limit for all partitions of the cluster together. Each gets an equal share."""

    def per_partition(self, partitions: int) -> HistoryLimits:
        """Returns one partition's retention limits: the same age, and an equal share of bytes."""
        return HistoryLimits(self.age_ms, self.bytes_max // partitions)


def next_retention_command(
    head: HistoryHead | None,
    current: HistoryPoint,
    limits: HistoryLimits,
    *,
    is_wanted: bool,
    previous: bool,
    resumed_ms: int = 0,
) -> RetentionCommand | None:
    """Returns the retention command that a partition's history needs now, if any.

    `current` is the partition's current position, and `limits` are its share of the retention
    limits. `is_wanted` means that a client has recently asked for changes, and `previous` that a
    client has asked for previous values. Nobody could read the history during a downtime, so ages
    count from `resumed_ms` at the earliest.
    """
    if head is None:
        return RetentionCommand(is_enabled=True, previous=previous) if is_wanted else None
    last = head.points[-1]
    old = [
        each
        for each in head.points[1:]
        if current.clock_ms - max(each.clock_ms, resumed_ms) >= limits.age_ms
    ]
    lacks_previous = previous and not head.previous
    if current.revision == last.revision and not lacks_previous:
        # Only by age: the size limit could drop the latest write before any watcher has read it.
        return RetentionCommand(True, old[-1].revision, head.previous) if old else None
    if not is_wanted:
        return RetentionCommand(is_enabled=False)
    is_due = (
        previous != head.previous
        or (current.clock_ms - last.clock_ms) * TRIM_STEPS >= limits.age_ms
        or (current.bytes - last.bytes) * TRIM_STEPS >= limits.bytes_max
    )
    if not is_due:
        return None
    return RetentionCommand(True, _oldest_to_keep(head, old, current, limits).revision, previous)


def _oldest_to_keep(
    head: HistoryHead, old: list[HistoryPoint], current: HistoryPoint, limits: HistoryLimits
) -> HistoryPoint:
    """Returns the recorded position up to which the history can be trimmed under `limits`."""
    first, *others = head.points
    for point in others:
        if point in old or current.bytes - first.bytes > limits.bytes_max:
            first = point
    return first


@dataclass(slots=True)
class _TermDemand:
    """Records when clients last asked for a partition's change history.

    It covers one term in which this node leads. Times are on the partition's clock.
    """

    term: Term
    requested_ms: int | None
    """When a client last asked for changes; None if none has."""
    previous_requested_ms: int | None
    """When a client last asked for previous values; None if none has."""
    command_index: Index = Index(0)
    """The log index of the last retention command that was proposed."""


class HistoryRetention(HostPart):
    """Tracks client demand for history in the partitions led here, and proposes
    retention commands."""

    def __init__(
        self,
        shared: HostContext,
        expirer: KeyExpirer,
        downtimes: Downtimes,
        limits: HistoryLimits,
        keeps_up: Callable[[], bool],
    ) -> None:
        """`keeps_up` returns whether the log and the engine can take more writes."""
        self._keeps_up = keeps_up
        self._shared = shared
        self._clock_ms = expirer.clock_ms
        self._resumed_ms = downtimes.resumed_ms
        self._limits = limits
        self._leader_terms: dict[GroupId, _TermDemand] = {}
        self._kept_ms = limits.age_ms
        self._ticks = 0

    def record_demand(self, replica: Replica, *, previous: bool) -> bool:
        """Records that a watcher wants the change history of the partition of `replica`.

        With `previous`, the watcher also wants the values that the changes replaced. If the
        partition does not keep these data yet and `replica` is its leader, the replica at once
        proposes to start keeping them. Returns False if the partition has no history and is
        not about to get one.
        """
        state = replica.state
        if state is None or not replica.is_leader:
            return state is not None and state.history.head is not None
        leader_term, clock_ms = self._leader_term(replica), self._clock_ms(replica)
        leader_term.requested_ms = clock_ms
        if previous:
            leader_term.previous_requested_ms = clock_ms
        head = state.history.head
        if head is None or (previous and not head.previous):
            self._propose_if_needed(replica)
        return head is not None or self._limits.age_ms > 0

    def tick(self) -> None:
        """Periodically checks whether the partitions led here need a retention command."""
        self._ticks += 1
        if self._ticks % _CHECK_TICKS or not self._keeps_up():
            return
        self._kept_ms = self._limits.age_ms
        for group, replica in self._shared.replicas.items():
            state = replica.state
            if state is None or not replica.is_leader:
                continue
            head = state.history.head
            if head is not None and head.points[0].bytes:  # it has been trimmed, perhaps for size
                self._kept_ms = min(
                    self._kept_ms, self._clock_ms(replica) - head.points[0].clock_ms
                )
            if head is not None or group in self._leader_terms:
                self._propose_if_needed(replica)

    def kept_ms(self, *, previous: bool) -> int:
        """Returns roughly how long a watcher may be disconnected and still resume.

        This applies to the partitions that this node leads. After that time, the changes that
        the watcher missed may have been dropped. If the watcher wants `previous` values, the
        time may be shorter, because the partition may stop recording those values.
        """
        return min(self._kept_ms, PREVIOUS_MS) if previous else self._kept_ms

    def drop(self, group: GroupId) -> None:
        """Forgets `group`, whose replica has closed."""
        self._leader_terms.pop(group, None)

    def _leader_term(self, replica: Replica) -> _TermDemand:
        """Returns when clients last asked for the history of `replica` in the current term.

        A new leader does not know which requests the previous leader received. So it assumes
        that clients have just asked for everything that the history currently records.
        """
        leader_term = self._leader_terms.get(replica.group)
        if leader_term is None or leader_term.term != replica.core.term:
            head = None if replica.state is None else replica.state.history.head
            now_ms = self._clock_ms(replica)
            leader_term = self._leader_terms[replica.group] = _TermDemand(
                replica.core.term,
                None if head is None else now_ms,
                now_ms if head is not None and head.previous else None,
            )
        return leader_term

    def _propose_if_needed(self, replica: Replica) -> None:
        """Proposes the retention command that `replica` needs, unless one is in flight."""
        shared, state, cluster_map = self._shared, replica.state, self._shared.stores.meta.map
        leader_term = self._leader_term(replica)
        if (
            state is None
            or cluster_map is None
            or leader_term.command_index > replica.core.applied
            or replica.snapshot_pauses  # a command advances the clock, which hides expired keys
            or not shared.admission.may_commit(replica)
        ):
            return
        limits, clock_ms = self._limits, self._clock_ms(replica)
        retention = next_retention_command(
            state.history.head,
            HistoryPoint(clock_ms, state.revision, state.history.bytes),
            limits.per_partition(cluster_map.settings.partitions),
            is_wanted=_is_within(limits.age_ms, leader_term.requested_ms, clock_ms),
            previous=_is_within(
                min(PREVIOUS_MS, limits.age_ms), leader_term.previous_requested_ms, clock_ms
            ),
            resumed_ms=self._resumed_ms(replica.group),
        )
        if retention is not None:
            command = encode_command(
                HISTORY_KINDS, [b""], [encode_retention(retention)], timed=True
            )
            with contextlib.suppress(ProposalRefused):
                leader_term.command_index = replica.core.propose(with_clock(command, clock_ms))
                shared.scheduler.mark_dirty(replica)


def _is_within(period_ms: int, then_ms: int | None, now_ms: int) -> bool:
    return then_ms is not None and now_ms - then_ms < period_ms
