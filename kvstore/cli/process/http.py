"""`kvstore http`: its flags. `http_process` runs the gateway."""

import re
from argparse import Namespace
from importlib.util import find_spec

from kvstore.cli.options import Options
from kvstore.cli.parser import Parser
from kvstore.cli.process.gateway_flags import add_gateway_flags, check_gateway_flags
from kvstore.errors import ConfigurationError
from kvstore.gateways.http.limits import CONNECTIONS_MAX_DEFAULT
from kvstore.installing import install_command
from kvstore.parsing.values import split_list


def add_http(parser: Parser) -> None:
    """Serve keys over HTTP, for curl and any language, until Ctrl-C.

    GET, PUT and DELETE work on /v1/kv/KEY, or for any key on /v1/key?key=KEY. /v1/kv?prefix=P lists
    keys, /v1/watch?prefix=P streams their changes, and /v1/txn runs a transaction. /openapi.json
    describes all routes. Try: curl -X PUT -d hello localhost:7080/v1/kv/greeting

    The gateway keeps no data, so any number of gateways can serve one cluster. If the cluster has
    users, requests need the header "Authorization: Bearer TOKEN", or a token as their Basic
    password. The gateway's own token and certificate are not used.

    examples:
      kvstore http
      kvstore http --endpoints 10.0.0.1:7001 --listen 127.0.0.1:8080
      kvstore http --allow-host kv.example.com --metrics-listen 127.0.0.1:9122

    docs/use/http.md describes the routes. If the cluster is replaced at the same endpoints, the
    gateway responds with 503 for some seconds, and then serves the new cluster.

    On SIGTERM, the gateway refuses new connections, ends its watches, and gives other requests 15 s
    to finish. An open connection may still send one request within 2 s, so a proxy that reuses
    connections loses no response. SIGHUP stops the gateway only if its terminal has closed.

    /readyz fails once the gateway has been unable to read from half of the partitions for 8 s. So a
    gateway that is cut off from the majority becomes unready, but a failover leaves it ready. If
    the cluster has users or only one partition, the gateway asks the nodes whether they are in
    touch with the majority.

    The metrics are kvstore_http_connections, kvstore_http_watches, kvstore_http_logins,
    kvstore_http_dropped_connections_total, kvstore_http_request_seconds, and
    kvstore_http_requests_total by status.

    An idle watch gets a comment every 15 s. If the gateway can read from none of its partitions
    then, the watch ends with a problem event 8 s later. While only some are unavailable, the watch
    waits for them. A watch that cannot start gets status 200 and a problem event, because
    EventSource gives up on an error status.

    The headers "X-Accel-Buffering: no" and "Cache-Control: no-transform" tell proxies not to hold
    events back.

    Credentials that are no kvstore token, such as the password of a proxy, count as anonymous.
    Revoking a token ends its watches. Browsers download values, and never run them.
    """
    add_gateway_flags(parser, "HTTP", "127.0.0.1:7080", CONNECTIONS_MAX_DEFAULT)
    text = "DNS names by which clients reach the gateway. IP addresses and localhost always work."
    parser.option("--allow-host NAME,…", text, split_list, action="extend")
    parser.set_defaults(run=_http)


def require_http_extra() -> None:
    """Raises ConfigurationError unless the packages of the HTTP gateway are installed."""
    if not all(map(find_spec, ("starlette", "uvicorn", "httptools"))):
        command = install_command("starlette", "httptools", "uvicorn>=0.59,<0.60")
        raise ConfigurationError(f"the HTTP gateway needs kvstore's extra `http`: {command}")


def _http(options: Options, args: Namespace) -> None:
    check_gateway_flags(args)
    for name in args.allow_host or ():
        if not re.fullmatch(r"[\w.-]+", name):
            raise ConfigurationError(
                f"--allow-host takes DNS names without a scheme, port or wildcard, not {name!r}"
            )
    require_http_extra()
    from kvstore.cli.process.http_process import run_http_gateway  # noqa: PLC0415 - not for --help

    run_http_gateway(options, args)
