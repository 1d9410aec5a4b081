"""Simulated clusters without load or faults, for scripted tests."""

from collections.abc import Mapping
from pathlib import Path

from kvstore.proof.simulation.cluster import SimulatedCluster
from kvstore.proof.simulation.config import PORT, ClientLoad, RunConfig, node_names
from kvstore.proof.simulation.runtime.kernel import Kernel
from kvstore.proof.simulation.runtime.network import NetworkConditions
from kvstore.server.node.settings.settings import NodeSettings

PARTITIONS = 4
DISK_S = 0.002


def a_cluster(
    kernel: Kernel,
    rates: Mapping[str, float] | None = None,
    nodes: int = 3,
    *,
    may_evict_early: bool = True,
    **more: object,
) -> SimulatedCluster:
    """Returns `nodes` nodes with default settings, overridden by `more`, and these clock `rates`.

    Their logs are compacted early, so that moves need snapshots.
    """
    names = node_names(nodes)
    fields: dict[str, object] = {
        name: field.default for name, field in NodeSettings.model_fields.items()
    } | {
        "initial_nodes": {name: f"{name}:{PORT}" for name in names},
        "data_dir": Path("/data"),
        "partitions": PARTITIONS,
        "commit_log_segment_bytes": 1 << 14,
        "commit_log_kept_segments": 0,
        "disk_reserve_bytes": 0,
        **more,
    }
    settings = {
        name: NodeSettings.model_construct(
            None, **fields | {"node_id": name, "listen": f"{name}:{PORT}"}
        )
        for name in names
    }
    no_load = ClientLoad(0, 0, 1, 1.0, 1.0, 0, 0.0, 0.0, 1)
    shape = RunConfig(
        len(names), settings, NetworkConditions(), DISK_S, no_load, 0.0, dict(rates or {})
    )
    return SimulatedCluster(kernel, shape, (), may_evict_early=may_evict_early)
