"""Derives the configuration of a node's parts, and the first cluster map, from its settings."""

import math
import uuid
from collections.abc import Mapping
from dataclasses import replace
from random import Random
from typing import Final

from kvstore.cluster.ids import NodeId, ReplicaId
from kvstore.cluster.partition.map import ClusterMap, ClusterSettings
from kvstore.cluster.partition.placement import initial_map
from kvstore.cluster.partition.ranges import default_partitions
from kvstore.cluster.raft.config import RaftConfig
from kvstore.cluster.raft.lease import LeaseConfig
from kvstore.codec.routing import hash64
from kvstore.server.control.compactor import CompactionPolicy
from kvstore.server.node.settings.settings import NodeSettings
from kvstore.server.replica.scrub.scrubber import ScrubPolicy

_SCRUB_FULL_BYTES_PER_S: Final = 8 << 20
"""The read rate of a scrub that an operator has requested."""
_SCRUB_DOUBLING_S: Final = 1800
"""The read rate doubles at this interval while a partition's scrub is unfinished."""
_SNAPSHOT_TICKS_MAX: Final = 1 << 40
"""In effect no limit: a large snapshot may take hours, and the sender reports one that stalls."""


def raft_config(settings: NodeSettings) -> RaftConfig:
    """Returns the Raft configuration for all groups of the node."""
    lease = None
    if settings.lease_reads:
        lease = LeaseConfig(settings.tick_ms * 1000, settings.lease_reads)
    return RaftConfig(
        heartbeat_ticks=settings.heartbeat_ticks,
        election_ticks_min=settings.election_ticks_min,
        election_ticks_max=settings.election_ticks_max,
        inflight_messages_max=settings.inflight_messages_max,
        inflight_bytes_max=settings.inflight_bytes_max,
        snapshot_ticks_max=_SNAPSHOT_TICKS_MAX,
        lease=lease,
    )


def compaction_policy(settings: NodeSettings) -> CompactionPolicy:
    """Returns how much of the commit log the node keeps."""
    return CompactionPolicy(
        kept_segments=settings.commit_log_kept_segments,
        lagging_segments=settings.commit_log_lagging_segments,
        segment_bytes=settings.commit_log_segment_bytes,
    )


def scrub_policy(settings: NodeSettings) -> ScrubPolicy:
    """Returns how fast and how often scrubs compare the data of a partition's replicas."""
    ticks_per_s = 1000 / settings.tick_ms
    return ScrubPolicy(
        interval_ticks=max(1, round(settings.scrub_interval_s * ticks_per_s)),
        bytes_per_tick=math.ceil(settings.scrub_bytes_per_s / ticks_per_s),
        full_bytes_per_tick=math.ceil(_SCRUB_FULL_BYTES_PER_S / ticks_per_s),
        speedup_ticks=round(_SCRUB_DOUBLING_S * ticks_per_s),
    )


def first_map(
    settings: NodeSettings, random: Random, incarnations: Mapping[ReplicaId, int], level: int
) -> ClusterMap:
    """Returns the cluster map with which a new cluster starts.

    `incarnations` has the random ids of the nodes' data, as far as they are known.
    """
    limits, partitions = settings.limits, settings.partitions
    if "partitions" not in settings.model_fields_set:
        partitions = default_partitions(len(settings.initial_nodes))
    first = initial_map(
        uuid.UUID(int=random.getrandbits(128), version=4).hex,
        {NodeId(name): address for name, address in settings.initial_nodes.items()},
        ClusterSettings(
            partitions=partitions,
            replication_factor=settings.replicas,
            key_bytes_max=limits.key_bytes_max,
            value_bytes_max=limits.value_bytes_max,
        ),
        hash64,
    )
    nodes = tuple(
        replace(node, incarnation=incarnations.get(node.replica, 0)) for node in first.nodes
    )
    return replace(first, nodes=nodes, level=level)
