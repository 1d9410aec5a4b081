"""The client library: `AsyncClient` for asyncio, `Client` for threads, one vocabulary.

Read in this order: `async_reader` and `async_client` are the face; `sync_client` is written from
them. `core` connects. `dispatch` takes operations and brings them to the lane of the node to ask,
which `routing` says: `outbox` queues them by partition, `operations` and `reads` have those that
travel together, `lane` carries them, and `answers` decides what each answer means.

Changes take another way. `watch` is their face, `watch_run` and `snapshot` do the work behind it,
and `feed` asks the nodes for all of a client's watches. `subscribers` says which change is whose.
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
    """All that `kvstore` exports is loaded when it is first used, also from here."""
    if name not in kvstore.__all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(kvstore, name)
