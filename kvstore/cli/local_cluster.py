"""Finds the cluster of `kvstore local up` or Compose while its first node is down."""

from __future__ import annotations

import socket
import time
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from kvstore.cli.fast.short_call import NeedsFullClient, identify
from kvstore.cli.fast.short_settings import seed_nodes_of
from kvstore.net.http2 import frames

_OTHER_NODES: Final = {"n2": "127.0.0.1:7002", "n3": "127.0.0.1:7003"}
_USUAL_LOCAL_HOSTS: Final = ("127.0.0.1", "localhost", "[::1]")
"""Other loopback addresses are chosen on purpose, and never for the cluster of `local up`."""
_CONNECT_TIMEOUT_S: Final = 3.0
"""Windows takes 2 s to report a refused connection. An open port accepts at once."""
_CALL_S_MAX: Final = 2.0
_POLL_S: Final = 0.1
_SILENT_S_MIN: Final = 1.0
"""A node that its peers have not heard from for this long counts as down."""


def is_refused_locally(endpoint: str) -> bool:
    """Returns whether `endpoint` is a port of this machine that refuses connections."""
    host, _colon, port = endpoint.rpartition(":")
    if host in _USUAL_LOCAL_HOSTS:
        try:
            socket.create_connection((host.strip("[]"), int(port)), _CONNECT_TIMEOUT_S).close()
        except OSError as problem:
            return isinstance(problem, ConnectionRefusedError)
    return False


def substitutes_for(n1: str, credentials: Mapping[str, str], timeout_s: float) -> dict[str, str]:
    """Returns the endpoints of n2 and n3 by name if their n1, at the endpoint `n1`, seems down.

    Nodes that hear from their n1 until the timeout may be a second cluster, and are not returned.
    `credentials` has options such as tls-ca.
    """
    end_s, call_s = time.monotonic() + timeout_s, min(timeout_s / 2, _CALL_S_MAX)
    with suppress(NeedsFullClient):
        while time.monotonic() < end_s and _seems_down(n1, credentials, call_s / 2):
            silent_s = _ask_other_nodes(n1, credentials, call_s)
            if all(each >= _SILENT_S_MIN for each in silent_s.values()):
                return {name: _OTHER_NODES[name] for name in silent_s}
            time.sleep(_POLL_S)
    return {}


def _seems_down(endpoint: str, credentials: Mapping[str, str], timeout_s: float) -> bool:
    """Returns whether `endpoint` sends nothing, not even a refusal. A port accepts connections
    while its node is paused or its container starts."""
    seeds = seed_nodes_of({**credentials, "endpoints": endpoint})
    if seeds.token:  # the token of a node that is only slow must not go to other ports
        return is_refused_locally(endpoint)
    with (
        suppress(OSError),
        socket.create_connection(seeds.nodes[0], timeout_s) as plain,
        seeds.encrypt(plain, None) if seeds.encrypt else plain as connection,
    ):
        connection.sendall(frames.PREFACE + frames.settings(()))
        return not connection.recv(frames.FRAME_BYTES_DEFAULT)
    return True


def _ask_other_nodes(n1: str, credentials: Mapping[str, str], timeout_s: float) -> dict[str, float]:
    """Returns how long n2 and n3 have not heard from their n1, if that has the port of `n1`.

    A second cluster may use the ports of these nodes, so each node is asked who it is. The result
    is empty if they belong to different clusters.
    """
    found, clusters = {}, set()
    for name, endpoint in _OTHER_NODES.items():
        with suppress(NeedsFullClient):
            seeds = seed_nodes_of({**credentials, "endpoints": endpoint})
            node, cluster, addresses, silent_s = identify(seeds, timeout_s)
            if node == name and addresses.get("n1", "").endswith(n1[n1.rindex(":") :]):
                found[name] = silent_s["n1"]
                clusters.add(cluster)
    return found if len(clusters) == 1 else {}
