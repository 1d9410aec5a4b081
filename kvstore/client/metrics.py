"""Optional client-side metrics of calls to nodes."""

import time
from collections import Counter
from collections.abc import Awaitable
from itertools import chain
from typing import Final

from google.protobuf.message import Message

from kvstore.client.transport.channel import Channel, ChannelAdapter, NodeChannel, OpenChannel
from kvstore.generated.kvstore.v1 import kv_pb2
from kvstore.net.methods import Method
from kvstore.net.status import CallFailed
from kvstore.system.exposition import Labels, MetricKind, MetricValue, metric_lines
from kvstore.system.histogram import Histogram

_SECTION: Final = "SECTION_KIND_"
_STATUS: Final = "SECTION_STATUS_"


class ClientMetrics:
    """Measures the calls of one client, or of several that share this object.

    ```python
    metrics = ClientMetrics()
    kv = AsyncClient("127.0.0.1:7001", metrics=metrics)
    ...
    print(metrics.text())
    ```

    One call to a node carries a batch of operations from many tasks. Its duration includes the
    network round trip, but not the time spent in the client's queue.
    """

    def __init__(self) -> None:
        self.durations: Final[dict[str, Histogram]] = {}
        """The latency of successful calls by kind, such as "write" or "read_session"."""
        self.failures: Final[Counter[Labels]] = Counter()
        """The number of failed calls, by kind and gRPC status code."""
        self.refusals: Final[Counter[Labels]] = Counter()
        """The number of groups of operations that nodes rejected, by reason. Most are retried."""

    def text(self) -> str:
        """Returns all metrics in the Prometheus text format. May be called from any thread."""
        durations: dict[Labels, MetricValue] = {
            (kind,): each for kind, each in self.durations.items()
        }
        lines = chain(
            metric_lines(
                "kvstore_client_call_duration_seconds",
                MetricKind.HISTOGRAM,
                "Duration of calls to nodes. One call carries the operations of many tasks.",
                ("call",),
                durations,
            ),
            metric_lines(
                "kvstore_client_failed_calls_total",
                MetricKind.COUNTER,
                "Calls to nodes that failed.",
                ("call", "code"),
                dict(self.failures),
            ),
            metric_lines(
                "kvstore_client_refusals_total",
                MetricKind.COUNTER,
                "Groups of operations that a node refused. Most are retried.",
                ("reason",),
                dict(self.refusals),
            ),
        )
        return "\n".join(lines) + "\n"

    def measuring(self, open_channel: OpenChannel) -> OpenChannel:
        """Wraps `open_channel`, so that the channels it opens record their calls here."""
        return lambda address: _MeasuredChannel(open_channel(address), self)

    def _record_response(self, call: str, took_s: float, response: object) -> None:
        """Records the duration of a successful call, and counts the rejections in its response."""
        if call not in self.durations:
            self.durations[call] = Histogram()
        self.durations[call].observe(took_s)
        if isinstance(response, kv_pb2.BatchResponse):
            for status in response.statuses:
                if status not in (kv_pb2.SECTION_STATUS_OK, kv_pb2.SECTION_STATUS_ASK_LEADERS):
                    name = kv_pb2.SectionStatus.Name(status)
                    self.refusals[name.removeprefix(_STATUS).lower(),] += 1


class _MeasuredChannel(ChannelAdapter):
    """A Channel that records the duration or failure of each call."""

    def __init__(self, channel: Channel, metrics: ClientMetrics) -> None:
        super().__init__(channel)
        self._metrics = metrics

    async def open_tunnel(self, node_id: str) -> NodeChannel:
        """Opens a tunnel like `DirectChannel.open_tunnel`, and measures its calls too."""
        return _MeasuredChannel(await super().open_tunnel(node_id), self._metrics)

    def call[Q: Message, R: Message](
        self, method: Method[Q, R], request: Q, timeout_s: float
    ) -> Awaitable[R]:
        """Implements `Channel.call`: forwards the call and measures it."""
        name = method.name
        if isinstance(request, kv_pb2.BatchRequest) and request.kinds:
            name = kv_pb2.SectionKind.Name(request.kinds[0]).removeprefix(_SECTION).lower()
            name = name.removesuffix("_merged")
        began_s = time.perf_counter()
        return self._measured(name, began_s, self._channel.call(method, request, timeout_s))

    async def _measured[R](self, call: str, began_s: float, pending: Awaitable[R]) -> R:
        metrics = self._metrics
        try:
            response = await pending
        except CallFailed as error:
            metrics.failures[call, error.code.name.lower()] += 1
            raise
        metrics._record_response(call, time.perf_counter() - began_s, response)
        return response
