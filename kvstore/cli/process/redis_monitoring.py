"""The metrics and health probes of `kvstore redis`."""

import asyncio
import ssl
from collections.abc import Iterator, Mapping
from contextlib import closing
from typing import Final

from kvstore.errors import ClusterReplaced
from kvstore.gateways.redis.server.gateway import RedisGateway
from kvstore.system.exposition import MetricKind, MetricValue, metric_lines
from kvstore.system.histogram import Histogram

METRICS: Final = {
    "connections": "Open connections.",
    "blocked_connections": "Connections that wait in a blocking command.",
    "stalled_connections": "Connections whose command has waited for longer than --timeout.",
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
_PING_S: Final = 5.0
_LOOK_S: Final = 0.2
"""How long a probe waits to learn whether the cluster has been replaced."""
_ANY_ADDRESS: Final = ("0.0.0.0", "::")  # noqa: S104 - `bind` makes both accept IPv4


class GatewayMonitor:
    """Reads a Redis gateway's metrics and readiness."""

    def __init__(self, gateway: RedisGateway, host: str, port: int, *, has_tls: bool) -> None:
        """`host` and `port` are where the gateway listens for Redis clients."""
        self._gateway = gateway
        self._address = "127.0.0.1" if host in _ANY_ADDRESS else host, port
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT) if has_tls else None
        if self._tls:  # the certificate need not name this address, and the probe sends no secret
            self._tls.check_hostname, self._tls.verify_mode = False, ssl.CERT_NONE
        self._lookout: asyncio.Task[None] | None = None
        self._durations = Histogram()
        gateway.shared.statistics.observe = self._durations.observe

    def restart_reason(self) -> str:
        """Returns why only a restart can make the gateway serve again; empty if it needs none."""
        try:
            self._gateway.shared.users.require_own_cluster()
        except ClusterReplaced:
            return "another cluster has replaced the gateway's cluster: restart the gateway"
        return ""

    async def outage_reason(self) -> str:
        """Returns why the gateway is not ready; empty if it is.

        An outage is no reason: a load balancer would close the sessions that wait for its end.
        """
        if not self._gateway.is_listening:
            return "starting"
        if self._lookout is None or self._lookout.done():
            self._lookout = asyncio.create_task(self._gateway.shared.users.look_for_cluster())
        await asyncio.wait([self._lookout], timeout=_LOOK_S)
        if reason := self.restart_reason():
            return reason
        try:
            reply = await asyncio.wait_for(self._ping(), _PING_S)
        except OSError as problem:
            return f"the gateway does not answer PING: {problem!r}"
        if reply.startswith(("+", "-NOAUTH")):
            return ""
        return f"the gateway does not answer PING: {reply or 'it closes the connection'}"

    async def _ping(self) -> str:
        """Connects as a Redis client does, and returns the reply to PING.

        Where PING needs a login, sends QUIT, so that probes do not count as errors.
        """
        reader, writer = await asyncio.open_connection(*self._address, ssl=self._tls)
        with closing(writer):
            writer.write(b"QUIT\r\n" if self._gateway.shared.users.needs_login else b"PING\r\n")
            return (await reader.readline()).decode(errors="replace").strip()

    def lines(self) -> Iterator[str]:
        """Yields the metrics in the Prometheus text format."""
        shared, statistics = self._gateway.shared, self._gateway.shared.statistics
        yield from _metric_lines("connections", len(shared.sessions))
        yield from _metric_lines("blocked_connections", shared.blocked_connections)
        yield from _metric_lines("stalled_connections", self._gateway.stalled_connections)
        yield from _metric_lines("connections_total", statistics.connections)
        yield from _metric_lines("rejected_connections_total", statistics.rejected_connections)
        yield from _metric_lines("dropped_connections_total", statistics.dropped_connections)
        yield from _labelled_counter_lines("commands_total", "command", statistics.calls)
        yield from _labelled_counter_lines("errors_total", "code", statistics.errors)
        yield from _metric_lines("transactions_total", statistics.transactions)
        yield from _metric_lines("conflicts_total", statistics.conflicts)
        yield from _metric_lines("command_seconds", self._durations)


def _metric_lines(name: str, figure: MetricValue) -> Iterator[str]:
    kind = MetricKind.COUNTER if name.endswith("_total") else MetricKind.GAUGE
    if isinstance(figure, Histogram):
        kind = MetricKind.HISTOGRAM
    return metric_lines(f"kvstore_redis_{name}", kind, METRICS[name], (), {(): figure})


def _labelled_counter_lines(name: str, label: str, counts: Mapping[str, int]) -> Iterator[str]:
    figures: dict[tuple[str, ...], MetricValue] = {(value,): n for value, n in counts.items()}
    return metric_lines(
        f"kvstore_redis_{name}", MetricKind.COUNTER, METRICS[name], (label,), figures
    )
