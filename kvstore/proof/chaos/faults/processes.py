"""Faults of processes: nodes are killed, paused, restarted or wiped."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from random import Random
from typing import Final

from kvstore.proof.chaos.faults.fault import Begun, Fault
from kvstore.proof.chaos.target import NodeState, Part

_SHORT_PAUSE: Final = (0.1, 0.4)
_LONG_PAUSE: Final = (1.5, 4.0)
"""In multiples of the maximum election timeout."""


class _OneNode(Fault):
    """The base class of faults that hit the process of one node."""

    breaks = Part.PROCESSES
    _victim: str | None = None

    async def choose(self) -> str:
        """Returns the node to inject the fault into: a random one."""
        return self.round.nodes[0]

    async def _bring_back(self, bring: Callable[[str], Awaitable[None]]) -> None:
        """Restores the affected node, if any, by calling `bring`."""
        if self._victim is not None:
            await bring(self._victim)
            self.scene.note(self._victim, NodeState.RUNNING)


class _LeadingNode(_OneNode):
    """The base of faults that hit the node that leads the most partitions."""

    async def choose(self) -> str:
        """Returns the node that leads the most partitions, or a random node if none leads."""
        return await self.scene.leading() or self.round.nodes[0]


class Kill(_OneNode):
    """A node is killed (SIGKILL) and restarted."""

    name = "kill"

    async def begin(self) -> Begun:
        """Kills the node."""
        self._victim = victim = await self.choose()
        await self.target.kill(victim)
        self.scene.note(victim, NodeState.DOWN)
        return Begun((victim,), "SIGKILL")

    async def heal(self) -> None:
        """Restarts the node."""
        await self._bring_back(self.target.start)


class Pause(_OneNode):
    """A node is paused (SIGSTOP), for less or more than an election timeout."""

    name = "pause"

    @classmethod
    def draw_hold_s(cls, random: Random, election_timeout_s: float) -> float:
        """Draws a pause that is clearly shorter or clearly longer than an election timeout."""
        timeouts = _SHORT_PAUSE if random.random() < 0.3 else _LONG_PAUSE
        return random.uniform(*timeouts) * election_timeout_s

    async def begin(self) -> Begun:
        """Pauses the node."""
        self._victim = victim = await self.choose()
        await self.target.pause(victim)
        self.scene.note(victim, NodeState.PAUSED)
        timeouts = self.round.hold_s * 1000 / self.target.election_timeout_ms
        return Begun((victim,), f"for {timeouts:.2f} election timeouts")

    async def heal(self) -> None:
        """Resumes the node."""
        await self._bring_back(self.target.resume)


class LeaderKill(_LeadingNode, Kill):
    """The node that leads the most partitions is killed and restarted."""

    name = "leader-kill"


class LeaderPause(_LeadingNode, Pause):
    """The node that leads the most partitions is paused."""

    name = "leader-pause"


class RestartAll(Fault):
    """All nodes are killed at once."""

    name = "restart-all"
    breaks = Part.PROCESSES
    hold_s = (0.0, 1.0)

    async def begin(self) -> Begun:
        """Kills all nodes."""
        for node in self.round.nodes:
            await self.target.kill(node)
            self.scene.note(node, NodeState.DOWN)
        return Begun(self.round.nodes, "SIGKILL of all")

    async def heal(self) -> None:
        """Starts all nodes that are down."""
        await self.target.start_all()
        for node in self.round.nodes:
            self.scene.note(node, NodeState.RUNNING)


class RollingRestart(RestartAll):
    """The nodes are stopped (SIGTERM) and restarted one at a time."""

    name = "rolling-restart"
    hold_s = (0.0, 0.0)
    is_over_once_begun = True

    async def begin(self) -> Begun:
        """Restarts each node, and waits for the cluster to recover before the next."""
        for node in self.round.nodes:
            await self.target.stop(node)
            self.scene.note(node, NodeState.DOWN)
            await self.target.start(node)
            self.scene.note(node, NodeState.RUNNING)
            await self.scene.whole()
        return Begun(self.round.nodes, "SIGTERM and start, one after the other")


class Wipe(Kill):
    """A node is killed, loses its data, and rejoins with an empty disk and a new identity."""

    name = "wipe"
    breaks = Part.DATA
    nodes_min = 3
    hold_s = (0.0, 2.0)

    async def begin(self) -> Begun:
        """Kills the node. Its data is deleted in `heal`."""
        begun = await super().begin()
        return Begun(begun.targets, "SIGKILL, and its data are deleted")

    async def heal(self) -> None:
        """Deletes the node's data and lets it rejoin."""
        await self._bring_back(self.target.rejoin)
