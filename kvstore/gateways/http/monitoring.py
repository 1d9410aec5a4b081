"""The metrics and the readiness of the HTTP gateway."""

from collections.abc import Iterator

from kvstore.gateways.http.readiness import Readiness
from kvstore.gateways.http.server import HttpServer
from kvstore.system.exposition import MetricKind, MetricValue, metric_lines


async def outage_reason(server: HttpServer, readiness: Readiness) -> str:
    """Returns why the gateway is not ready; empty if it is."""
    if not server.is_listening:
        return "stopping" if server.app.stopping.is_set() else "starting"
    return await readiness.outage_reason()


def metrics(server: HttpServer) -> Iterator[str]:
    """Yields the metrics in the Prometheus text format."""
    app, gauge, counter = server.app, MetricKind.GAUGE, MetricKind.COUNTER
    rows: list[tuple[str, MetricKind, str, MetricValue]] = [
        ("connections", gauge, "Open connections.", len(server.connections)),
        ("watches", gauge, "Open watches.", app.capacity.watches.used),
        ("logins", gauge, "Open clients, one for each token.", len(app.logins)),
        ("dropped_connections_total", counter, "Stalled clients.", server.dropped_connections),
        ("request_seconds", MetricKind.HISTOGRAM, "Durations, except of watches.", app.durations),
    ]
    for name, kind, text, value in rows:
        yield from metric_lines(f"kvstore_http_{name}", kind, text, (), {(): value})
    counts: dict[tuple[str, ...], MetricValue] = {(str(s),): n for s, n in app.statuses.items()}
    text = "Finished requests, by status."
    yield from metric_lines("kvstore_http_requests_total", counter, text, ("status",), counts)
