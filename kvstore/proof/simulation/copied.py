"""A second process that someone started on another machine, with a copy of a node's data.

The process must exit, and must do no harm while it runs. Checkers do not see it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from kvstore.errors import KVStoreError
from kvstore.node.node import Node
from kvstore.proof.simulation.node import SimulatedNode
from kvstore.proof.simulation.runtime.machine import State
from kvstore.proof.simulation.runtime.process_loop import ProcessLoop

if TYPE_CHECKING:
    from kvstore.proof.simulation.cluster import Cluster

_PORT: Final = 7001


class CopiedNode(SimulatedNode):
    """A machine that runs on a copy of another node's data."""

    def __init__(self, cluster: Cluster, original: SimulatedNode, *, is_clone: bool) -> None:
        """With `is_clone`, the copy advertises the original's address; otherwise, its own."""
        name = f"{original.name}-copy-{len(cluster.copies) + 1}"
        changes: dict[str, object] = {"listen": f"{name}:{_PORT}"}
        if is_clone:
            changes["advertise"] = original.settings.advertised_address
        elif original.settings.initial_nodes:
            named = {**original.settings.initial_nodes, original.name: f"{name}:{_PORT}"}
            changes["initial_nodes"] = named
        settings = original.settings.model_copy(update=changes)
        super().__init__(cluster, name, original.replica_id, settings)
        self.level = original.level
        self.files, self.engine = original.files.copy(), original.engine.after_crash()

    @property
    def is_up(self) -> bool:
        """Always False, which hides the copy from checkers and faults."""
        return False

    async def _live(self, loop: ProcessLoop) -> None:
        try:
            self.running = node = await Node.start(self.settings, self.world.seams(loop))
            await node.find_address()
            problem = await node.failed
        except (KVStoreError, OSError) as refusal:
            problem = refusal
        self.note("refuse", type(problem).__name__)
        self.say("refuse", str(problem))
        if self.state is State.RUNNING:
            self.kill()
