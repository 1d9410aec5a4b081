"""Interrupts Raft snapshots in mid-transfer, and counts the transfers that are resumed afterwards.

Random faults rarely hit a transfer, so these faults wait for one.
"""

import contextlib
from collections import Counter
from collections.abc import Callable
from typing import Final

from kvstore.cluster.ids import GroupId
from kvstore.errors import KVStoreError
from kvstore.proof.simulation.cluster import SimulatedCluster
from kvstore.proof.simulation.node import SimulatedNode
from kvstore.proof.simulation.runtime.machine import MachineState
from kvstore.server.replica.snapshot.receiver import SnapshotReceiver

INTERRUPTION_KINDS: Final = ("kill receiver", "kill sender", "change sender")
_POLL_S: Final = 0.02
_INTERRUPT_SHARE: Final = 0.2
"""The probability that a poll cuts a transfer that it finds."""
_FLUSH_SHARE: Final = 0.8
"""The probability that the engine of a killed receiver has just flushed."""
_DOWN_S_MAX: Final = 1.0


class SnapshotInterrupter:
    """Kills receivers and senders of snapshots, and makes senders give up their leadership."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        self.counts: Final[Counter[str]] = Counter()
        """The cuts by kind, and under "resumed after KIND" those that a resumed stream followed."""
        self._cluster = cluster
        self._random = cluster.kernel.random("snapshot cuts")
        self._last: dict[str, tuple[str, SnapshotReceiver, int]] = {}
        """By receiving node: the kind of the last cut, and its receiver with its count of resumed
        streams at that time."""

    def start(self) -> None:
        """Starts looking for transfers, until the phase with faults ends."""
        self._schedule(_POLL_S, self._poll)

    def _schedule(self, delay_s: float, action: Callable[[], None]) -> None:
        if self._cluster.now_s + delay_s < self._cluster.config.fault_phase_s:
            self._cluster.kernel.schedule_after(delay_s, action)

    def _poll(self) -> None:
        self._schedule(_POLL_S, self._poll)
        for node in list(self._cluster.machines.values()):
            if not _is_running(node):
                continue
            self._count_resumed(node)
            # The first chunk of a stream is empty.
            streams = node.host.parts.receiver.streams
            groups = [group for group, stream in streams.items() if stream.expected > 1]
            if groups and node.name not in self._last and self._random.random() < _INTERRUPT_SHARE:
                self._interrupt(node, self._random.choice(groups))

    def _count_resumed(self, node: SimulatedNode) -> None:
        if node.name not in self._last:
            return
        kind, before, resumed = self._last[node.name]
        receiver = node.host.parts.receiver
        if receiver.resumed > (resumed if receiver is before else 0):
            self.counts[f"resumed after {kind}"] += 1
            del self._last[node.name]
        elif not receiver.streams and not receiver.partials:
            del self._last[node.name]

    def _interrupt(self, node: SimulatedNode, group: GroupId) -> None:
        kind, receiver = self._random.choice(INTERRUPTION_KINDS), node.host.parts.receiver
        sender = self._leader_of(group)
        if sender is None:
            return
        self.counts[kind] += 1
        self._last[node.name] = kind, receiver, receiver.resumed
        self._cluster.kernel.record("snapshot cut", kind, node.name, group)
        if kind == "change sender":
            sender.host.step_down(group)
            return
        victim = node if kind == "kill receiver" else sender
        if victim is node and self._random.random() < _FLUSH_SHARE:
            with contextlib.suppress(KVStoreError, OSError):
                node.engine.flush()
        victim.kill()
        self._schedule(self._random.uniform(0, _DOWN_S_MAX), victim.start)

    def _leader_of(self, group: GroupId) -> SimulatedNode | None:
        for node in self._cluster.machines.values():
            replica = node.host.replicas.get(group) if _is_running(node) else None
            if replica is not None and replica.is_leader:
                return node
        return None


def _is_running(node: SimulatedNode) -> bool:
    return node.state is MachineState.RUNNING and node.is_up and not node.host.is_stopped
