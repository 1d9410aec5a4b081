"""The environment variables that the processes of a local cluster get.

The user's settings and credentials may be those of another cluster, and must not reach them.
"""

import os
from typing import Final

_PREFIX: Final = "KVSTORE_"
_NOT_FOR_NODES: Final = frozenset(
    {
        # Only the local cluster decides who a node is, whom it calls, and how it is secured.
        *("CONFIG", "NODE_ID", "LISTEN", "ADVERTISE", "DATA_DIR", "CLOCK_FILE"),
        *("INITIAL_NODES", "JOIN", "PEER_VIA", "REJOIN", "AUTO_JOIN"),
        *("TLS", "TLS_CA", "TLS_CERT", "TLS_KEY", "AUTH"),
        *("CLIENT_CONFIG", "ENDPOINTS", "TOKEN", "TOKEN_FILE"),
    }
)
_CHAOS_RUN: Final = "KVSTORE_CHAOS_RUN"
"""The mark by which a chaos run finds its processes."""


def node_environment() -> dict[str, str]:
    """Returns the variables for a node. The user may still tune its timers and sizes."""
    dropped = {"NOTIFY_SOCKET", *(_PREFIX + name for name in _NOT_FOR_NODES)}
    return {name: value for name, value in os.environ.items() if name.upper() not in dropped}


def client_environment(*inherited: str) -> dict[str, str]:
    """Returns the variables for a gateway or a backup, whose flags alone then select a cluster.

    Of the user's settings, the process gets only the variables `inherited`.
    """
    kept = {
        name: value
        for name, value in node_environment().items()
        if not name.upper().startswith(_PREFIX) or name in (_CHAOS_RUN, *inherited)
    }
    return kept | {"KVSTORE_CLIENT_CONFIG": os.devnull}
