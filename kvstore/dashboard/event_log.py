"""The dashboard's event log, which describes changes in a cluster's status. Pure."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from kvstore.client.admin.health import (
    Severity,
    describe_degraded_links,
    partitions_without_majority,
)
from kvstore.client.admin.status import ClusterStatus, NodeStatus, Shape
from kvstore.cluster.ids import GroupId, NodeId
from kvstore.codec.text import counted
from kvstore.dashboard.observer import PollResult

EVENTS_KEPT: Final = 100
_EventText = tuple[Severity, str]


@dataclass(frozen=True, slots=True)
class ClusterEvent:
    """One entry of the dashboard's event log, such as "n2 has restarted"."""

    at_s: float
    """When the event was observed, by this machine's clock."""
    mood: Severity
    text: str


class EventLog:
    """Derives events by comparing each poll of a cluster with the previous poll."""

    def __init__(self) -> None:
        self.events: Final[deque[ClusterEvent]] = deque(maxlen=EVENTS_KEPT)
        """The recent events, oldest first."""
        self._previous: ClusterStatus | None = None
        self._was_unreachable = False
        self._leaders: dict[GroupId, NodeId] = {}
        """The last known leader of each partition."""
        self._leader_event: ClusterEvent | None = None
        """The last event about leaders. `_leader_changes` counts the changes that it covers."""
        self._leader_changes = 0
        self._are_moving = False

    def record_poll(self, poll: PollResult) -> None:
        """Adds events for what has changed since the previous poll."""
        is_unreachable, status = poll.problem is not None, poll.status
        if is_unreachable and not self._was_unreachable and self._previous is not None:
            self._add(poll.at_s, [(Severity.UNKNOWN, "No node answers any more")])
        if self._was_unreachable and not is_unreachable and self._previous is not None:
            self._add(poll.at_s, [(Severity.GOOD, "Nodes answer again")])
        self._was_unreachable = is_unreachable
        if is_unreachable or status is None:
            return
        if self._previous is not None:
            self._add(poll.at_s, _node_events(self._previous, status))
            self._add(poll.at_s, _availability_events(self._previous, status))
            self._add(poll.at_s, _placement_events(self._previous.shape, status.shape))
        self._add(poll.at_s, self._move_events(status.shape))
        self._record_leader_changes(poll.at_s, status)
        self._previous = status

    def _add(self, at_s: float, updates: Iterator[_EventText] | list[_EventText]) -> None:
        self.events.extend(ClusterEvent(at_s, mood, text) for mood, text in updates)

    def _move_events(self, shape: Shape | None) -> Iterator[_EventText]:
        """Yields the start and the end of a rebalance, ignoring the pauses between its moves."""
        if shape is None:
            return
        if shape.moves and not self._are_moving:
            self._are_moving = True
            yield Severity.NOTICE, "Partitions begin to move"
        elif self._are_moving and shape.is_settled:
            self._are_moving = False
            yield Severity.GOOD, "All moves of partitions have ended"

    def _record_leader_changes(self, at_s: float, status: ClusterStatus) -> None:
        """Records leader changes, ignoring leaderless gaps. Consecutive changes form one event."""
        changed = 0
        for each in status.partitions:
            if each.leader is not None:
                changed += self._leaders.get(each.group, each.leader) != each.leader
                self._leaders[each.group] = each.leader
        if not changed:
            return
        if self.events and self.events[-1] is self._leader_event:
            self.events.pop()
        else:
            self._leader_changes = 0
        self._leader_changes += changed
        text = counted(
            self._leader_changes,
            "new leaders of partitions",
            "new leader of a partition",
            commas=True,
        )
        self._leader_event = ClusterEvent(at_s, Severity.NOTICE, text)
        self.events.append(self._leader_event)


def _node_events(before: ClusterStatus, now: ClusterStatus) -> Iterator[_EventText]:
    earlier = {node.node_id: node for node in before.nodes}
    for node in now.nodes:
        old = earlier.pop(node.node_id, None)
        if old is None:
            yield Severity.GOOD, f"{node.node_id} has joined the cluster"
        elif old.is_reachable and not node.is_reachable:
            yield Severity.WARNING, f"{node.node_id} does not answer any more"
        elif node.is_reachable and not old.is_reachable:
            yield Severity.GOOD, f"{node.node_id} answers again"
        elif _has_restarted(old, node):
            yield Severity.NOTICE, f"{node.node_id} has restarted"
        if node.short_of_space and not (old and old.short_of_space):
            yield Severity.WARNING, f"The disk of {node.node_id} is full"
    for name in earlier:
        yield Severity.NOTICE, f"{name} has left the cluster"


def _has_restarted(old: NodeStatus, node: NodeStatus) -> bool:
    return node.uptime_s is not None and old.uptime_s is not None and node.uptime_s < old.uptime_s


def _availability_events(before: ClusterStatus, now: ClusterStatus) -> Iterator[_EventText]:
    """Yields an event when more partitions lose their majority, when all have regained it, and
    when links fail or recover."""
    earlier, halted = partitions_without_majority(before), partitions_without_majority(now)
    if halted > earlier:
        yield (
            Severity.TROUBLE,
            counted(halted, "partitions cannot be used", "partition cannot be used", commas=True),
        )
    elif earlier and not halted:
        yield Severity.GOOD, "All partitions can be used again"
    if set(now.badly_linked_nodes) - set(before.badly_linked_nodes):
        yield Severity.WARNING, f"Degraded: {describe_degraded_links(now)}"
    elif before.badly_linked_nodes and now.is_healthy and not now.badly_linked_nodes:
        yield Severity.GOOD, "All links work again"


def _placement_events(before: Shape | None, now: Shape | None) -> Iterator[_EventText]:
    if before is None or now is None:
        return
    for name, own in now.nodes.items():
        old = before.nodes.get(name)
        if old is not None and old.is_draining != own.is_draining:
            change = "is draining" if own.is_draining else "gets its share of the data again"
            yield Severity.NOTICE, f"{name} {change}"
    if before.is_paused != now.is_paused:
        yield Severity.NOTICE, f"Rebalancing {'is paused' if now.is_paused else 'has resumed'}"
