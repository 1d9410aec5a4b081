"""The RPCs that return a node's metrics, hot keys and callers."""

from typing import Final

from kvstore.errors import InvalidArgument
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.server.metrics.report import render_metrics
from kvstore.server.metrics.sources import MetricSources
from kvstore.server.service.auth.caller_context import CALLER_CONTEXT, current_user
from kvstore.server.service.hot_keys import TOP_KEYS_MAX
from kvstore.server.service.load import HotBy
from kvstore.server.service.rpc.handlers import Context

_MEASURES: Final = {
    pb.HOT_BY_READS: HotBy.READS,
    pb.HOT_BY_WRITES: HotBy.WRITES,
    pb.HOT_BY_BYTES: HotBy.BYTES,
    pb.HOT_BY_SCANS: HotBy.SCANS,
}


class MetricsCalls:
    """The `HotKeys`, `Callers` and `Metrics` RPCs of the admin service."""

    def __init__(self, sources: MetricSources) -> None:
        self._sources = sources

    async def hot_keys(self, request: pb.HotKeysRequest, _context: Context) -> pb.HotKeysResponse:
        """Returns this node's hottest keys by reads, writes or bytes, or prefixes by scans."""
        by = _MEASURES.get(request.by)
        if by is None:
            raise InvalidArgument(f"hot keys by {request.by}: it must be one of {', '.join(HotBy)}")
        load, now_s = self._sources.this_node.load, self._sources.this_node.host.monotonic_s()
        return pb.HotKeysResponse(
            keys=[
                pb.HotKey(key=each.key, per_s=each.per_s)
                for each in load.hottest(by, TOP_KEYS_MAX, now_s)
            ],
            total_per_s=load.total_per_s(by, now_s),
        )

    async def callers(self, _request: pb.CallersRequest, _context: Context) -> pb.CallersResponse:
        """Returns this node's busiest callers. A user who is no admin gets only its own."""
        asker = CALLER_CONTEXT.get()
        sees_all = not (asker and asker.rights) or asker.rights.is_admin or asker.is_cluster_member
        return self._sources.this_node.callers.report(None if sees_all else current_user())

    async def metrics(self, _request: pb.MetricsRequest, _context: Context) -> pb.MetricsResponse:
        """Returns all metrics in the Prometheus text format."""
        return pb.MetricsResponse(text=await render_metrics(self._sources))
