"""The HTTP port for monitoring (`--metrics-listen`): `/metrics` and the health probes.

The port is open from the start of the process, even while the node recovers or waits for its
cluster.
"""

from http import HTTPStatus
from typing import Final

from kvstore.net.http1 import HttpResponse
from kvstore.server.metrics.http_port import METRICS_TYPE, HttpPort, probe_response, text_response
from kvstore.server.metrics.report import render_metrics
from kvstore.server.metrics.sources import MetricSources
from kvstore.server.service.catch_up import STARTING, outage_reason

_PATHS: Final = "the paths are /metrics, /healthz, /readyz and /caughtupz\n"


class MonitoringEndpoint(HttpPort):
    """The HTTP server for metrics and health checks. Use it with `async with`."""

    def __init__(self, listen: str) -> None:
        """Binds `listen` ("host:port"). Raises ConfigurationError on failure."""
        super().__init__(listen)
        self.node: MetricSources | None = None
        """The node to report on; None while no node is running."""
        self.lag_reason = STARTING
        """Why the running node has not caught up; empty once it has."""

    async def page(self, path: str) -> HttpResponse:
        """Returns the response for `path`: the metrics, the result of a health probe, or 404."""
        node = self.node
        match path:
            case "/healthz":
                return text_response(HTTPStatus.OK, "alive\n")
            case "/readyz":
                # A node that has caught up lacks only leaders that no other node has either.
                outage = self.lag_reason and outage_reason(node.this_node) if node else STARTING
                return probe_response("ready", outage)
            case "/caughtupz":
                return probe_response("caught up", self.lag_reason if node else STARTING)
            case "/metrics" if node is not None:
                return text_response(HTTPStatus.OK, await render_metrics(node), METRICS_TYPE)
            case "/metrics":
                return text_response(HTTPStatus.SERVICE_UNAVAILABLE, "starting\n")
        return text_response(HTTPStatus.NOT_FOUND, _PATHS)
