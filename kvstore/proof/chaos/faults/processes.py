"""Faults of processes: nodes are killed, paused, restarted or wiped, or lose power."""

from collections.abc import Awaitable, Callable
from random import Random
from typing import Final

from kvstore.proof.chaos.faults.fault import ChaosContext, Fault, InjectedFault
from kvstore.proof.chaos.target import ClusterPart, NodeState

_SHORT_PAUSE: Final = (0.1, 0.4)
_LONG_PAUSE: Final = (1.5, 4.0)
"""In multiples of the maximum election timeout."""


class _SingleNodeFault(Fault):
    """The base class of faults that hit the process of one node."""

    breaks = ClusterPart.PROCESSES
    can_last = True
    _victim: str | None = None

    async def choose_victim(self) -> str:
        """Returns the node to inject the fault into: a random one."""
        return self.step.nodes[0]

    async def _restore_victim(self, restore: Callable[[str], Awaitable[None]]) -> None:
        """Restores the affected node, if any, by calling `restore`."""
        if self._victim is not None:
            await restore(self._victim)
            self.context.record_state(self._victim, NodeState.RUNNING)


class _LeaderFault(_SingleNodeFault):
    """The base of faults that hit the node that leads the most partitions."""

    async def choose_victim(self) -> str:
        """Returns the node that leads the most partitions, or a random node if none leads."""
        return await self.context.busiest_leader() or self.step.nodes[0]


class Kill(_SingleNodeFault):
    """A node is killed (SIGKILL) and restarted."""

    name = "kill"

    async def begin(self) -> InjectedFault:
        """Kills the node."""
        self._victim = victim = await self.choose_victim()
        await self.target.kill(victim)
        self.context.record_state(victim, NodeState.DOWN)
        return InjectedFault((victim,), "SIGKILL")

    async def heal(self) -> None:
        """Restarts the node."""
        await self._restore_victim(self.target.start)


class Pause(_SingleNodeFault):
    """A node is paused (SIGSTOP), for less or more than an election timeout."""

    name = "pause"

    @classmethod
    def draw_duration_s(cls, random: Random, election_timeout_s: float) -> float:
        """Draws a pause that is clearly shorter or clearly longer than an election timeout."""
        timeouts = _SHORT_PAUSE if random.random() < 0.3 else _LONG_PAUSE
        return random.uniform(*timeouts) * election_timeout_s

    async def begin(self) -> InjectedFault:
        """Pauses the node."""
        self._victim = victim = await self.choose_victim()
        await self.target.pause(victim)
        self.context.record_state(victim, NodeState.PAUSED)
        timeouts = self.step.duration_s * 1000 / self.target.election_timeout_ms
        return InjectedFault((victim,), f"for {timeouts:.2f} election timeouts")

    async def heal(self) -> None:
        """Resumes the node."""
        await self._restore_victim(self.target.resume)


class LeaderKill(_LeaderFault, Kill):
    """The node that leads the most partitions is killed and restarted."""

    name = "leader-kill"


class LeaderPause(_LeaderFault, Pause):
    """The node that leads the most partitions is paused."""

    name = "leader-pause"


class RestartAll(Fault):
    """All nodes are killed at once."""

    name = "restart-all"
    breaks = ClusterPart.PROCESSES
    duration_range_s = (0.0, 1.0)
    inject_and_recover_s = 5.0
    acts_at_once = True

    async def begin(self) -> InjectedFault:
        """Kills all nodes."""
        for node in self.step.nodes:
            await self.target.kill(node)
            self.context.record_state(node, NodeState.DOWN)
        return InjectedFault(self.step.nodes, "SIGKILL of all")

    async def heal(self) -> None:
        """Starts all nodes that are down."""
        await self.target.start_all()
        for node in self.step.nodes:
            self.context.record_state(node, NodeState.RUNNING)


class RollingRestart(RestartAll):
    """The nodes are stopped (SIGTERM) and restarted one at a time."""

    name = "rolling-restart"
    duration_range_s = (0.0, 0.0)
    ends_within_begin = True

    @classmethod
    def overhead_s(cls, nodes: int) -> float:
        """Allows one restart for each node."""
        return nodes * Kill.inject_and_recover_s

    async def begin(self) -> InjectedFault:
        """Restarts each node, and waits for the cluster to recover before the next."""
        for node in self.step.nodes:
            await self.target.stop(node)
            self.context.record_state(node, NodeState.DOWN)
            await self.target.start(node)
            self.context.record_state(node, NodeState.RUNNING)
            await self.context.wait_until_healthy()
        return InjectedFault(self.step.nodes, "SIGTERM and start, one after the other")


class Wipe(Kill):
    """A node is killed, loses its data, and rejoins with an empty disk and a new identity."""

    name = "wipe"
    breaks = ClusterPart.DATA
    nodes_min = 3
    duration_range_s = (0.0, 2.0)
    inject_and_recover_s = 12.0

    async def begin(self) -> InjectedFault:
        """Kills the node. Its data is deleted in `heal`."""
        begun = await super().begin()
        return InjectedFault(begun.targets, "SIGKILL, and its data are deleted")

    async def heal(self) -> None:
        """Deletes the node's data and lets it rejoin."""
        await self._restore_victim(self.target.rejoin)


class PowerCutAll(RestartAll):
    """All nodes lose power at the same moment, and with it everything that they have not synced."""

    name = "power-cut-all"
    breaks = ClusterPart.POWER

    async def begin(self) -> InjectedFault:
        """Cuts the power of all nodes."""
        return await _cut_power(self.context, self.step.nodes)


class PowerCut(Kill):
    """A node loses power, and with it everything that it has not synced."""

    name = "power-cut"
    breaks = ClusterPart.POWER
    acts_at_once = True

    async def begin(self) -> InjectedFault:
        """Cuts the power of the node."""
        self._victim = await self.choose_victim()
        return await _cut_power(self.context, (self._victim,))


async def _cut_power(context: ChaosContext, nodes: tuple[str, ...]) -> InjectedFault:
    file_systems = await context.target.cut_power(nodes)
    for node in nodes:
        context.record_state(node, NodeState.DOWN)
    return InjectedFault(nodes, f"unsynced writes to {file_systems} are lost")
