"""Finds a node's own addresses: the one to advertise when it joins, and the one to call itself."""

import asyncio
import socket
from contextlib import suppress
from itertools import count
from typing import Final

import structlog

from kvstore.net.http2.connecting import resolve_host
from kvstore.server.node.settings.settings import NodeSettings
from kvstore.server.node.settings.settings_fields import ANY_HOST, parse_address

RETRY_S: Final = 1.0
_ATTEMPTS_PER_WARNING: Final = 30

_log: Final = structlog.get_logger("kvstore.node")


def local_address(settings: NodeSettings) -> str:
    """Returns the address at which the node calls itself. Behind NAT, the advertised address may
    work only from other machines.
    """
    host, port = parse_address(settings.listen)
    return f"127.0.0.1:{port}" if host in ANY_HOST else settings.listen


async def with_advertised_address(settings: NodeSettings) -> NodeSettings:
    """Returns `settings` with `advertise` set to the address that faces the cluster.

    That is the local address from which this machine reaches a node in `join`. The settings
    change only if the node joins a cluster, listens on all interfaces and has no
    `advertise` setting. Waits until a host name in `join` resolves and has a route, because
    in a container DNS and routing may not be ready at startup.
    """
    host, port = parse_address(settings.listen)
    if not settings.join or settings.advertise or host not in ANY_HOST:
        return settings
    attempts = count()
    while not (own := await _source_address(settings)):
        if next(attempts) % _ATTEMPTS_PER_WARNING == 0:
            _log.warning(
                "waiting for an address in --join to resolve and have a route; check the names, or"
                " give --advertise",
                join=",".join(settings.join),
            )
        await asyncio.sleep(RETRY_S)
    url_host = f"[{own}]" if ":" in own else own
    return settings.model_copy(update={"advertise": f"{url_host}:{port}"})


async def _source_address(settings: NodeSettings) -> str:
    """Returns this machine's address on the route to the cluster; empty if there is no route."""
    for address in settings.join:
        host, port = parse_address(address)
        with suppress(OSError, ValueError):
            for ip in await resolve_host(host):
                family = socket.AF_INET6 if ":" in ip else socket.AF_INET
                with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
                    probe.connect((ip, port))  # UDP: picks the interface, sends nothing
                    return str(probe.getsockname()[0])
    return ""
