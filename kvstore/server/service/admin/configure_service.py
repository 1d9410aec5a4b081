"""Changes the cluster's settings at an operator's request (Admin.Configure).

This module changes only the cluster map. The planner then adds or removes replicas
(`control/rebalancer.py`). Followers store entries of any size, so a leader accepts larger values as
soon as its own map allows them.
"""

from kvstore.client.admin.reshaping import CONFIGURE
from kvstore.cluster.partition.map import ClusterMap
from kvstore.cluster.partition.meta import ChangeSettings, Effect, apply
from kvstore.codec.limits import VALUE_BYTES_MAX_CEILING
from kvstore.errors import InvalidArgument
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.server.service.admin.meta_calls import MetaCalls
from kvstore.server.service.node_context import NodeContext
from kvstore.server.service.rpc.handlers import Context


class ConfigureService:
    """Serves Admin.Configure. The meta leader decides; other nodes forward the call."""

    def __init__(self, this_node: NodeContext, calls: MetaCalls) -> None:
        self._this_node = this_node
        self._calls = calls

    async def configure(
        self, request: pb.ConfigureRequest, _context: Context
    ) -> pb.ConfigureResponse:
        """Changes the settings that `request` names. Raises InvalidArgument if it cannot."""
        if request.value_bytes_max > VALUE_BYTES_MAX_CEILING:
            raise InvalidArgument(f"value_bytes_max must be at most {VALUE_BYTES_MAX_CEILING}")
        return await self._calls.run_on_leader(CONFIGURE, request, self._change)

    async def _change(
        self, cluster_map: ClusterMap, request: pb.ConfigureRequest
    ) -> pb.ConfigureResponse:
        if request.HasField("seen_epoch") and request.seen_epoch != cluster_map.epoch:
            return pb.ConfigureResponse(map=self._this_node.map_message(), is_outdated=True)
        command = ChangeSettings(
            request.replication_factor or cluster_map.settings.replication_factor,
            request.value_bytes_max or cluster_map.settings.value_bytes_max,
        )
        result = apply(cluster_map, command)
        if result.effect is Effect.REFUSED:
            raise InvalidArgument(result.reason)
        if result.effect is Effect.CHANGED:
            await self._calls.propose(
                command, lambda newest: apply(newest, command).effect is Effect.UNCHANGED or None
            )
        return pb.ConfigureResponse(map=self._this_node.map_message())
