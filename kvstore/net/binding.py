"""Opens the listening socket of a server, on any operating system."""

from __future__ import annotations

import socket
from typing import Final

from kvstore.errors import ConfigurationError

_BACKLOG: Final = 1024
_PORT_MAX: Final = 65_535


def bind(listen: str, flag: str = "--listen") -> socket.socket:
    """Returns a socket that listens on `listen` ("host:port"). On failure, raises
    ConfigurationError with a message that names the command-line option `flag`."""
    host, _, port_text = listen.rpartition(":")
    host = host.strip("[]")
    try:
        port = int(port_text)
        if not 0 <= port <= _PORT_MAX:
            raise ValueError(f"there is no port {port}")
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        dual = family is socket.AF_INET6 and host == "::" and socket.has_dualstack_ipv6()
        listening = socket.create_server(
            (host, port), family=family, backlog=_BACKLOG, dualstack_ipv6=dual
        )
    except (OSError, ValueError) as problem:
        raise ConfigurationError(
            f"cannot listen on {listen}: the port is in use or the address is not this"
            f" machine's; stop what uses it or choose another with {flag}"
        ) from problem
    # Accepted sockets inherit this option; the event loop sets it only for some sockets.
    listening.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return listening
