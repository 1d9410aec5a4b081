"""The metrics and health probes of `kvstore redis`."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from http import HTTPStatus
from typing import Final

from kvstore.errors import KVStoreError
from kvstore.metrics.http_port import METRICS_TYPE, HttpPort, probe, response
from kvstore.net.http1 import Response
from kvstore.redis.server.gateway import Gateway
from kvstore.system.exposition import Figure, MetricKind, lines_of
from kvstore.system.histogram import Histogram

METRICS: Final = {
    "connections": "Open connections.",
    "blocked_connections": "Connections that wait in a blocking command.",
    "connections_total": "Connections that were opened.",
    "rejected_connections_total": "Connections that were refused because of --connections-max.",
    "dropped_connections_total": "Connections that were closed because of an error or a limit.",
    "commands_total": "Commands, by name.",
    "errors_total": "Error replies, by code.",
    "transactions_total": "Attempts at transactions. Many commands may share one.",
    "conflicts_total": "Attempts that conflicted with other gateways or clients.",
    "command_seconds": "The duration of commands, except for blocking ones.",
}
"""The gateway's metrics. Each name begins with `kvstore_redis_`."""


class GatewayEndpoint(HttpPort):
    """The HTTP server for a Redis gateway's /metrics, /healthz and /readyz."""

    def __init__(self, listen: str, gateway: Gateway) -> None:
        super().__init__(listen)
        self._gateway = gateway
        self._durations = Histogram()
        gateway.shared.statistics.observe = self._durations.observe

    async def page(self, path: str) -> Response:
        """Returns the HTTP response for `path`: the metrics, a health probe's result, or 404."""
        match path:
            case "/healthz":
                return probe("alive", "")
            case "/readyz":
                return probe("ready", await self._outage_reason())
            case "/metrics":
                text = "".join(f"{line}\n" for line in self._lines())
                return response(HTTPStatus.OK, text, METRICS_TYPE)
        return response(HTTPStatus.NOT_FOUND, "there are /metrics, /healthz and /readyz\n")

    async def _outage_reason(self) -> str:
        if not self._gateway.is_listening:
            return "starting"
        try:
            await self._gateway.shared.users.is_cluster_open()
        except KVStoreError as problem:
            return f"the cluster does not answer: {problem}"
        return ""

    def _lines(self) -> Iterator[str]:
        shared, statistics = self._gateway.shared, self._gateway.shared.statistics
        gauge, counter = MetricKind.GAUGE, MetricKind.COUNTER
        yield from _plain("connections", gauge, len(shared.sessions))
        yield from _plain("blocked_connections", gauge, shared.blocked_connections)
        yield from _plain("connections_total", counter, statistics.connections)
        yield from _plain("rejected_connections_total", counter, statistics.rejected_connections)
        yield from _plain("dropped_connections_total", counter, statistics.dropped_connections)
        yield from _labelled("commands_total", "command", statistics.calls)
        yield from _labelled("errors_total", "code", statistics.errors)
        yield from _plain("transactions_total", counter, statistics.transactions)
        yield from _plain("conflicts_total", counter, statistics.conflicts)
        yield from _plain("command_seconds", MetricKind.HISTOGRAM, self._durations)


def _plain(name: str, kind: MetricKind, figure: Figure) -> Iterator[str]:
    return lines_of(f"kvstore_redis_{name}", kind, METRICS[name], (), {(): figure})


def _labelled(name: str, label: str, counts: Mapping[str, int]) -> Iterator[str]:
    figures: dict[tuple[str, ...], Figure] = {(value,): n for value, n in counts.items()}
    return lines_of(f"kvstore_redis_{name}", MetricKind.COUNTER, METRICS[name], (label,), figures)
