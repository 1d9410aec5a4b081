"""Network faults: partitions, slow links and broken connections."""

import asyncio
import contextlib
from itertools import permutations, product
from random import Random
from typing import Final

from kvstore.proof.chaos.faults.fault import Fault, InjectedFault
from kvstore.proof.chaos.mesh import CLIENTS, both_ways
from kvstore.proof.chaos.target import ClusterPart

_DELAY_S: Final = (0.02, 0.4)
_BYTES_PER_S: Final = (64 << 10, 1 << 20)
_RESET_EVERY_S: Final = (0.05, 0.5)


class _LinkFault(Fault):
    """The base class of faults that cut or slow the links between nodes."""

    breaks = ClusterPart.LINKS
    nodes_min = 2
    can_last = True

    async def heal(self) -> None:
        """Restores all links, in both directions."""
        await self.context.mesh.clear()


class NetworkPartition(_LinkFault):
    """The network splits into a majority and a minority. Clients reach both."""

    name = "partition"

    async def begin(self) -> InjectedFault:
        """Cuts all links between a minority and the other nodes."""
        nodes = self.step.nodes
        count = max(1, round(self.step.strength * ((len(nodes) - 1) // 2)))
        minority, majority = nodes[:count], nodes[count:]
        pairs = [
            pair for one, other in product(minority, majority) for pair in both_ways(one, other)
        ]
        await self.context.mesh.cut(pairs)
        return InjectedFault(minority, f"{' '.join(minority)} | {' '.join(majority)}")


class OneWayPartition(_LinkFault):
    """One node receives from one or all others, but its own traffic does not reach them."""

    name = "one-way"

    async def begin(self) -> InjectedFault:
        """Cuts one node's outgoing direction to one or all peers."""
        sender, *others = self.step.nodes
        receivers = others if self.step.strength < 0.5 else others[:1]
        await self.context.mesh.cut([(sender, other) for other in receivers])
        return InjectedFault(
            (sender,), f"{sender} is not heard by {' '.join(receivers)}, and hears them"
        )


class IsolateNode(Fault):
    """One node is cut off from all other nodes and from the clients."""

    name = "isolate"
    breaks = ClusterPart.NODE_CONNECTIVITY
    can_last = True
    nodes_min = 2
    _victim: str | None = None

    async def begin(self) -> InjectedFault:
        """Disconnects one node."""
        self._victim = victim = self.step.nodes[0]
        await self.target.cut_off(victim)
        return InjectedFault((victim,), "from the other nodes and from the clients")

    async def heal(self) -> None:
        """Reconnects the node."""
        if self._victim is not None:
            await self.target.connect(self._victim)


class BridgePartition(_LinkFault):
    """Two halves of the cluster cannot reach each other, but one node reaches both."""

    name = "bridge"
    nodes_min = 3

    async def begin(self) -> InjectedFault:
        """Cuts the links between the two halves."""
        bridge, *others = self.step.nodes
        one, other = others[: len(others) // 2], others[len(others) // 2 :]
        pairs = [pair for sided in product(one, other) for pair in both_ways(*sided)]
        await self.context.mesh.cut(pairs)
        detail = f"{' '.join(one)} | {' '.join(other)}, and {bridge} hears both"
        return InjectedFault((bridge,), detail)


class SlowLinks(_LinkFault):
    """All traffic between one node and its peers is delayed and throttled."""

    name = "slow"
    breaks = ClusterPart.LINK_SPEED

    async def begin(self) -> InjectedFault:
        """Slows one node's links, by an amount that the fault's random strength determines."""
        victim, *others = self.step.nodes
        strength = self.step.strength
        delay_s = _DELAY_S[0] + strength * (_DELAY_S[1] - _DELAY_S[0])
        bytes_per_s = _BYTES_PER_S[1] - strength * (_BYTES_PER_S[1] - _BYTES_PER_S[0])
        pairs = [pair for other in others for pair in both_ways(victim, other)]
        await self.context.mesh.slow(pairs, delay_s=delay_s, bytes_per_s=bytes_per_s)
        detail = f"{1000 * delay_s:.0f} ms late each way, {bytes_per_s / 1024:.0f} KiB/s"
        return InjectedFault((victim,), detail)


class ResetConnections(Fault):
    """Connections between nodes, and from clients, are reset repeatedly."""

    name = "drop"
    breaks = ClusterPart.LINKS
    nodes_min = 2
    _task: asyncio.Task[None] | None = None

    async def begin(self) -> InjectedFault:
        """Starts resetting the connections of random pairs."""
        random = Random(self.step.strength)
        longest_s = _RESET_EVERY_S[1] * max(0.2, self.step.strength)
        self._task = asyncio.create_task(self._reset(random, longest_s))
        detail = f"a pair of nodes, the next after at most {1000 * longest_s:.0f} ms"
        return InjectedFault(self.step.nodes, detail)

    async def heal(self) -> None:
        """Stops resetting connections."""
        if self._task is not None:
            self._task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await self._task

    async def _reset(self, random: Random, longest_s: float) -> None:
        pairs = list(permutations((*self.step.nodes, CLIENTS), 2))
        while True:
            await self.context.mesh.reset(*random.choice(pairs))
            await asyncio.sleep(random.uniform(_RESET_EVERY_S[0], longest_s))
