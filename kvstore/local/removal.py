"""Drains a node of a local cluster, and removes it."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from kvstore.errors import Unavailable

if TYPE_CHECKING:
    from kvstore.client.sync.sync_client import Client
    from kvstore.security.tls import Tls

_POLL_S: Final = 0.2


def remove_node(
    endpoints: str,
    node_id: str,
    stop: Callable[[], None],
    timeout_s: float,
    progress: Callable[[str], None] | None,
    tls: Tls | None = None,
) -> None:
    """Drains the node, calls `stop`, and removes the node from the cluster map.

    Raises InvalidArgument if the cluster refuses, and Unavailable if the drain makes no progress
    for `timeout_s`.
    """
    from kvstore.client.sync.sync_client import Client  # noqa: PLC0415 - slow to load

    with Client(endpoints, timeout_s=timeout_s, tls=tls) as client:
        is_known = _is_member(client, node_id, timeout_s)
        if is_known:
            client.reshape("drain", node_id)
            _wait_until_empty(client, node_id, timeout_s, progress)
        stop()
        while is_known and not client.reshape("remove", node_id):
            time.sleep(_POLL_S)


def _is_member(client: Client, node_id: str, timeout_s: float) -> bool:
    """Returns whether the cluster has the node. The caller deletes the files of a node that is not
    a member, so only the map of the meta group's leader can prove that."""
    deadline_s = time.monotonic() + timeout_s
    while True:
        status = client.status()
        if any(node.node_id == node_id for node in status.nodes):
            return True
        if any(
            node.node_id == status.meta.leader and node.map_epoch == status.epoch
            for node in status.nodes
        ):
            return False
        if time.monotonic() > deadline_s:
            raise Unavailable(f"no leader confirms that {node_id} has left the cluster")
        time.sleep(_POLL_S)


def _wait_until_empty(
    client: Client, node_id: str, timeout_s: float, progress: Callable[[str], None] | None
) -> None:
    """The blocking form of `wait_until_drained`, which calls `progress` in the caller's thread."""
    from kvstore.client.admin.draining import DrainProgress  # noqa: PLC0415 - loads the client

    drain = DrainProgress(node_id, stall_timeout_s=timeout_s)
    while left := drain.describe_remaining(client.status()):
        if progress is not None:
            progress(left)
        time.sleep(_POLL_S)
