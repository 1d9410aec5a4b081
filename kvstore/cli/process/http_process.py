"""Assembles and runs the gateway of `kvstore http`."""

from __future__ import annotations

from argparse import Namespace
from contextlib import AsyncExitStack
from dataclasses import replace
from functools import partial

from kvstore.cli.options import Options
from kvstore.cli.process.gateway_process import GatewayProcess, run_gateway
from kvstore.cli.service import ServicePort
from kvstore.http.app import Application
from kvstore.http.capacity import Capacity
from kvstore.http.logins import Logins
from kvstore.http.monitoring import metrics, outage_reason
from kvstore.http.server import HttpServer


def run_http_gateway(options: Options, args: Namespace) -> None:
    """Runs the HTTP gateway until SIGTERM or Ctrl-C. Raises ConfigurationError."""
    # A certificate would give its rights to every request without a token.
    run_gateway(replace(options, tls_cert=None, tls_key=None), args, _serve)


async def _serve(process: GatewayProcess) -> None:
    args = process.args
    logins = Logins(process.connect, process.timeout_s, allows_anonymous=process.allows_anonymous)
    hosts = [args.listen.rpartition(":")[0], *(args.allow_host or ())]
    app = Application(logins, Capacity(process.timeout_s, args.connections_max), hosts)
    server = HttpServer(app, args.connections_max)
    async with AsyncExitStack() as stack:
        stack.push_async_callback(logins.aclose)
        if args.metrics_listen:
            pages = partial(metrics, server), partial(outage_reason, server)
            await stack.enter_async_context(ServicePort(args.metrics_listen, *pages))
        process.log_start(is_open=await process.wait_for_cluster(logins.cluster_allows_anonymous))
        await server.serve(process.bound, process.tls)
