"""Membership faults: nodes join, are drained, or die and are replaced.

Each fault begins by adding a new node, and removes that node again at the end. Without the
extra node, a three-node cluster would have no node to spare.
"""

from kvstore.proof.chaos.faults.fault import Fault, InjectedFault
from kvstore.proof.chaos.target import ClusterPart, NodeState


class JoinNode(Fault):
    """A new node joins and gets its share of the data. Later it is drained and removed."""

    name = "join"
    breaks = ClusterPart.MEMBERS
    duration_range_s = (3.0, 8.0)
    inject_and_recover_s = 20.0
    _new: str | None = None

    async def begin(self) -> InjectedFault:
        """Adds a node."""
        return InjectedFault((await self._add(),), "it joins")

    async def heal(self) -> None:
        """Drains and removes the new node."""
        if self._new is not None:
            await self.target.remove(self._new)

    async def _add(self) -> str:
        self._new = await self.target.add()
        return self._new


class DrainNode(JoinNode):
    """A node is drained, and later gets data again."""

    name = "drain"
    duration_range_s = (0.0, 1.0)
    inject_and_recover_s = 35.0
    _victim: str | None = None

    async def begin(self) -> InjectedFault:
        """Adds a node, drains an old node, and waits until the old node is empty."""
        new = await self._add()
        self._victim = victim = self.step.nodes[0]
        await self.target.drain(victim)
        await self.target.wait_until_drained(victim)
        return InjectedFault((victim, new), "the first is drained; the second joined to take over")

    async def heal(self) -> None:
        """Undrains the old node and removes the new one."""
        if self._victim is not None:
            await self.target.undrain(self._victim)
        await super().heal()


class ReplaceNode(JoinNode):
    """A node dies and other nodes take over its replicas. Then it returns."""

    name = "replace"
    duration_range_s = (0.0, 1.0)
    inject_and_recover_s = 55.0
    _victim: str | None = None

    async def begin(self) -> InjectedFault:
        """Adds a node, kills an old one, and waits until its replicas have moved."""
        new = await self._add()
        self._victim = victim = self.step.nodes[0]
        await self.target.kill(victim)
        self.context.record_state(victim, NodeState.DOWN)
        await self.target.wait_until_drained(victim)
        return InjectedFault((victim, new), "the first died; the second joined to replace it")

    async def heal(self) -> None:
        """Restarts the old node and removes the new one."""
        if self._victim is not None:
            await self.target.start(self._victim)
            self.context.record_state(self._victim, NodeState.RUNNING)
            # The new node's data can move only to a reachable node.
            await self.context.wait_until_healthy()
        await super().heal()
