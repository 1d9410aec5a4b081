"""Decides whether a command without endpoints should use the local n2 and n3 instead of n1."""

from __future__ import annotations

import time
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from kvstore.cli.fast.short_call import NeedsFullClient, SeedNodes, is_serving, silence_s
from kvstore.cli.fast.short_settings import seed_nodes_of
from kvstore.cli.local_cluster import other_local_nodes
from kvstore.net.http2.blocking import NoResponse

_SILENT_S_MIN: Final = 1.0
"""A node that its peers have not heard from for this long counts as down."""
_WAIT_S_MAX: Final = 3.0
_POLL_S: Final = 0.1


def substitutes_for(n1: str, credentials: Mapping[str, str]) -> dict[str, str]:
    """Returns the endpoints of n2 and n3 by name if their n1, at the endpoint `n1`, is down.

    An open port proves nothing, since it accepts connections while its node is paused or its
    container starts. Nodes that still hear from their n1 may be a second cluster, and are not used.
    """

    def node_at(endpoint: str) -> SeedNodes:
        return seed_nodes_of({**credentials, "endpoints": endpoint})

    end_s = time.monotonic() + _WAIT_S_MAX
    with suppress(NeedsFullClient):
        while not _responds(node_at(n1)) and (others := other_local_nodes(n1, credentials)):
            if all(silence_s(node_at(each), "n1") >= _SILENT_S_MIN for each in others.values()):
                return others
            if time.monotonic() > end_s:
                break
            time.sleep(_POLL_S)
    return {}


def _responds(node: SeedNodes) -> bool:
    try:
        is_serving(node)
    except NeedsFullClient as problem:
        return isinstance(problem.__cause__, NoResponse)  # the node has refused the call
    return True
