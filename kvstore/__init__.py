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
    # `X as X` tells type checkers that the package exports X.
    # isort: off
    from kvstore.client.admin.callers import Caller as Caller
    from kvstore.client.admin.hot_keys import HotKey as HotKey, HotSpot as HotSpot
    from kvstore.client.admin.leaders import LeaderPlacement as LeaderPlacement
    from kvstore.client.admin.node_metrics import NodeMetrics as NodeMetrics
    from kvstore.client.admin.scrub import (
        Finding as Finding,
        GroupScrub as GroupScrub,
        ReplicaScrub as ReplicaScrub,
        ScrubVerdict as ScrubVerdict,
    )
    from kvstore.client.admin.status import (
        ClusterStatus as ClusterStatus,
        GroupStatus as GroupStatus,
        Location as Location,
        NodeStatus as NodeStatus,
    )
    from kvstore.client.async_client import AsyncClient as AsyncClient
    from kvstore.client.cache.near_cache import NearCacheStatus as NearCacheStatus
    from kvstore.client.consistency import (
        Answer as Answer,
        Consistency as Consistency,
        Receipt as Receipt,
        Seen as Seen,
        Stale as Stale,
    )
    from kvstore.client.lock.campaign import Campaign as Campaign, Term as Term
    from kvstore.client.lock.listing import HeldLock as HeldLock
    from kvstore.client.lock.lock import Lock as Lock
    from kvstore.client.lock.registration import Registration as Registration
    from kvstore.client.metrics import ClientMetrics as ClientMetrics
    from kvstore.client.scan.scan import AsyncScan as AsyncScan
    from kvstore.client.scan.sizes import PrefixSize as PrefixSize, Sizes as Sizes
    from kvstore.client.snapshot.snapshot import AsyncSnapshot as AsyncSnapshot
    from kvstore.client.sync.coordination import (
        SyncCampaign as SyncCampaign,
        SyncRegistration as SyncRegistration,
        SyncTerm as SyncTerm,
    )
    from kvstore.client.sync.live import SyncLive as SyncLive
    from kvstore.client.sync.scan import SyncScan as SyncScan
    from kvstore.client.sync.snapshot import SyncSnapshot as SyncSnapshot
    from kvstore.client.sync.sync_client import Client as Client, SyncLock as SyncLock
    from kvstore.client.sync.transaction import Transaction as Transaction
    from kvstore.client.sync.watch import SyncWatch as SyncWatch
    from kvstore.client.traces import ClientTraces as ClientTraces
    from kvstore.client.txn.transaction import AsyncTransaction as AsyncTransaction
    from kvstore.client.values import Codec as Codec, Undecodable as Undecodable
    from kvstore.client.watch.change import Change as Change, ChangeKind as ChangeKind
    from kvstore.client.watch.live import AsyncLive as AsyncLive
    from kvstore.client.watch.watch import AsyncWatch as AsyncWatch
    from kvstore.codec.locks import Fence as Fence
    from kvstore.codec.record import Record as Record
    from kvstore.errors import (
        BatchFailed as BatchFailed,
        ClientClosed as ClientClosed,
        ClusterReplaced as ClusterReplaced,
        ConditionFailed as ConditionFailed,
        CounterOverflow as CounterOverflow,
        DeadlineExceeded as DeadlineExceeded,
        DiskFull as DiskFull,
        Fenced as Fenced,
        HistoryGone as HistoryGone,
        InvalidArgument as InvalidArgument,
        KVStoreError as KVStoreError,
        LockLost as LockLost,
        LockTimeout as LockTimeout,
        NotANumber as NotANumber,
        Outcome as Outcome,
        OutcomeUnknown as OutcomeUnknown,
        PermissionDenied as PermissionDenied,
        ReadOnly as ReadOnly,
        RefusedByProxy as RefusedByProxy,
        RequestTooLarge as RequestTooLarge,
        ResourceExhausted as ResourceExhausted,
        ScanExpired as ScanExpired,
        SessionExpired as SessionExpired,
        SnapshotExpired as SnapshotExpired,
        TransactionConflict as TransactionConflict,
        Unauthenticated as Unauthenticated,
        Unavailable as Unavailable,
        UndecodableValue as UndecodableValue,
        UsageWarning as UsageWarning,
        ValueTooLarge as ValueTooLarge,
        WatchesDisabled as WatchesDisabled,
    )
    from kvstore.local import LocalCluster as LocalCluster
    from kvstore.operations import (
        Append as Append,
        Compare as Compare,
        Delete as Delete,
        DeleteResult as DeleteResult,
        Get as Get,
        Increment as Increment,
        Put as Put,
        PutResult as PutResult,
        Touch as Touch,
        TransactionResult as TransactionResult,
    )
    from kvstore.operations.arguments import UNSET as UNSET, Unset as Unset
    from kvstore.security.tls import Tls as Tls
    # isort: on

__version__: str
"""The installed release, such as "0.13.0"."""


_EXPORTS_BY_MODULE: Final = {
    "kvstore.client.async_client": "AsyncClient",
    "kvstore.client.watch.change": "Change ChangeKind",
    "kvstore.client.admin.callers": "Caller",
    "kvstore.client.admin.hot_keys": "HotKey HotSpot",
    "kvstore.client.admin.leaders": "LeaderPlacement",
    "kvstore.client.consistency": "Answer Consistency Receipt Seen Stale",
    "kvstore.client.lock.campaign": "Campaign Term",
    "kvstore.client.lock.listing": "HeldLock",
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
    "kvstore.codec.locks": "Fence",
    "kvstore.codec.record": "Record",
    "kvstore.errors": "BatchFailed ClientClosed ClusterReplaced ConditionFailed CounterOverflow"
    " DeadlineExceeded DiskFull Fenced HistoryGone InvalidArgument KVStoreError LockLost"
    " LockTimeout NotANumber Outcome OutcomeUnknown PermissionDenied ReadOnly"
    " RefusedByProxy RequestTooLarge ResourceExhausted ScanExpired SessionExpired SnapshotExpired"
    " TransactionConflict Unauthenticated Unavailable UndecodableValue"
    " UsageWarning ValueTooLarge WatchesDisabled",
    "kvstore.local": "LocalCluster",
    "kvstore.operations": "Append Compare Delete DeleteResult Get Increment Put PutResult Touch"
    " TransactionResult",
    "kvstore.operations.arguments": "UNSET Unset",
    "kvstore.security.tls": "Tls",
}
"""The public names that each module defines."""
_MODULE_OF: Final = {
    name: module for module, names in _EXPORTS_BY_MODULE.items() for name in names.split()
}

if not TYPE_CHECKING:  # type checkers read the imports above, and cannot evaluate this list
    __all__ = list(_MODULE_OF)


def __getattr__(name: str) -> Any:
    if name == "__version__":
        from importlib.metadata import version  # noqa: PLC0415 - slow to import

        return version("kvstore")
    if name not in _MODULE_OF:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from importlib import import_module  # noqa: PLC0415 - keeps CLI startup fast

    value = getattr(import_module(_MODULE_OF[name]), name)
    globals()[name] = value
    return value


def __dir__() -> list[str]:
    return sorted({*globals(), *_MODULE_OF})
