"""Finds the cluster of `kvstore local up` or Compose while its first node is down."""

from __future__ import annotations

import socket
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from kvstore.cli.fast.short_call import NeedsFullClient, identify
from kvstore.cli.fast.short_settings import seed_nodes_of

_OTHER_NODES: Final = {"n2": "127.0.0.1:7002", "n3": "127.0.0.1:7003"}
_LOOPBACK_HOSTS: Final = ("127.0.0.1", "localhost", "[::1]")
_CONNECT_TIMEOUT_S: Final = 0.2


def is_refused_locally(endpoint: str) -> bool:
    """Returns whether `endpoint` is a port of this machine that refuses connections."""
    host, _colon, port = endpoint.rpartition(":")
    if host in _LOOPBACK_HOSTS:
        try:
            socket.create_connection((host.strip("[]"), int(port)), _CONNECT_TIMEOUT_S).close()
        except OSError as problem:
            return isinstance(problem, ConnectionRefusedError)
    return False


def other_local_nodes(n1: str, credentials: Mapping[str, str]) -> dict[str, str]:
    """Returns the endpoints of n2 and n3 by name, if they run and their n1 has the port of `n1`.

    A second cluster may use the ports of these nodes, so each node is asked who it is. The result
    is empty if they belong to different clusters. `credentials` has options such as tls-ca.
    """
    found, clusters = {}, set()
    for name, endpoint in _OTHER_NODES.items():
        with suppress(NeedsFullClient):
            node, cluster, addresses = identify(
                seed_nodes_of({**credentials, "endpoints": endpoint})
            )
            if node == name and addresses.get("n1", "").endswith(n1[n1.rindex(":") :]):
                found[name] = endpoint
                clusters.add(cluster)
    return found if len(clusters) == 1 else {}
