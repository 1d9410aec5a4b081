"""Helpers to take a snapshot step by step, and to inspect the nodes between steps."""

from typing import Any

from kvstore import AsyncClient
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from tests.simulation.stage import Holds, Program, Stage

CHECK, PAUSE, OPEN = pb.SNAPSHOT_STEP_CHECK, pb.SNAPSHOT_STEP_PAUSE, pb.SNAPSHOT_STEP_OPEN
RESUME, KEEP, TAKE = pb.SNAPSHOT_STEP_RESUME, pb.SNAPSHOT_STEP_KEEP, pb.SNAPSHOT_STEP_TAKE


def is_step(request: Any, step: int) -> bool:
    return isinstance(request, pb.SnapshotRequest) and request.step == step


def at(step: int, name: str | None = None) -> Holds:
    """Holds back `step`, on all nodes or on the one with that name."""
    return lambda node, request: is_step(request, step) and name in (None, node)


def sent(program: Program, step: int) -> list[pb.SnapshotRequest]:
    return [request for _node, request in program.sent if is_step(request, step)]


def attempts(program: Program) -> int:
    """Returns the number of distinct snapshot ids with which `program` has paused nodes."""
    return len({request.snapshot_id for request in sent(program, PAUSE)})


def open_snapshots(stage: Stage) -> int:
    """Returns the highest number of open snapshots on any node."""
    return max(len(node.host.parts.cluster_snapshots) for node in stage.cluster.nodes)


async def read_snapshot(kv: AsyncClient, timeout_s: float = 20.0) -> dict[str, str]:
    """Returns all keys and values of a new snapshot."""
    async with kv.snapshot(timeout_s=timeout_s) as then:
        return {key.decode(): value.decode() async for key, value in then.scan()}
