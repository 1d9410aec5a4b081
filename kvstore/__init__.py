"""A distributed key-value store: partitioned, replicated by Raft, durable and linearizable.

```python
from kvstore import AsyncClient, Client
```

Start with `AsyncClient` for asyncio, or `Client` for threads. Names are imported on first use, so a
node does not load the client, and a program that only catches errors does not load gRPC.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any, Final

# In a checkout without symbolic links, kvstore/cluster is a text file: find cluster/ at the top.
if os.path.isfile(os.path.join(__path__[0], "cluster")):
    __path__.append(os.path.dirname(__path__[0]))

if TYPE_CHECKING:
    from kvstore.client.admin.callers import Caller
    from kvstore.client.admin.hot_keys import HotKey, HotSpot
    from kvstore.client.admin.leaders import LeaderPlacement
    from kvstore.client.admin.node_metrics import NodeMetrics
    from kvstore.client.admin.scrub import Finding, GroupScrub, ReplicaScrub, ScrubVerdict
    from kvstore.client.admin.status import ClusterStatus, GroupStatus, Location, NodeStatus
    from kvstore.client.async_client import AsyncClient
    from kvstore.client.cache.near_cache import NearCacheStatus
    from kvstore.client.consistency import Answer, Consistency, Receipt, Seen, Stale
    from kvstore.client.lock.campaign import Campaign, Term
    from kvstore.client.lock.lock import Lock
    from kvstore.client.lock.registration import Registration
    from kvstore.client.metrics import ClientMetrics
    from kvstore.client.scan.scan import AsyncScan
    from kvstore.client.scan.sizes import PrefixSize, Sizes
    from kvstore.client.snapshot.snapshot import AsyncSnapshot
    from kvstore.client.sync.coordination import SyncCampaign, SyncRegistration, SyncTerm
    from kvstore.client.sync.live import SyncLive
    from kvstore.client.sync.scan import SyncScan
    from kvstore.client.sync.snapshot import SyncSnapshot
    from kvstore.client.sync.sync_client import Client, SyncLock
    from kvstore.client.sync.transaction import Transaction
    from kvstore.client.sync.watch import SyncWatch
    from kvstore.client.traces import ClientTraces
    from kvstore.client.txn.transaction import AsyncTransaction
    from kvstore.client.values import Codec, Undecodable
    from kvstore.client.watch.change import Change, ChangeKind
    from kvstore.client.watch.live import AsyncLive
    from kvstore.client.watch.watch import AsyncWatch
    from kvstore.codec.change import Fence
    from kvstore.codec.record import Record
    from kvstore.errors import (
        BatchFailed,
        ClientClosed,
        ClusterReplaced,
        ConditionFailed,
        CounterOverflow,
        DeadlineExceeded,
        Fenced,
        HistoryGone,
        InvalidArgument,
        KVStoreError,
        LockLost,
        LockTimeout,
        NotANumber,
        Outcome,
        OutcomeUnknown,
        PermissionDenied,
        ReadOnly,
        ResourceExhausted,
        ScanExpired,
        SessionExpired,
        SnapshotExpired,
        TransactionConflict,
        Unauthenticated,
        Unavailable,
        UndecodableValue,
        UsageWarning,
        ValueTooLarge,
    )
    from kvstore.local import LocalCluster
    from kvstore.operations import (
        Append,
        Compare,
        Delete,
        DeleteResult,
        Get,
        Increment,
        Put,
        PutResult,
        Touch,
        TransactionResult,
    )
    from kvstore.operations.arguments import UNSET, Unset
    from kvstore.security.tls import Tls

__version__: str
"""The installed release, such as "0.13.0"."""

__all__ = [
    "UNSET",
    "Answer",
    "Append",
    "AsyncClient",
    "AsyncLive",
    "AsyncScan",
    "AsyncSnapshot",
    "AsyncTransaction",
    "AsyncWatch",
    "BatchFailed",
    "Caller",
    "Campaign",
    "Change",
    "ChangeKind",
    "Client",
    "ClientClosed",
    "ClientMetrics",
    "ClientTraces",
    "ClusterReplaced",
    "ClusterStatus",
    "Codec",
    "Compare",
    "ConditionFailed",
    "Consistency",
    "CounterOverflow",
    "DeadlineExceeded",
    "Delete",
    "DeleteResult",
    "Fence",
    "Fenced",
    "Finding",
    "Get",
    "GroupScrub",
    "GroupStatus",
    "HistoryGone",
    "HotKey",
    "HotSpot",
    "Increment",
    "InvalidArgument",
    "KVStoreError",
    "LeaderPlacement",
    "LocalCluster",
    "Location",
    "Lock",
    "LockLost",
    "LockTimeout",
    "NearCacheStatus",
    "NodeMetrics",
    "NodeStatus",
    "NotANumber",
    "Outcome",
    "OutcomeUnknown",
    "PermissionDenied",
    "PrefixSize",
    "Put",
    "PutResult",
    "ReadOnly",
    "Receipt",
    "Record",
    "Registration",
    "ReplicaScrub",
    "ResourceExhausted",
    "ScanExpired",
    "ScrubVerdict",
    "Seen",
    "SessionExpired",
    "Sizes",
    "SnapshotExpired",
    "Stale",
    "SyncCampaign",
    "SyncLive",
    "SyncLock",
    "SyncRegistration",
    "SyncScan",
    "SyncSnapshot",
    "SyncTerm",
    "SyncWatch",
    "Term",
    "Tls",
    "Touch",
    "Transaction",
    "TransactionConflict",
    "TransactionResult",
    "Unauthenticated",
    "Unavailable",
    "Undecodable",
    "UndecodableValue",
    "Unset",
    "UsageWarning",
    "ValueTooLarge",
]

_EXPORTS_BY_MODULE: Final = {
    "kvstore.client.async_client": "AsyncClient",
    "kvstore.client.watch.change": "Change ChangeKind",
    "kvstore.client.admin.callers": "Caller",
    "kvstore.client.admin.hot_keys": "HotKey HotSpot",
    "kvstore.client.admin.leaders": "LeaderPlacement",
    "kvstore.client.consistency": "Answer Consistency Receipt Seen Stale",
    "kvstore.client.lock.campaign": "Campaign Term",
    "kvstore.client.lock.lock": "Lock",
    "kvstore.client.lock.registration": "Registration",
    "kvstore.client.sync.coordination": "SyncCampaign SyncRegistration SyncTerm",
    "kvstore.client.metrics": "ClientMetrics",
    "kvstore.client.cache.near_cache": "NearCacheStatus",
    "kvstore.client.admin.node_metrics": "NodeMetrics",
    "kvstore.client.scan.scan": "AsyncScan",
    "kvstore.client.scan.sizes": "PrefixSize Sizes",
    "kvstore.client.admin.scrub": "Finding GroupScrub ReplicaScrub ScrubVerdict",
    "kvstore.client.admin.status": "ClusterStatus GroupStatus Location NodeStatus",
    "kvstore.client.snapshot.snapshot": "AsyncSnapshot",
    "kvstore.client.sync.snapshot": "SyncSnapshot",
    "kvstore.client.sync.sync_client": "Client SyncLock",
    "kvstore.client.sync.scan": "SyncScan",
    "kvstore.client.sync.transaction": "Transaction",
    "kvstore.client.sync.watch": "SyncWatch",
    "kvstore.client.traces": "ClientTraces",
    "kvstore.client.txn.transaction": "AsyncTransaction",
    "kvstore.client.values": "Codec Undecodable",
    "kvstore.client.watch.live": "AsyncLive",
    "kvstore.client.sync.live": "SyncLive",
    "kvstore.client.watch.watch": "AsyncWatch",
    "kvstore.codec.change": "Fence",
    "kvstore.codec.record": "Record",
    "kvstore.local": "LocalCluster",
    "kvstore.operations": "Append Compare Delete DeleteResult Get Increment Put PutResult Touch"
    " TransactionResult",
    "kvstore.operations.arguments": "UNSET Unset",
    "kvstore.security.tls": "Tls",
}
"""The public names that each module defines. The rest of __all__ is in kvstore.errors."""


def __getattr__(name: str) -> Any:
    if name == "__version__":
        from importlib.metadata import version  # noqa: PLC0415 - slow to import

        return version("kvstore")
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from importlib import import_module  # noqa: PLC0415 - keeps CLI startup fast

    modules = (module for module, names in _EXPORTS_BY_MODULE.items() if name in names.split())
    value = getattr(import_module(next(modules, "kvstore.errors")), name)
    globals()[name] = value
    return value


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
