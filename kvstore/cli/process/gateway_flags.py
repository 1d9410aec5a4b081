"""The flags that `kvstore redis` and `kvstore http` share."""

import sys
from argparse import Namespace
from pathlib import Path

from kvstore.cli.parser import Parser, integer
from kvstore.errors import ConfigurationError


def add_gateway_flags(parser: Parser, protocol: str, listen: str, connections_max: int) -> None:
    """Adds the flags for listening, TLS and monitoring, with the given defaults."""
    parser.option("--listen HOST:PORT", f"Where {protocol} clients connect.", default=listen)
    text = "Listen on another address than loopback although the cluster requires no login."
    parser.switch("--allow-anonymous", text)
    text = f"Encrypt the connections of {protocol} clients, and show them this certificate."
    parser.option("--listen-tls-cert FILE", text, Path)
    parser.option("--listen-tls-key FILE", "The key of that certificate.", Path)
    parser.option("--metrics-listen HOST:PORT", "Serve /metrics, /healthz and /readyz by HTTP.")
    text = f"Refuse further {protocol} connections."
    parser.option("--connections-max N", text, integer(1), default=connections_max)
    parser.switch("--log-json", "Log one JSON object per line.")


def check_gateway_flags(args: Namespace) -> None:
    """Raises ConfigurationError if a flag of `add_gateway_flags` is invalid, or on Windows."""
    if sys.platform == "win32":
        raise ConfigurationError(
            "gateways do not run on Windows: run this command on Linux, in WSL or in a container"
        )
    for flag, address in (("--listen", args.listen), ("--metrics-listen", args.metrics_listen)):
        if address is not None and ":" not in address:
            raise ConfigurationError(f"{flag} takes HOST:PORT, not {address!r}")
    if args.listen_tls_key and not args.listen_tls_cert:
        raise ConfigurationError("--listen-tls-key needs --listen-tls-cert")
