"""Finds the cluster of `kvstore local up` or Compose while its first node is down."""

import socket
import time
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.local.health import CALL_ERRORS, HealthProbe
from kvstore.net.http2 import frames
from kvstore.net.http2.names import ascii_name
from kvstore.security.login import with_token
from kvstore.security.tls import Tls, TlsCredentials
from kvstore.security.tls_contexts import wrap_node_socket

_OTHER_NODES: Final = {"n2": "127.0.0.1:7002", "n3": "127.0.0.1:7003"}
_USUAL_LOCAL_HOSTS: Final = ("127.0.0.1", "localhost", "[::1]")
"""Other loopback addresses are chosen on purpose, and never for the cluster of `local up`."""
_CONNECT_TIMEOUT_S: Final = 3.0
"""Windows takes 2 s to report a refused connection. An open port accepts at once."""
_CALL_S_MAX: Final = 2.0
_POLL_S: Final = 0.1
_SILENT_S_MIN: Final = 1.0
"""A node that its peers have not heard from for this long counts as down."""


def _connect(host: str, port: str, timeout_s: float) -> socket.socket:
    # As a string, even an IP address would load the codec for international names.
    return socket.create_connection((ascii_name(host), int(port)), timeout_s)  # type: ignore[arg-type]


def is_refused_locally(endpoint: str) -> bool:
    """Returns whether `endpoint` is a port of this machine that refuses connections."""
    host, _colon, port = endpoint.rpartition(":")
    if host in _USUAL_LOCAL_HOSTS:
        try:
            _connect(host.strip("[]"), port, _CONNECT_TIMEOUT_S).close()
        except OSError as problem:
            return isinstance(problem, ConnectionRefusedError)
    return False


def substitutes_for(
    n1: str, tls: Tls | None, token: str | Path | None, timeout_s: float
) -> dict[str, str]:
    """Returns the endpoints of n2 and n3 by name if their n1, at the endpoint `n1`, seems down.

    Nodes that hear from their n1 until the timeout may be a second cluster, and are not returned.
    """
    end_s, call_s = time.monotonic() + timeout_s, min(timeout_s / 2, _CALL_S_MAX)
    if token and not tls:  # a token never goes to a guessed port in plaintext
        return {}
    if isinstance(token, Path) and not token.is_file():  # the client would find a pipe empty
        return {}
    while time.monotonic() < end_s:
        # The token of a node that is only slow must not go to other ports.
        if not (is_refused_locally(n1) if token else _is_silent(n1, tls, call_s / 2)):
            break
        silent_s = _ask_other_nodes(n1, tls, token, call_s)
        if all(each >= _SILENT_S_MIN for each in silent_s.values()):
            return {name: _OTHER_NODES[name] for name in silent_s}
        time.sleep(_POLL_S)
    return {}


def _is_silent(endpoint: str, tls: Tls | None, timeout_s: float) -> bool:
    """Returns whether `endpoint` sends nothing, not even a refusal. A port accepts connections
    while its node is paused or its container starts."""
    context = tls and TlsCredentials(tls).client_context()
    host, _colon, port = endpoint.rpartition(":")
    with (
        suppress(OSError),
        _connect(host, port, timeout_s) as plain,
        wrap_node_socket(context, plain) if context else plain as connection,
    ):
        connection.sendall(frames.PREFACE + frames.settings(()))
        return not connection.recv(frames.FRAME_BYTES_DEFAULT)
    return True


def _ask_other_nodes(
    n1: str, tls: Tls | None, token: str | Path | None, timeout_s: float
) -> dict[str, float]:
    """Returns how long n2 and n3 have not heard from their n1, if that has the port of `n1`.

    A second cluster may use the ports of these nodes, so each node is asked who it is. The result
    is empty if they belong to different clusters.
    """
    probe, login = HealthProbe(tls), with_token(token).headers if token else ()
    found, clusters, port = {}, set(), n1[n1.rindex(":") :]
    for name, endpoint in _OTHER_NODES.items():
        call = partial(probe.call, endpoint, timeout_s=timeout_s, login=login)
        with suppress(*CALL_ERRORS):
            status = pb.StatusResponse.FromString(call("/kvstore.v1.Admin/Status"))
            nodes = pb.GetMapResponse.FromString(call("/kvstore.v1.Admin/GetMap")).map.nodes
            has_n1 = any(each.node_id == "n1" and each.address.endswith(port) for each in nodes)
            if status.node_id == name and has_n1:
                links = (each.silent_s for each in status.links if each.sender == "n1")
                found[name] = next(links, status.uptime_s)  # a new process has no links yet
                clusters.add(status.cluster_id)
    return found if len(clusters) == 1 else {}
