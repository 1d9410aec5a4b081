"""`kvstore redis`: its flags. `redis_process` runs the gateway."""

from __future__ import annotations

import os
from argparse import Namespace
from pathlib import Path
from typing import Final

from kvstore.cli.options import Options
from kvstore.cli.parser import Parser, integer
from kvstore.errors import ConfigurationError
from kvstore.redis.core.layout import PREFIX_DEFAULT
from kvstore.redis.server.limits import CONNECTIONS_MAX_DEFAULT

_LISTEN_DEFAULT: Final = "127.0.0.1:6379"
_PREFIX_BYTES_MAX: Final = 1024


def add_redis(parser: Parser) -> None:
    """Serve the Redis protocol, for programs written for Redis, until Ctrl-C.

    The gateway keeps no data, so any number of gateways can serve one cluster. If the cluster has
    users, Redis clients log in with a token as their password. The gateway's own token is not used.

    examples:
      kvstore redis
      kvstore redis --endpoints 10.0.0.1:7001 --listen 127.0.0.1:6380
      kvstore redis --prefix '{jobs}/' --metrics-listen 127.0.0.1:9121
    """
    parser.option("--listen HOST:PORT", "Where Redis clients connect.", default=_LISTEN_DEFAULT)
    text = (
        "Where the gateway keeps its keys in the cluster. With a hash tag, all are in one "
        "partition."
    )
    parser.option("--prefix PREFIX", text, default=PREFIX_DEFAULT.decode())
    text = "Listen on another address than loopback although the cluster requires no login."
    parser.switch("--allow-anonymous", text)
    text = "Encrypt the connections of Redis clients, and show them this certificate."
    parser.option("--listen-tls-cert FILE", text, Path)
    parser.option("--listen-tls-key FILE", "The key of that certificate.", Path)
    parser.option("--metrics-listen HOST:PORT", "Serve /metrics, /healthz and /readyz by HTTP.")
    text = "Refuse further Redis connections."
    parser.option("--connections-max N", text, integer(1), default=CONNECTIONS_MAX_DEFAULT)
    parser.switch("--log-json", "Log one JSON object per line.")
    parser.set_defaults(run=_redis)


def _redis(options: Options, args: Namespace) -> None:
    args.prefix = os.fsencode(args.prefix)
    if not 0 < len(args.prefix) <= _PREFIX_BYTES_MAX:
        raise ConfigurationError(f"--prefix must have 1 to {_PREFIX_BYTES_MAX} bytes")
    for flag, address in (("--listen", args.listen), ("--metrics-listen", args.metrics_listen)):
        if address is not None and ":" not in address:
            raise ConfigurationError(f"{flag} takes HOST:PORT, not {address!r}")
    if args.listen_tls_key and not args.listen_tls_cert:
        raise ConfigurationError("--listen-tls-key needs --listen-tls-cert")
    from kvstore.cli.process.redis_process import run_gateway  # noqa: PLC0415 - not for --help

    run_gateway(options, args)
