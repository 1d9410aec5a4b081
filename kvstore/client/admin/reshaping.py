"""Asks the cluster to drain or remove nodes, or to pause rebalancing."""

from __future__ import annotations

from functools import partial
from typing import Final, Literal, get_args

from kvstore.client.admin.leaders import AdminCall
from kvstore.cluster.ids import NodeId
from kvstore.cluster.partition.map import ClusterMap
from kvstore.errors import InvalidArgument
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.net.methods import Method

RESHAPE: Final = Method(pb.ReshapeRequest, pb.ReshapeResponse)

ShapeChange = Literal["drain", "undrain", "remove", "remove-dead", "pause", "resume"]


class ReshapeCall(AdminCall):
    """One request to drain or remove a node, or to pause or resume rebalancing."""

    async def run(self, change: ShapeChange, node_id: str, *, dry_run: bool) -> bool:
        """Asks the cluster to make `change`, such as draining or removing a node.

        Returns False while other nodes are still taking over the partitions of `node_id`.
        """
        known = get_args(ShapeChange)
        if change not in known:
            raise InvalidArgument(f"change is {change!r}; it must be one of {known}")
        name = change.upper().replace("-", "_")
        request = pb.ReshapeRequest(change=f"CHANGE_{name}", node_id=node_id, is_dry_run=dry_run)
        return await self._retry_until_response(partial(self._send, request))

    async def _send(self, request: pb.ReshapeRequest, cluster_map: ClusterMap) -> bool | None:
        """Sends `request` to any node. Returns whether the change is done, or None to retry."""
        node = cluster_map.node(NodeId(request.node_id))
        if node is not None and not request.replica_id:
            # Pin the replica id, so that a retry cannot affect a later node of the same name.
            request.replica_id = node.replica
        request.seen_epoch = cluster_map.epoch
        while True:
            response = await self._call_any_node(RESHAPE, request, cluster_map)
            if response is None or not response.HasField("newest_epoch"):
                return None if response is None else response.is_done
            request.seen_epoch = response.newest_epoch  # the map changes whenever a partition moves
