"""Large simulated clusters without clients, and what their nodes cost while idle."""

import asyncio
import os
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from types import FrameType
from typing import Any, Final

from kvstore.cluster.ids import META_GROUP
from kvstore.cluster.levels import LEVEL
from kvstore.cluster.partition.meta import SetMetaVoters
from kvstore.proof.simulation.cluster import SimulatedCluster
from kvstore.proof.simulation.config import PORT, ClientLoad, RunConfig, node_names
from kvstore.proof.simulation.node import SimulatedNode
from kvstore.proof.simulation.run import deferred_gc, logs_to_trace
from kvstore.proof.simulation.runtime.kernel import NS_PER_S, Kernel
from kvstore.proof.simulation.runtime.network import NetworkConditions
from kvstore.proof.simulation.runtime.trace import RunTrace
from kvstore.server.control.leader_balancer import applied_map
from kvstore.server.node.settings.settings import NodeSettings

VOTERS: Final = 5
_STEP_S: Final = 0.05
_WAIT_S_MAX: Final = 120.0
_SETTLE_S: Final = 2.0
_DISK_S: Final = 0.001
_SIMULATOR: Final = f"{os.sep}proof{os.sep}"


@dataclass(frozen=True, slots=True)
class IdleCost:
    """The work that one idle node does per simulated second."""

    peers: int
    """The number of nodes that it sends messages to."""
    messages: float
    """The number of message batches that it sends."""
    lines: float
    """The lines of Python that it runs, excluding the simulator and compiled modules."""


class IdleCluster:
    """A simulated cluster. Time passes only in its methods."""

    def __init__(self, nodes: int, **changes: object) -> None:
        """The nodes have default settings, except for `changes`. All are initial nodes, even
        beyond the usual limit, which saves simulating their joins and moves."""
        names = node_names(nodes)
        fields = {name: field.default for name, field in NodeSettings.model_fields.items()} | {
            "initial_nodes": {name: f"{name}:{PORT}" for name in names},
            "data_dir": Path("/data"),
            "partitions": 16,
            "commit_log_segment_bytes": 1 << 16,
            "disk_reserve_bytes": 0,
            **changes,
        }
        settings = {
            name: NodeSettings.model_construct(
                None, **fields | {"node_id": name, "listen": f"{name}:{PORT}"}
            )
            for name in names
        }
        no_load = ClientLoad(0, 0, 1, 1.0, 1.0, 0, 0.0, 0.0, 1)
        self.kernel: Final = Kernel(1, RunTrace())
        shape = RunConfig(nodes, settings, NetworkConditions(), _DISK_S, no_load, 0.0)
        self.cluster: Final = SimulatedCluster(self.kernel, shape, (), may_evict_early=False)

    def wait(self, seconds: float) -> None:
        """Advances the simulation by `seconds`."""
        self.kernel.run_until(self.kernel.now_ns + int(seconds * NS_PER_S))

    def until(self, condition: Callable[[], object]) -> float:
        """Waits for `condition`, and returns the seconds that this took. Raises TimeoutError."""
        began_s = self.cluster.now_s
        while not condition():
            if self.cluster.now_s - began_s > _WAIT_S_MAX:
                raise TimeoutError(f"still waiting after {_WAIT_S_MAX:g} simulated seconds")
            self.wait(_STEP_S)
        return self.cluster.now_s - began_s

    @property
    def meta_leader(self) -> SimulatedNode | None:
        """The leader of the meta group, if there is one."""
        leaders = (node for node in self.cluster.nodes if node.host.replicas[META_GROUP].is_leader)
        return next(leaders, None)

    def start(self, level: int) -> None:
        """Starts the nodes with a release of feature `level`, and waits until they are idle."""
        for node in self.cluster.machines.values():
            node.level = level
            node.start()
        self.until(lambda: self._choose_voters(level))
        nodes = self.cluster.nodes
        voters = min(VOTERS, len(nodes))
        self.until(lambda: all(len(n.host.replicas[META_GROUP].voters) == voters for n in nodes))
        self.wait(_SETTLE_S)

    def _choose_voters(self, level: int) -> bool:
        """Proposes the removal of all surplus voters, or returns False if it is too early.

        The planner would remove one at a time, which takes long to simulate with many nodes.
        """
        leader = self.meta_leader
        cluster_map = None if leader is None else applied_map(leader.host)
        if leader is None or cluster_map is None or cluster_map.level < level:
            return False
        others = [voter for voter in cluster_map.voters if voter != leader.replica_id]
        for count in range(len(others) - 1, VOTERS - 2, -1):
            voters = sorted((leader.replica_id, *others[:count]))
            leader.host.propose_meta(SetMetaVoters(tuple(voters)))
        return True

    def costs(self, seconds: float) -> dict[str, IdleCost]:
        """Lets `seconds` pass, and returns the cost of each running node."""
        before = self._rounds()
        with _counted_lines() as lines:
            self.wait(seconds)
        sent = self._rounds() - before
        costs = {}
        for node in self.cluster.nodes:
            counts = [sent[node.name, name] for name in self.cluster.machines]
            peers = sum(count > 0 for count in counts)
            costs[node.name] = IdleCost(peers, sum(counts) / seconds, lines[node.loop] / seconds)
        return costs

    def _rounds(self) -> Counter[tuple[str, str]]:
        names, link = self.cluster.machines, self.cluster.network.link
        return Counter({(one, other): link(one, other).batches for one in names for other in names})


@contextmanager
def idle_cluster(nodes: int, level: int = LEVEL, **changes: object) -> Iterator[IdleCluster]:
    """Runs an idle cluster of `nodes` nodes, whose release has feature `level`."""
    idle = IdleCluster(nodes, **changes)
    with deferred_gc(), logs_to_trace(idle.kernel):
        try:
            idle.start(level)
            yield idle
        finally:
            idle.kernel.shut_down()


@contextmanager
def _counted_lines() -> Iterator[Counter[object]]:
    """Counts the lines that run outside the simulator, by event loop."""
    lines: Counter[object] = Counter()

    def on_line(_frame: FrameType, event: str, _argument: object) -> Any:
        lines[asyncio._get_running_loop()] += event == "line"
        return on_line

    def on_call(frame: FrameType, _event: str, _argument: object) -> Any:
        return None if _SIMULATOR in frame.f_code.co_filename else on_line

    before = sys.gettrace()
    sys.settrace(on_call)
    try:
        yield lines
    finally:
        sys.settrace(before)
