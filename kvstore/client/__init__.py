"""The client library: `AsyncClient` for asyncio and `Client` for threads.

Start with `async_reader`, `async_client` and `async_admin`, which define the public API. `dispatch`
batches operations by partition and routes them to nodes, over the connections in `transport`.
`scan`, `txn`, `watch`, `cache`, `lock` and `admin` each implement one feature on top of that.
`sync` contains `Client`, which is generated from `AsyncClient`.

Many timeouts depend on each other. tests/client/test_time_constants.py lists and checks their
order.
"""

from __future__ import annotations

import kvstore

TYPE_CHECKING = False  # see kvstore/cli/fast/run.py
if TYPE_CHECKING:
    from typing import Any

    from kvstore.client.admin.leaders import LeaderPlacement as LeaderPlacement
    from kvstore.client.admin.scrub import GroupScrub as GroupScrub
    from kvstore.client.admin.scrub import ReplicaScrub as ReplicaScrub
    from kvstore.client.admin.status import ClusterStatus as ClusterStatus
    from kvstore.client.async_client import AsyncClient as AsyncClient
    from kvstore.client.consistency import Consistency as Consistency
    from kvstore.client.consistency import Receipt as Receipt
    from kvstore.client.consistency import Stale as Stale
    from kvstore.client.sync.sync_client import Client as Client
    from kvstore.operations import Get as Get
    from kvstore.operations import Increment as Increment


def __getattr__(name: str) -> Any:
    """Exposes every public name of `kvstore` here too, importing it on first use."""
    if name not in kvstore.__all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(kvstore, name)
