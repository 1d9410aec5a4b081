"""The RPCs that return a node's metrics and its hot keys."""

from __future__ import annotations

from typing import Final

from kvstore.errors import InvalidArgument
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.metrics.report import render_metrics
from kvstore.metrics.sources import MetricSources
from kvstore.service.hot_keys import TOP_KEYS_MAX
from kvstore.service.load import HotBy
from kvstore.service.rpc.handlers import Context

_MEASURES: Final = {
    pb.HOT_BY_READS: HotBy.READS,
    pb.HOT_BY_WRITES: HotBy.WRITES,
    pb.HOT_BY_BYTES: HotBy.BYTES,
}


class MetricsCalls:
    """The `HotKeySketch` and `Metrics` RPCs of the admin service."""

    def __init__(self, sources: MetricSources) -> None:
        self._sources = sources

    async def hot_keys(self, request: pb.HotKeysRequest, _context: Context) -> pb.HotKeysResponse:
        """Returns this node's hottest keys by reads, writes or bytes."""
        by = _MEASURES.get(request.by)
        if by is None:
            raise InvalidArgument(f"hot keys by {request.by}: it must be reads, writes or bytes")
        load, now_s = self._sources.this_node.load, self._sources.this_node.host.monotonic_s()
        return pb.HotKeysResponse(
            keys=[
                pb.HotKey(key=each.key, per_s=each.per_s)
                for each in load.hottest(by, TOP_KEYS_MAX, now_s)
            ],
            total_per_s=load.total_per_s(by, now_s),
        )

    async def metrics(self, _request: pb.MetricsRequest, _context: Context) -> pb.MetricsResponse:
        """Returns all metrics in the Prometheus text format."""
        return pb.MetricsResponse(text=await render_metrics(self._sources))
