"""The dashboard's event log, which describes changes in a cluster's status. Pure."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from kvstore.client.admin.status import ClusterStatus, NodeStatus, Shape
from kvstore.cluster.ids import GroupId, NodeId
from kvstore.dashboard.observer import View
from kvstore.dashboard.verdict import Mood, count, halted_partitions

EVENTS_KEPT: Final = 100
_News = tuple[Mood, str]


@dataclass(frozen=True, slots=True)
class Event:
    """One entry of the dashboard's event log, such as "n2 has restarted"."""

    at_s: float
    """When the event was observed, by this machine's clock."""
    mood: Mood
    text: str


class EventLog:
    """Derives events by comparing each poll of a cluster with the previous poll."""

    def __init__(self) -> None:
        self.events: Final[deque[Event]] = deque(maxlen=EVENTS_KEPT)
        """The recent events, oldest first."""
        self._before: ClusterStatus | None = None
        self._was_silent = False
        self._leaders: dict[GroupId, NodeId] = {}
        """The last known leader of each partition."""
        self._led: Event | None = None
        """The last event about leaders. `_leader_changes` counts the changes that it covers."""
        self._changes = 0
        self._are_moving = False

    def note(self, view: View) -> None:
        """Adds events for what has changed since the previous poll."""
        is_silent, status = view.problem is not None, view.status
        if is_silent and not self._was_silent and self._before is not None:
            self._add(view.at_s, [(Mood.UNKNOWN, "No node answers any more")])
        if self._was_silent and not is_silent and self._before is not None:
            self._add(view.at_s, [(Mood.GOOD, "Nodes answer again")])
        self._was_silent = is_silent
        if is_silent or status is None:
            return
        if self._before is not None:
            self._add(view.at_s, _nodes(self._before, status))
            self._add(view.at_s, _service(self._before, status))
            self._add(view.at_s, _shape(self._before.shape, status.shape))
        self._add(view.at_s, self._moves(status.shape))
        self._note_leaders(view.at_s, status)
        self._before = status

    def _add(self, at_s: float, news: Iterator[_News] | list[_News]) -> None:
        self.events.extend(Event(at_s, mood, text) for mood, text in news)

    def _moves(self, shape: Shape | None) -> Iterator[_News]:
        """Yields the start and the end of a rebalance, ignoring the pauses between its moves."""
        if shape is None:
            return
        if shape.moves and not self._are_moving:
            self._are_moving = True
            yield Mood.NOTICE, "Partitions begin to move"
        elif self._are_moving and shape.is_settled:
            self._are_moving = False
            yield Mood.GOOD, "All moves of partitions have ended"

    def _note_leaders(self, at_s: float, status: ClusterStatus) -> None:
        """Records leader changes, ignoring leaderless gaps. Consecutive changes form one event."""
        changed = 0
        for each in status.partitions:
            if each.leader is not None:
                changed += self._leaders.get(each.group, each.leader) != each.leader
                self._leaders[each.group] = each.leader
        if not changed:
            return
        if self.events and self.events[-1] is self._led:
            self.events.pop()
        else:
            self._changes = 0
        self._changes += changed
        text = count(self._changes, "new leader of a partition", "new leaders of partitions")
        self._led = Event(at_s, Mood.NOTICE, text)
        self.events.append(self._led)


def _nodes(before: ClusterStatus, now: ClusterStatus) -> Iterator[_News]:
    earlier = {node.node_id: node for node in before.nodes}
    for node in now.nodes:
        old = earlier.pop(node.node_id, None)
        if old is None:
            yield Mood.GOOD, f"{node.node_id} has joined the cluster"
        elif old.is_reachable and not node.is_reachable:
            yield Mood.WARNING, f"{node.node_id} does not answer any more"
        elif node.is_reachable and not old.is_reachable:
            yield Mood.GOOD, f"{node.node_id} answers again"
        elif _has_restarted(old, node):
            yield Mood.NOTICE, f"{node.node_id} has restarted"
        if node.short_of_space and not (old and old.short_of_space):
            yield Mood.WARNING, f"The disk of {node.node_id} is full"
    for name in earlier:
        yield Mood.NOTICE, f"{name} has left the cluster"


def _has_restarted(old: NodeStatus, node: NodeStatus) -> bool:
    return node.uptime_s is not None and old.uptime_s is not None and node.uptime_s < old.uptime_s


def _service(before: ClusterStatus, now: ClusterStatus) -> Iterator[_News]:
    """Yields an event when more partitions lose their majority, or when all have regained it."""
    earlier, halted = halted_partitions(before), halted_partitions(now)
    if halted > earlier:
        yield Mood.TROUBLE, count(halted, "partition cannot be used", "partitions cannot be used")
    elif earlier and not halted:
        yield Mood.GOOD, "All partitions can be used again"


def _shape(before: Shape | None, now: Shape | None) -> Iterator[_News]:
    if before is None or now is None:
        return
    for name, own in now.nodes.items():
        old = before.nodes.get(name)
        if old is not None and old.is_draining != own.is_draining:
            change = "is draining" if own.is_draining else "gets its share of the data again"
            yield Mood.NOTICE, f"{name} {change}"
    if before.is_paused != now.is_paused:
        yield Mood.NOTICE, f"Rebalancing {'is paused' if now.is_paused else 'has resumed'}"
