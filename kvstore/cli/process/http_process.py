"""Assembles and runs the gateway of `kvstore http`."""

import asyncio
from argparse import Namespace
from collections.abc import Callable
from contextlib import AsyncExitStack
from functools import partial
from typing import Final

from grpc_health.v1.health_pb2 import HealthCheckRequest, HealthCheckResponse

from kvstore import AsyncClient
from kvstore.cli.options import Options
from kvstore.cli.process.gateway_process import GatewayProcess, run_gateway
from kvstore.cli.service import ServicePort
from kvstore.client.dispatch.core import parsed_endpoints
from kvstore.client.transport.channel import DirectChannel
from kvstore.client.transport.connection import ConnectionPool
from kvstore.cluster.partition.map import ClusterMap
from kvstore.gateways.http.app import Application
from kvstore.gateways.http.capacity import Capacity
from kvstore.gateways.http.logins import Logins
from kvstore.gateways.http.monitoring import metrics, outage_reason
from kvstore.gateways.http.probes import Probe
from kvstore.gateways.http.readiness import Readiness
from kvstore.gateways.http.server import HttpServer
from kvstore.net.methods import Method
from kvstore.net.status import CallFailed
from kvstore.security.tls import TlsCredentials

_HEALTH_CHECK: Final = Method(HealthCheckRequest, HealthCheckResponse, "Check")
_HEALTH_TIMEOUT_S: Final = 1.0


def run_http_gateway(options: Options, args: Namespace) -> None:
    """Runs the HTTP gateway until SIGTERM or Ctrl-C. Raises ConfigurationError."""
    run_gateway(options, args, _serve)


async def _serve(process: GatewayProcess) -> None:
    args, timeout_s = process.args, process.timeout_s
    logins = Logins(
        process.connect, _first_map, timeout_s, allows_anonymous=process.allows_anonymous
    )
    hosts = [args.listen.rpartition(":")[0], *(args.allow_host or ())]
    app = Application(logins, Capacity(timeout_s, args.connections_max), hosts)
    server = HttpServer(app, args.connections_max)
    async with AsyncExitStack() as stack:
        stack.push_async_callback(logins.aclose)
        readiness = Readiness(logins, _health_checks(process.options, stack))
        if args.metrics_listen:
            lines = process.with_certificates(partial(metrics, server))
            pages = lines, partial(outage_reason, server, readiness)
            await stack.enter_async_context(ServicePort(args.metrics_listen, *pages))
        is_open = await process.wait_for_cluster(logins.cluster_allows_anonymous)
        if args.metrics_listen:
            checking = asyncio.create_task(readiness.run(has_users=not is_open))
            stack.push_async_callback(asyncio.wait, [checking])
            stack.callback(checking.cancel)
        process.log_start(is_open=is_open)
        await server.serve(process.bound, process.tls)


async def _first_map(client: AsyncClient) -> ClusterMap:
    """Connects `client`, and returns its map. `cluster_map` would pause, and fetch a second one."""
    dispatcher, _ = await client._core.begin(None)
    return dispatcher.cluster.map


def _health_checks(options: Options, stack: AsyncExitStack) -> Callable[[], list[Probe]]:
    """Returns a function that asks each endpoint whether it serves, which needs no login."""
    endpoints = parsed_endpoints(options.find_endpoints())
    tls = None if options.tls is None else TlsCredentials(options.tls)
    pool = ConnectionPool(open_channel=partial(DirectChannel, tls=tls))
    stack.push_async_callback(pool.close)

    async def is_serving(endpoint: str) -> bool:
        try:
            request = HealthCheckRequest()
            response = await pool.to(endpoint).call(_HEALTH_CHECK, request, _HEALTH_TIMEOUT_S)
        except CallFailed:
            return False
        return bool(response.status == HealthCheckResponse.SERVING)

    return lambda: [is_serving(endpoint) for endpoint in endpoints]
