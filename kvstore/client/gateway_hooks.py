"""The few things that the gateways need beyond the public client.

This is the only module of the client that they may import. It is not part of the public API, and
may change in any release.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from kvstore.client.async_client import AsyncClient
    from kvstore.client.rights import OwnRights
    from kvstore.client.txn.transaction import AsyncTransaction
    from kvstore.client.watch.watch import AsyncWatch


async def needs_login(client: AsyncClient[Any]) -> bool:
    """Returns True if a node says that `client`, which has no credentials, must log in."""
    return await client._needs_login()


def assumed_rights(client: AsyncClient[Any]) -> OwnRights:
    """Returns the rights to assume until the cluster has been asked: all."""
    return client._assumed_rights()


async def own_rights(client: AsyncClient[Any], timeout_s: float | None = None) -> OwnRights:
    """Asks the cluster which keys the user of `client` may read and write."""
    return await client._own_rights(timeout_s)


async def require_deletable(client: AsyncClient[Any], start: bytes, end: bytes) -> None:
    """Raises PermissionDenied if `delete_range` would, but deletes nothing."""
    await client._require_deletable(start, end)


def is_overloaded(client: AsyncClient[Any]) -> bool:
    """Returns whether a node has recently told `client` that it is overloaded."""
    return client._is_overloaded()


def require_own_cluster(client: AsyncClient[Any]) -> None:
    """Raises ClusterReplaced if earlier calls of `client` have met only another cluster."""
    client._require_own_cluster()


def switch_off_tickets(client: AsyncClient[Any]) -> None:
    """Leaves it to the gateway to hold back the work of `client` in an overload."""
    client._needs_tickets = False


def wait_in_doubt(txn: AsyncTransaction[Any], is_wanted: Callable[[], bool]) -> None:
    """Lets a commit with an unknown outcome go on past its timeout, while `is_wanted` says so."""
    txn._wait_in_doubt(is_wanted)


def decide_at(txn: AsyncTransaction[Any], key: bytes, ordered_writes: int = 0) -> None:
    """Lets the partition of `key` decide `txn`, and so order its last `ordered_writes` writes."""
    txn._decide_at(key, ordered_writes)


def write_marks(txn: AsyncTransaction[Any]) -> str | dict[bytes, int]:
    """Returns the `Change.transaction` of the committed `txn`, or else each key's revision."""
    return txn._state.marks()


async def catch_up(watch: AsyncWatch[Any]) -> None:
    """Waits until all changes acknowledged so far were taken from `watch`, or raises in time."""
    await watch._ensure_started().catch_up()
