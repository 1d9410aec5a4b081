"""The dashboard's event log, which describes changes in a cluster's status. Pure."""

from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final, NamedTuple

from kvstore.client.admin.health import (
    NodeState,
    Severity,
    describe_degraded_links,
    node_state,
    partitions_without_majority,
    unconfirmed_partitions,
)
from kvstore.client.admin.status import ClusterStatus, NodeStatus, Shape, unseen_nodes
from kvstore.cluster.errors import OUTDATED_COPY
from kvstore.cluster.ids import GroupId, NodeId
from kvstore.codec.text import counted
from kvstore.dashboard.observer import PollResult

EVENTS_KEPT: Final = 100
_EventText = tuple[Severity, str]
_NOT_SERVING: Final[dict[NodeState, str]] = {
    "down": "does not answer any more",
    "late": "does not answer in time",
    "rejoining": "waits to rejoin without its data",
    "unknown": "denies you access",
    "outdated": OUTDATED_COPY,
    "frozen": "is frozen by a recovery",
}
"""What the log says when a node enters a state in which it is not known to serve."""


@dataclass(frozen=True, slots=True)
class ClusterEvent:
    """One entry of the dashboard's event log, such as "n2 has restarted"."""

    at_s: float
    """When the event was observed, by this machine's clock."""
    mood: Severity
    text: str


class _Silence(NamedTuple):
    """What the log says when polls stop getting a status, and when they get one again."""

    began: str
    ended: str


class EventLog:
    """Derives events by comparing each poll of a cluster with the previous poll."""

    def __init__(self) -> None:
        self.events: Final[deque[ClusterEvent]] = deque(maxlen=EVENTS_KEPT)
        """The recent events, oldest first."""
        self._previous: ClusterStatus | None = None
        self._silence: _Silence | None = None
        """Why the previous poll got no status, if it got none."""
        self._halted = 0
        """How many partitions were last known to be unusable. 0 only once all serve again."""
        self._leaders: dict[GroupId, NodeId] = {}
        """The last known leader of each partition."""
        self._leader_event: ClusterEvent | None = None
        """The last event about leaders. `_leader_changes` counts the changes that it covers."""
        self._leader_changes = 0
        self._are_moving = False

    def record_poll(self, poll: PollResult) -> None:
        """Adds events for what has changed since the previous poll."""
        status = poll.status
        if self._previous is not None:
            self._add(poll.at_s, self._silence_events(_silence_of(poll)))
        if poll.problem is not None or status is None:
            return
        if self._previous is None:
            self._halted = _count_halted(status)
        else:
            self._add(poll.at_s, _node_events(self._previous, status))
            self._add(poll.at_s, self._availability_events(status))
            self._add(poll.at_s, _link_events(self._previous, status))
            self._add(poll.at_s, _placement_events(self._previous.shape, status.shape))
        self._add(poll.at_s, self._move_events(status.shape))
        self._record_leader_changes(poll.at_s, status)
        self._previous = status

    def _add(self, at_s: float, updates: Iterator[_EventText]) -> None:
        self.events.extend(ClusterEvent(at_s, mood, text) for mood, text in updates)

    def _silence_events(self, now: _Silence | None) -> Iterator[_EventText]:
        before, self._silence = self._silence, now
        if now and now != before:
            yield Severity.UNKNOWN, now.began
        elif before and not now:
            yield Severity.GOOD, before.ended

    def _availability_events(self, status: ClusterStatus) -> Iterator[_EventText]:
        """Yields an event when more partitions become unusable, and when all serve again."""
        halted = _count_halted(status)
        if halted > self._halted:
            what = counted(halted, "partitions", commas=True)
            yield Severity.TROUBLE, f"{what} cannot be used"
        if halted:
            self._halted = halted
        elif self._halted and not (unconfirmed_partitions(status) or status.frozen_nodes):
            self._halted = 0
            yield Severity.GOOD, "All partitions can be used again"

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


def _silence_of(poll: PollResult) -> _Silence | None:
    if poll.is_replaced:
        return _Silence(poll.verdict.sentence, "The former cluster answers again")
    if poll.is_refused:
        return _Silence(poll.verdict.sentence, "The cluster grants you access again")
    if poll.problem is not None:
        return _Silence("No node answers any more", "Nodes answer again")
    return None


def _count_halted(status: ClusterStatus) -> int:
    """Counts the partitions that are known to lack a majority."""
    return 0 if unseen_nodes(status) else partitions_without_majority(status)


def _node_events(before: ClusterStatus, now: ClusterStatus) -> Iterator[_EventText]:
    earlier = {node.node_id: node for node in before.nodes}
    for node in now.nodes:
        old = earlier.pop(node.node_id, None)
        trouble = _NOT_SERVING.get(node_state(now, node))
        if old is None:
            yield Severity.GOOD, f"{node.node_id} has joined the cluster"
        elif trouble != _NOT_SERVING.get(node_state(before, old)):
            again = "takes part again" if old.is_reachable else "answers again"
            mood = Severity.WARNING if trouble else Severity.GOOD
            yield mood, f"{node.node_id} {trouble or again}"
        elif _has_restarted(old, node):
            yield Severity.NOTICE, f"{node.node_id} has restarted"
        if node.short_of_space and not (old and old.short_of_space):
            yield Severity.WARNING, f"The disk of {node.node_id} is full"
    for name in earlier:
        yield Severity.NOTICE, f"{name} has left the cluster"


def _has_restarted(old: NodeStatus, node: NodeStatus) -> bool:
    return node.uptime_s is not None and old.uptime_s is not None and node.uptime_s < old.uptime_s


def _link_events(before: ClusterStatus, now: ClusterStatus) -> Iterator[_EventText]:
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
