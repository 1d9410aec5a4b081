"""Faults between hosts that last: each hurts a minority, so the cluster must keep serving."""

import asyncio
import contextlib
import os
from typing import Final

from kvstore.errors import InvariantViolation, KVStoreError
from kvstore.proof.chaos.faults.fault import Fault, InjectedFault
from kvstore.proof.chaos.hosts.filters import black_hole, loss
from kvstore.proof.chaos.mesh import CLIENTS, both_ways
from kvstore.proof.chaos.namespace_mesh import NamespaceMesh
from kvstore.proof.chaos.target import ClusterPart, NodeState

_LOSS: Final = (0.05, 0.2)
_MTU: Final = 1400
_ROUND_TRIP_S: Final = 0.3
_MBIT_PER_S: Final = (10, 50)
_BULK_VALUES: Final = 6
_BULK_VALUE_BYTES: Final = 1_000_000
_BULK_TIMEOUT_S: Final = 120.0
_BULK_PAUSE_S: Final = 5.0
"""Keeps the bulk writes from filling the small disks of the fault disk-full."""


class _LastingFault(Fault):
    """The base class of faults that last long enough for the check of service."""

    breaks = ClusterPart.PACKETS
    nodes_min = 3
    duration_range_s = (45.0, 75.0)
    inject_and_recover_s = 10.0
    can_last = True

    @property
    def mesh(self) -> NamespaceMesh:
        """The network between the hosts."""
        mesh = self.context.mesh
        if not isinstance(mesh, NamespaceMesh):
            raise InvariantViolation(f"{self.name} was begun where there are no hosts")
        return mesh

    @property
    def victim(self) -> str:
        """The node that the fault hits."""
        return self.step.nodes[0]

    async def heal(self) -> None:
        """Restores all links."""
        await self.mesh.clear()


class PacketLoss(_LastingFault):
    """A node's link loses packets in both directions."""

    name = "loss"

    async def begin(self) -> InjectedFault:
        """Drops a share of one node's packets."""
        share = round(_LOSS[0] + self.step.strength * (_LOSS[1] - _LOSS[0]), 2)
        await self.mesh.filter_link(self.victim, loss(share))
        return InjectedFault((self.victim,), f"{share:.0%} of its packets are lost, each way")


class BlackHole(_LastingFault):
    """A node's link passes small packets, such as heartbeats, and silently drops full ones."""

    name = "black-hole"

    async def begin(self) -> InjectedFault:
        """Drops one node's large packets."""
        await self.mesh.filter_link(self.victim, black_hole(_MTU))
        return InjectedFault((self.victim,), f"its packets of over {_MTU} bytes are lost")


class Delay(_LastingFault):
    """A node is suddenly far from all other nodes and from the clients."""

    name = "delay"
    breaks = ClusterPart.PACKET_DELAY

    async def begin(self) -> InjectedFault:
        """Delays one node's packets."""
        await self.mesh.delay(self.victim, _ROUND_TRIP_S)
        detail = f"its round trips take {1000 * _ROUND_TRIP_S:.0f} ms longer"
        return InjectedFault((self.victim,), detail)


class BlockedRoute(_LastingFault):
    """The clients cannot reach a node, although the other nodes can."""

    name = "blocked-route"

    async def begin(self) -> InjectedFault:
        """Cuts the link between the clients and one node."""
        await self.mesh.cut(both_ways(CLIENTS, self.victim))
        return InjectedFault((self.victim,), "clients cannot reach it, and nodes can")


class Vanish(_LastingFault):
    """A node's host loses power. Unlike after a kill, nobody's connections are reset."""

    name = "vanish"

    async def begin(self) -> InjectedFault:
        """Powers one host off."""
        await self.target.power_off(self.victim)
        self.context.record_state(self.victim, NodeState.DOWN)
        return InjectedFault((self.victim,), "its host loses power")

    async def heal(self) -> None:
        """Boots the host, and starts its node."""
        await self.mesh.bring_back(self.victim)
        await self.target.start_all()
        self.context.record_state(self.victim, NodeState.RUNNING)


class ThinLinks(_LastingFault):
    """The links of all nodes are thin, and a client writes large values."""

    name = "thin"
    breaks = ClusterPart.PACKET_RATE
    _writer: asyncio.Task[None] | None = None

    async def begin(self) -> InjectedFault:
        """Limits every node's link, and starts the bulk writer."""
        mbit_per_s = round(_MBIT_PER_S[1] - self.step.strength * (_MBIT_PER_S[1] - _MBIT_PER_S[0]))
        for node in self.step.nodes:
            await self.mesh.limit(node, mbit_per_s)
        self._writer = asyncio.create_task(self._write_in_bulk())
        return InjectedFault(self.step.nodes, f"{mbit_per_s} Mbit/s each, beside a bulk writer")

    def spares_majority(self, injected: InjectedFault) -> bool:
        """Returns True, because a thin link still connects its node."""
        return True

    async def heal(self) -> None:
        """Stops the bulk writer, and lifts the limits."""
        await super().heal()
        if self._writer is not None:
            self._writer.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await self._writer

    async def _write_in_bulk(self) -> None:
        values = {b"bulk/%d" % n: os.urandom(_BULK_VALUE_BYTES) for n in range(_BULK_VALUES)}
        async with self.target.client(timeout_s=_BULK_TIMEOUT_S) as client:
            while True:
                with contextlib.suppress(KVStoreError):
                    await client.put_many(values)
                await asyncio.sleep(_BULK_PAUSE_S)
