"""The process of `kvstore redis`: its sockets, TLS, signals and start."""

from __future__ import annotations

import asyncio
import ipaddress
import socket
import ssl
from argparse import Namespace
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

import structlog

from kvstore.cli.options import DEFAULT_TIMEOUT_S, Options
from kvstore.cli.process.redis_monitoring import GatewayMonitor
from kvstore.cli.service import ServicePort, restart_on_temporary_problems, stop_on_sigterm
from kvstore.client import AsyncClient
from kvstore.errors import ConfigurationError, Unavailable
from kvstore.net.binding import bind
from kvstore.node.logs import configure_logging
from kvstore.redis.server.gateway import GatewaySettings, RedisGateway
from kvstore.security.tls import Tls, TlsCredentials
from kvstore.service.rpc.listener import raise_open_files_limit
from kvstore.system.collector import tune_for_serving
from kvstore.system.machine import new_event_loop
from kvstore.system.memory import releasing_memory

_RETRY_S: Final = 1.0

_log: Final = structlog.get_logger("kvstore.redis")


def run_gateway(options: Options, args: Namespace) -> None:
    """Runs the Redis gateway until SIGTERM or Ctrl-C. Raises ConfigurationError."""
    configure_logging("info", as_json=args.log_json)
    tls = args.listen_tls_cert and _server_tls_context(args.listen_tls_cert, args.listen_tls_key)
    raise_open_files_limit()
    tune_for_serving()
    with (
        restart_on_temporary_problems(),
        bind(args.listen) as bound,
        suppress(KeyboardInterrupt),
        asyncio.Runner(loop_factory=new_event_loop) as runner,
    ):
        runner.run(_serve(replace(options, token_file=None, sent_write=None), args, bound, tls))
    _log.info("the gateway has stopped")


async def _serve(
    options: Options, args: Namespace, bound: socket.socket, tls: ssl.SSLContext | None
) -> None:
    host, port, *_ = bound.getsockname()
    endpoints = options.find_endpoints()
    settings = GatewaySettings(
        args.prefix,
        options.timeout_s or DEFAULT_TIMEOUT_S,
        args.connections_max,
        allows_anonymous=args.allow_anonymous or ipaddress.ip_address(host).is_loopback,
    )

    def connect(token: str | None) -> AsyncClient:
        return replace(options, endpoints=endpoints, token=token).client()

    async with AsyncExitStack() as stack:
        stack.enter_context(releasing_memory())
        stack.enter_context(stop_on_sigterm())
        gateway = await stack.enter_async_context(RedisGateway(connect, settings))
        if args.metrics_listen:
            monitor = GatewayMonitor(gateway, host, port, has_tls=bool(tls))
            await stack.enter_async_context(
                ServicePort(args.metrics_listen, monitor.lines, monitor.outage_reason)
            )
        is_open = await _wait_for_cluster(gateway, endpoints)
        if is_open and not settings.allows_anonymous:
            raise ConfigurationError(
                f"the cluster asks this gateway for no login, so whoever reaches {args.listen}"
                " could read and delete its data: turn on users (docs/operate/security.md), listen"
                " on 127.0.0.1, or pass --allow-anonymous"
            )
        if is_open and options.tls_cert:
            _log.warning(
                "Redis clients need no password, and have the rights of the gateway's certificate",
                certificate=options.tls_cert,
                remedy="to require tokens, omit --tls-cert and unset KVSTORE_TLS_CERT and _KEY",
            )
        await gateway.listen(bound, tls)
        _log.info("the gateway serves", host=host, port=port, tls=bool(tls), login=not is_open)
        await asyncio.Event().wait()


async def _wait_for_cluster(gateway: RedisGateway, endpoints: str) -> bool:
    """Waits until the cluster responds, and returns whether it accepts callers without a token."""
    while True:
        try:
            return await gateway.shared.users.cluster_allows_anonymous()
        except Unavailable as problem:
            _log.warning("waiting for the cluster", endpoints=endpoints, problem=str(problem))
            await asyncio.sleep(_RETRY_S)


def _server_tls_context(cert: Path, key: Path | None) -> ssl.SSLContext:
    """Returns the TLS context for Redis clients. A handshake reloads files that have changed."""
    credentials = TlsCredentials(Tls(cert, cert, key), version_min="1.2")

    def use_current_files(connection: ssl.SSLObject | ssl.SSLSocket, *_rest: object) -> None:
        connection.context = credentials.server_context()

    context = credentials.server_context()
    context.verify_mode = ssl.CERT_NONE  # clients identify themselves with tokens
    context.sni_callback = use_current_files
    return context
