"""Opens the listening socket of a server, on any operating system."""

import errno
import socket
from asyncio.trsock import TransportSocket
from contextlib import suppress
from typing import Final

from kvstore.errors import CannotStartYet, ConfigurationError, Unavailable

_BACKLOG: Final = 1024
_PORT_MAX: Final = 65_535
_MISSING_ADDRESS: Final = (errno.EADDRNOTAVAIL, socket.EAI_AGAIN, socket.EAI_NONAME)
KEEP_ALIVE_S: Final = 10
"""The kernel probes a caller after this long without traffic, and then at this interval."""
_KEEP_ALIVE_PROBES: Final = 5
_KEEP_ALIVE_OPTIONS: Final = {
    "TCP_KEEPIDLE": KEEP_ALIVE_S,
    "TCP_KEEPALIVE": KEEP_ALIVE_S,  # the name of TCP_KEEPIDLE on macOS
    "TCP_KEEPINTVL": KEEP_ALIVE_S,
    "TCP_KEEPCNT": _KEEP_ALIVE_PROBES,
}


def bind(listen: str, flag: str = "--listen") -> socket.socket:
    """Returns a socket that listens on `listen` ("host:port"). The host `[::]` stands for all
    addresses, also on a machine without IPv6.

    Raises Unavailable if the machine lacks the address, which may change while it boots, and
    ConfigurationError on other failures. The messages name the command-line option `flag`.
    """
    host, _, port_text = listen.rpartition(":")
    try:
        port = int(port_text)
        if not 0 <= port <= _PORT_MAX:
            raise ValueError(f"there is no port {port}")
        listening = _create_server(host.strip("[]"), port)
    except (OSError, ValueError) as problem:
        if isinstance(problem, OSError) and problem.errno in _MISSING_ADDRESS:
            raise Unavailable(
                f"cannot listen on {listen}: this machine does not have that address, or not yet;"
                f" try again, or choose another with {flag}"
            ) from problem
        is_busy = isinstance(problem, OSError) and problem.errno == errno.EADDRINUSE
        raise (CannotStartYet if is_busy else ConfigurationError)(
            f"cannot listen on {listen}: the port is in use or not allowed; stop what uses it or"
            f" choose another with {flag}"
        ) from problem
    # Accepted sockets inherit this option; the event loop sets it only for some sockets.
    listening.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    enable_keep_alive(listening)
    return listening


def enable_keep_alive(listening: socket.socket | TransportSocket) -> None:
    """Turns on TCP keepalive for the connections that `listening` accepts.

    The kernel then closes the connection of a caller whose host has vanished, and a NAT does not
    forget an idle connection.
    """
    listening.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in _KEEP_ALIVE_OPTIONS.items():
        with suppress(AttributeError, OSError):  # the system's own intervals apply
            listening.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


def _create_server(host: str, port: int) -> socket.socket:
    is_any = host == "::"
    if is_any and not socket.has_dualstack_ipv6():
        return socket.create_server(("", port), backlog=_BACKLOG)
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    return socket.create_server(
        (host, port), family=family, backlog=_BACKLOG, dualstack_ipv6=is_any
    )
