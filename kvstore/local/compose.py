"""Advice for users of `kvstore local` whose cluster may run under Docker Compose instead."""

from typing import Final

FIRST_PORT: Final = 7001
"""The default port of n1, both in a local cluster and in docker-compose.yml."""
_GATEWAY_SERVICES: Final = {6379: "redis", 7080: "http"}
OTHER_COMMANDS: Final = "For a Compose cluster, use `docker compose down`, `kill` or `logs` instead"


def node_ports() -> range:
    """Returns the ports of the three nodes of Compose. Any of these nodes may have been killed."""
    return range(FIRST_PORT, FIRST_PORT + 3)


def advice_for_port(port: int) -> str:
    """Returns a sentence to append to the error that `port` is in use, if Compose publishes it."""
    if port in node_ports():
        return (
            ". If a Compose cluster has the port, `docker compose up -d http` adds a gateway to it"
            " (likewise redis and backup), and `docker compose down` stops it"
        )
    if service := _GATEWAY_SERVICES.get(port):
        return f". If Compose has the port, `docker compose stop {service}` frees it"
    return ""
