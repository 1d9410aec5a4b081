"""The numbers of the protobuf fields that short_call.py uses.

Each class is named after its message in proto/kvstore/v1, and a test compares the two.
"""


class GetMapResponse:
    """The response of Admin.GetMap."""

    MAP = 1
    APPLIED_INDEXES = 5


class ClusterMap:
    """The nodes and partitions of a cluster."""

    CLUSTER_ID = 1
    EPOCH = 2
    NODES = 3
    PARTITIONS = 4
    LEVEL = 8


class Node:
    """A node in the cluster map."""

    REPLICA_ID = 1
    NODE_ID = 2
    ADDRESS = 3


class Partition:
    """A partition in the cluster map."""

    LEADER_REPLICA_ID = 3


class BatchRequest:
    """The request of KV.Batch."""

    CLUSTER_ID = 1
    MAP_EPOCH = 2
    PARTITION_IDS = 3
    KINDS = 4
    BODIES = 5


class BatchResponse:
    """The response of KV.Batch."""

    STATUSES = 1
    RESULTS = 2


class StatusResponse:
    """The response of Admin.Status."""

    NODE_ID = 1
    CLUSTER_ID = 3
    UPTIME_S = 6
    LINKS = 51


class LinkStatus:
    """A node's link from one peer."""

    SENDER = 1
    SILENT_S = 5
