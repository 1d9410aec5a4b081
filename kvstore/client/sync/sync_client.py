# Written by tools/generate_sync_client.py from async_reader.py, async_client.py and lock.py.
"""The client for programs without asyncio: the methods of AsyncClient and Lock, for threads."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import (
    TYPE_CHECKING,
    Literal,
    Self,
    TypeVar,
    overload,
)

from kvstore.client.consistency import Answer, Consistency, Level, Receipt
from kvstore.client.lock.lock import LOCK_TTL_S
from kvstore.client.scan.range_ops import CountProgress, DeleteProgress
from kvstore.client.sync.threads import (
    SyncScan,
    SyncWatch,
    ThreadedClient,
    ThreadedLock,
    Transaction,
)
from kvstore.client.values import ByKey, Codec, V
from kvstore.cluster.partition.map import ClusterMap
from kvstore.codec.change import Fence
from kvstore.codec.record import Record
from kvstore.operations import (
    Compare,
    DeleteResult,
    Operation,
    PutResult,
    TransactionResult,
)
from kvstore.operations.arguments import Ttl
from kvstore.operations.operation import Write

if TYPE_CHECKING:
    from kvstore.client.admin.hot_keys import HotBy, HotKey
    from kvstore.client.admin.leaders import LeaderPlacement
    from kvstore.client.admin.node_metrics import NodeMetrics
    from kvstore.client.admin.reshaping import ShapeChange
    from kvstore.client.admin.scrub import GroupScrub, ScrubProgress
    from kvstore.client.admin.status import ClusterStatus, Location
    from kvstore.client.cache.near_cache import NearCacheStatus
    from kvstore.client.watch.wait_for import Until
R = TypeVar("R")
T = TypeVar("T")
_LINEARIZABLE = Consistency.LINEARIZABLE


class Client(ThreadedClient[V]):
    """A kvstore cluster, for any number of threads.

    ```python
    with Client("127.0.0.1:7001,127.0.0.1:7002") as kv:
        kv.put("greeting", "hello")
        value = kv.get("greeting")  # b"hello"
    ```

    Has the methods and exceptions of AsyncClient. It runs one on an event loop in a thread of its
    own, which ends with `close`, with the client, or with the program; `progress` is called there.
    If only one thread calls, it speaks to the nodes itself, which is faster. After a fork the
    client goes on in both processes: the child has a thread and connections of its own. Scans and
    locks stay the parent's.

    The client stays usable after Ctrl-C. An interrupted write may have been applied, an interrupted
    `acquire` leaves the lock free, and an interrupted scan raises ScanExpired if you go on with it.
    """

    def prefixed(self, prefix: bytes | str) -> Self:
        """Returns a client for the keys that begin with `prefix`, which names them without it.

        `kv.prefixed("app/").get("name")` reads "app/name". Scans, locks and errors also omit the
        prefix. The new client uses the connections of this one, and does not close them. Cursors
        continue in clients with the same prefix or without one. With "{app}/" all keys share one
        partition.
        """
        view: Self = self._sharing(self._client.prefixed(prefix))
        return view

    def get(
        self,
        key: bytes | str,
        *,
        consistency: Level = Consistency.LINEARIZABLE,
        timeout_s: float | None = None,
    ) -> V | None:
        """Returns the value of `key`, or None.

        The read sees every write that was acknowledged before it, unless `consistency` asks for
        less.
        """
        if self._calls is not None and consistency is _LINEARIZABLE:
            return self._calls.get(self._client, key, timeout_s)
        if (known := self._known(key, consistency)) is not None:
            return known[0]
        return self._do(
            lambda client: client.get(key, consistency=consistency, timeout_s=timeout_s)
        )

    def get_record(
        self,
        key: bytes | str,
        *,
        consistency: Level = Consistency.LINEARIZABLE,
        timeout_s: float | None = None,
    ) -> Record | None:
        """Returns the value of `key` with its version, revisions and expiry, or None."""
        return self._do(
            lambda client: client.get_record(key, consistency=consistency, timeout_s=timeout_s)
        )

    def read(
        self,
        key: bytes | str,
        *,
        consistency: Level = Consistency.LINEARIZABLE,
        min_index: int | None = None,
        timeout_s: float | None = None,
    ) -> Answer:
        """Returns the record of `key` or None, and a receipt: who answered, and from which state.

        `consistency` is "linearizable" (the leader answers), "session" or Stale(max_staleness_s)
        (any replica that can). A session covers what this client did, and the tokens that it
        merged. Programs that track indexes themselves pass `min_index`: the index that the replica
        must have applied. `Seen` does the same for several partitions.
        """
        return self._background.run(
            self._client.read(
                key, consistency=consistency, min_index=min_index, timeout_s=timeout_s
            )
        )

    def ttl(self, key: bytes | str, *, timeout_s: float | None = None) -> float | None:
        """Returns the seconds that `key` has left to live; None if it does not expire.

        Returns 0.0 if there is no such key. Raises Unavailable if the partition's leader runs an
        earlier release, which does not tell lifetimes.
        """
        return self._background.run(self._client.ttl(key, timeout_s=timeout_s))

    def get_many(
        self,
        keys: Iterable[bytes | str],
        *,
        consistency: Level = Consistency.LINEARIZABLE,
        receipts: list[Receipt] | None = None,
        timeout_s: float | None = None,
    ) -> ByKey[V]:
        """Returns the values of `keys` by key, in their order, without those that do not exist.

        Each read is linearizable, unless `consistency` asks for less. Different keys may be read at
        different moments; use a `transaction` of Get for one moment. If one key cannot be read, the
        call raises that error. The call appends a receipt to `receipts` for each request to a
        partition.
        """
        return self._background.run(
            self._client.get_many(
                keys, consistency=consistency, receipts=receipts, timeout_s=timeout_s
            )
        )

    def get_many_records(
        self,
        keys: Iterable[bytes | str],
        *,
        consistency: Level = Consistency.LINEARIZABLE,
        receipts: list[Receipt] | None = None,
        timeout_s: float | None = None,
    ) -> ByKey[Record]:
        """Like `get_many`, with each value's version, revisions and expiry."""
        return self._background.run(
            self._client.get_many_records(
                keys, consistency=consistency, receipts=receipts, timeout_s=timeout_s
            )
        )

    def near_cache_status(self) -> NearCacheStatus | None:
        """Returns how often the near cache answered, and what it holds; None if there is none."""
        return self._client.near_cache_status()

    def token(self) -> str:
        """Returns what this client has seen, as text for another client's `merge_token`.

        Session reads of that client then see everything that this one's would. A token is no
        secret.
        """
        return self._client.token()

    def merge_token(self, token: str, *, timeout_s: float | None = None) -> None:
        """Continues from `token`, which another client of the same cluster gave.

        If the token claims more than this client has seen, the client asks the partitions whether
        that can be true. If it cannot, the call raises InvalidArgument and changes nothing.
        """
        return self._background.run(self._client.merge_token(token, timeout_s=timeout_s))

    def index_of(self, key: bytes) -> int:
        """Returns the highest log index that this client has seen in the partition of `key`."""
        return self._client.index_of(key)

    def scan(
        self,
        *,
        prefix: bytes | str | None = None,
        start: bytes | str | None = None,
        end: bytes | str | None = None,
        limit: int | None = None,
        reverse: bool = False,
        consistent: bool = False,
        consistency: Level = Consistency.LINEARIZABLE,
        cursor: str | None = None,
        receipts: list[Receipt] | None = None,
        timeout_s: float | None = None,
    ) -> SyncScan[tuple[bytes, V]]:
        """Returns keys and values in byte order: start ≤ key < end, and beginning with `prefix`.

        `limit` bounds their number, and `reverse` starts from the last key. The client fetches
        pages, and `timeout_s` applies to each. You may pause between entries.

        Each page is linearizable, or has the level that `consistency` names, but pages are read at
        different moments. With `consistent`, each partition is read at one moment after the call,
        and `revisions` of the scan names it. Such a scan raises ScanExpired if a partition changes
        its leader, after a pause of ten minutes, or if the program blocks the event loop for 30 s.

        `cursor` of the scan says where it stands. Pass it as `cursor` to continue there, with any
        client of the cluster. If you leave the loop early, close the scan (`contextlib.closing`)
        to release the pages fetched ahead. The call appends a receipt to `receipts` for each page;
        you may empty the list at any time.
        """
        return SyncScan(
            self._client.scan(
                prefix=prefix,
                start=start,
                end=end,
                limit=limit,
                reverse=reverse,
                consistent=consistent,
                consistency=consistency,
                cursor=cursor,
                receipts=receipts,
                timeout_s=timeout_s,
            ),
            self._background.iterate,
        )

    def scan_keys(
        self,
        *,
        prefix: bytes | str | None = None,
        start: bytes | str | None = None,
        end: bytes | str | None = None,
        limit: int | None = None,
        reverse: bool = False,
        consistent: bool = False,
        consistency: Level = Consistency.LINEARIZABLE,
        cursor: str | None = None,
        receipts: list[Receipt] | None = None,
        timeout_s: float | None = None,
    ) -> SyncScan[bytes]:
        """Like `scan`, without the values."""
        return SyncScan(
            self._client.scan_keys(
                prefix=prefix,
                start=start,
                end=end,
                limit=limit,
                reverse=reverse,
                consistent=consistent,
                consistency=consistency,
                cursor=cursor,
                receipts=receipts,
                timeout_s=timeout_s,
            ),
            self._background.iterate,
        )

    def scan_records(
        self,
        *,
        prefix: bytes | str | None = None,
        start: bytes | str | None = None,
        end: bytes | str | None = None,
        limit: int | None = None,
        reverse: bool = False,
        consistent: bool = False,
        consistency: Level = Consistency.LINEARIZABLE,
        cursor: str | None = None,
        receipts: list[Receipt] | None = None,
        timeout_s: float | None = None,
    ) -> SyncScan[tuple[bytes, Record]]:
        """Like `scan`, with each value's version and revisions."""
        return SyncScan(
            self._client.scan_records(
                prefix=prefix,
                start=start,
                end=end,
                limit=limit,
                reverse=reverse,
                consistent=consistent,
                consistency=consistency,
                cursor=cursor,
                receipts=receipts,
                timeout_s=timeout_s,
            ),
            self._background.iterate,
        )

    def unpin(self, cursor: str, *, timeout_s: float | None = None) -> None:
        """Releases what AsyncScan.pin kept on the nodes. `cursor` cannot be used afterwards."""
        return self._background.run(self._client.unpin(cursor, timeout_s=timeout_s))

    def count(
        self,
        *,
        prefix: bytes | str | None = None,
        start: bytes | str | None = None,
        end: bytes | str | None = None,
        receipts: list[Receipt] | None = None,
        timeout_s: float | None = None,
        progress: CountProgress = lambda _counted: None,
    ) -> int:
        """Returns the number of keys with start ≤ key < end that begin with `prefix`.

        The nodes count in pages. Each page is linearizable, but pages are read at different
        moments. After each, the call tells `progress` the count so far, and appends a receipt to
        `receipts`. `timeout_s` applies to each page.
        """
        return self._background.run(
            self._client.count(
                prefix=prefix,
                start=start,
                end=end,
                receipts=receipts,
                timeout_s=timeout_s,
                progress=progress,
            )
        )

    def watch(
        self,
        key: bytes | str | None = None,
        *,
        prefix: bytes | str | None = None,
        start: bytes | str | None = None,
        end: bytes | str | None = None,
        cursor: str | None = None,
        previous: bool = False,
        keys_only: bool = False,
        timeout_s: float | None = None,
    ) -> SyncWatch[V]:
        """Gives the changes of `key`, or of a range of keys as in `scan`, as they happen.

        `with kv.watch(prefix="user/") as changes` fixes the beginning: the watch gives every
        change that somebody makes after that. Within a partition, changes come in their order, and
        none comes twice. Keys of different partitions are independent.

        `cursor` of the watch says where it stands. Pass it as `cursor` to continue there. If the
        cluster no longer keeps the changes that come next, the watch raises HistoryGone.

        With `previous`, changes have the record that they replaced; changes from before the first
        such watch may lack it. With `keys_only` they have no values. `timeout_s` applies to the
        beginning: after that, the watch waits until the cluster can be reached again.
        """
        return SyncWatch(
            self._client.watch(
                key,
                prefix=prefix,
                start=start,
                end=end,
                cursor=cursor,
                previous=previous,
                keys_only=keys_only,
                timeout_s=timeout_s,
            ),
            self._background,
        )

    def snapshot_and_watch(
        self,
        key: bytes | str | None = None,
        *,
        prefix: bytes | str | None = None,
        start: bytes | str | None = None,
        end: bytes | str | None = None,
        previous: bool = False,
        keys_only: bool = False,
        timeout_s: float | None = None,
    ) -> SyncWatch[V]:
        """Gives all keys that there are, and then every change, without a gap.

        The keys come first, in byte order, as changes of kind "put" with `is_snapshot`. If you
        apply all changes to a dict in the order in which they come, it follows the cluster. While
        a large snapshot is under way, it also gives changes of keys that it has already given.

        `cursor` works as in `watch`, also during the snapshot. So do the other arguments.
        """
        return SyncWatch(
            self._client.snapshot_and_watch(
                key,
                prefix=prefix,
                start=start,
                end=end,
                previous=previous,
                keys_only=keys_only,
                timeout_s=timeout_s,
            ),
            self._background,
        )

    def wait_for(
        self,
        key: bytes | str,
        until: Until = "exists",
        *,
        revision: int | None = None,
        timeout_s: float | None = None,
    ) -> Record | None:
        """Waits until `key` exists, is "gone" or has "changed"; returns its record then, or None.

        "changed" means: since the call, or since `revision`, which an earlier read gave (0: there
        was no such key). The call also returns if that was so for a moment only. It raises
        DeadlineExceeded after `timeout_s`, or after the client's timeout.
        """
        return self._background.run(
            self._client.wait_for(key, until, revision=revision, timeout_s=timeout_s)
        )

    def locate(self, key: bytes | str, *, timeout_s: float | None = None) -> Location:
        """Returns the partition of `key`, its leader and its replicas, as the cluster says now."""
        return self._background.run(self._client.locate(key, timeout_s=timeout_s))

    def status(self, *, timeout_s: float | None = None) -> ClusterStatus:
        """Returns what each node says of itself, and marks those that do not answer."""
        return self._background.run(self._client.status(timeout_s=timeout_s))

    def hot_keys(
        self, by: HotBy = "reads", *, limit: int = 10, timeout_s: float | None = None
    ) -> tuple[HotKey, ...]:
        """Returns the keys that are asked for most, the hottest first.

        `by` is "reads", "writes" or "bytes", and `limit` is at most 64. The figures are estimates
        of the last minute or two. Reads from a near cache do not count.
        """
        return self._background.run(self._client.hot_keys(by, limit=limit, timeout_s=timeout_s))

    def node_metrics(self, *, timeout_s: float | None = None) -> tuple[NodeMetrics, ...]:
        """Returns the metrics of all nodes (docs/metrics.md), and marks those that are down."""
        return self._background.run(self._client.node_metrics(timeout_s=timeout_s))

    def cluster_map(self, *, timeout_s: float | None = None) -> ClusterMap:
        """Returns the cluster's current map."""
        return self._background.run(self._client.cluster_map(timeout_s=timeout_s))

    def with_codec(self, codec: Codec[T]) -> Client[T]:
        """Returns this client with values of another type: `Codec.JSON`, `Codec.TEXT` or your own.

        The codec applies to all values that calls take and return. Records and operations in
        transactions keep the stored bytes, and `append` adds bytes. Closing the new client closes
        nothing.
        """
        view: Client[T] = self._sharing(self._client.with_codec(codec))
        return view

    @overload
    def put(
        self,
        key: bytes | str,
        value: V | str,
        *,
        ttl: Ttl | None = None,
        if_absent: bool = False,
        if_revision: int | None = None,
        if_value: V | str | None = None,
        return_previous: Literal[False] = False,
        fence: Fence | None = None,
        receipts: list[Receipt] | None = None,
        timeout_s: float | None = None,
    ) -> int: ...
    @overload
    def put(
        self,
        key: bytes | str,
        value: V | str,
        *,
        ttl: Ttl | None = None,
        if_absent: bool = False,
        if_revision: int | None = None,
        if_value: V | str | None = None,
        return_previous: Literal[True],
        fence: Fence | None = None,
        receipts: list[Receipt] | None = None,
        timeout_s: float | None = None,
    ) -> PutResult: ...
    @overload
    def put(
        self,
        key: bytes | str,
        value: V | str,
        *,
        ttl: Ttl | None = None,
        if_absent: bool = False,
        if_revision: int | None = None,
        if_value: V | str | None = None,
        return_previous: bool,
        fence: Fence | None = None,
        receipts: list[Receipt] | None = None,
        timeout_s: float | None = None,
    ) -> int | PutResult: ...
    def put(
        self,
        key: bytes | str,
        value: V | str,
        *,
        ttl: Ttl | None = None,
        if_absent: bool = False,
        if_revision: int | None = None,
        if_value: V | str | None = None,
        return_previous: bool = False,
        fence: Fence | None = None,
        receipts: list[Receipt] | None = None,
        timeout_s: float | None = None,
    ) -> int | PutResult:
        """Stores `value` under `key`, and returns the revision of the write.

        When the call returns, the write is on the disks of a majority of the partition's replicas.

        `ttl` is a lifetime: seconds or a timedelta, up to a hundred years. Without it the key does
        not expire, even if it did before. The call raises ConditionFailed if the key exists
        (`if_absent`), has another revision (`if_revision`; 0 means absent) or another value
        (`if_value`). With `return_previous` it returns a PutResult with the replaced record. With
        `fence`, it raises Fenced if the partition knows a later holder of the lock (see Lock). It
        appends a receipt to `receipts`, also if the partition refuses the write.
        """
        return self._do(
            lambda client: client.put(
                key,
                value,
                ttl=ttl,
                if_absent=if_absent,
                if_revision=if_revision,
                if_value=if_value,
                return_previous=return_previous,
                fence=fence,
                receipts=receipts,
                timeout_s=timeout_s,
            )
        )

    @overload
    def delete(
        self,
        key: bytes | str,
        *,
        if_revision: int | None = None,
        if_value: V | str | None = None,
        return_previous: Literal[False] = False,
        fence: Fence | None = None,
        receipts: list[Receipt] | None = None,
        timeout_s: float | None = None,
    ) -> bool: ...
    @overload
    def delete(
        self,
        key: bytes | str,
        *,
        if_revision: int | None = None,
        if_value: V | str | None = None,
        return_previous: Literal[True],
        fence: Fence | None = None,
        receipts: list[Receipt] | None = None,
        timeout_s: float | None = None,
    ) -> DeleteResult: ...
    @overload
    def delete(
        self,
        key: bytes | str,
        *,
        if_revision: int | None = None,
        if_value: V | str | None = None,
        return_previous: bool,
        fence: Fence | None = None,
        receipts: list[Receipt] | None = None,
        timeout_s: float | None = None,
    ) -> bool | DeleteResult: ...
    def delete(
        self,
        key: bytes | str,
        *,
        if_revision: int | None = None,
        if_value: V | str | None = None,
        return_previous: bool = False,
        fence: Fence | None = None,
        receipts: list[Receipt] | None = None,
        timeout_s: float | None = None,
    ) -> bool | DeleteResult:
        """Removes `key`. Returns False if there was no such key.

        The call raises ConditionFailed if the key has another revision (`if_revision`) or another
        value (`if_value`), or does not exist and you named one of them. With `return_previous` it
        returns a DeleteResult with the removed record. `fence` and `receipts` work as in `put`.
        """
        return self._do(
            lambda client: client.delete(
                key,
                if_revision=if_revision,
                if_value=if_value,
                return_previous=return_previous,
                fence=fence,
                receipts=receipts,
                timeout_s=timeout_s,
            )
        )

    def increment(
        self,
        key: bytes | str,
        by: int = 1,
        *,
        initial: int = 0,
        ttl: Ttl | None = None,
        fence: Fence | None = None,
        receipts: list[Receipt] | None = None,
        timeout_s: float | None = None,
    ) -> int:
        """Adds `by` to the number under `key`, and returns the sum.

        An absent key counts as `initial`. Numbers are signed 64-bit integers, stored as decimal
        digits. The call raises NotANumber if the key holds something else, and CounterOverflow if
        the sum does not fit. `ttl` starts a new lifetime; without it the key keeps its own. `fence`
        and `receipts` work as in `put`.
        """
        return self._do(
            lambda client: client.increment(
                key,
                by,
                initial=initial,
                ttl=ttl,
                fence=fence,
                receipts=receipts,
                timeout_s=timeout_s,
            )
        )

    def append(
        self,
        key: bytes | str,
        suffix: bytes | str,
        *,
        ttl: Ttl | None = None,
        fence: Fence | None = None,
        receipts: list[Receipt] | None = None,
        timeout_s: float | None = None,
    ) -> int:
        """Adds `suffix` to the end of the value under `key`, and returns the new length in bytes.

        An absent key counts as empty. The call raises InvalidArgument if the value would exceed the
        cluster's limit. `ttl` starts a new lifetime; without it the key keeps its own. `fence` and
        `receipts` work as in `put`.
        """
        return self._do(
            lambda client: client.append(
                key, suffix, ttl=ttl, fence=fence, receipts=receipts, timeout_s=timeout_s
            )
        )

    def touch(
        self,
        key: bytes | str,
        ttl: Ttl | None,
        *,
        if_revision: int | None = None,
        if_value: V | str | None = None,
        fence: Fence | None = None,
        receipts: list[Receipt] | None = None,
        timeout_s: float | None = None,
    ) -> bool:
        """Gives `key` a new lifetime, or none with None. Returns False if there is no such key.

        The value stays as it is. The call raises ConditionFailed if the key has another revision
        (`if_revision`) or another value (`if_value`). `fence` and `receipts` work as in `put`.
        """
        return self._do(
            lambda client: client.touch(
                key,
                ttl,
                if_revision=if_revision,
                if_value=if_value,
                fence=fence,
                receipts=receipts,
                timeout_s=timeout_s,
            )
        )

    def apply(
        self,
        operation: Write[R],
        *,
        fence: Fence | None = None,
        receipts: list[Receipt] | None = None,
        timeout_s: float | None = None,
    ) -> R:
        """Does one operation (Put, Delete, Increment, Append or Touch) and returns its result.

        It is the same as calling the method of that name. `fence` and `receipts` work as in `put`.
        """
        return self._do(
            lambda client: client.apply(
                operation, fence=fence, receipts=receipts, timeout_s=timeout_s
            )
        )

    def put_many(
        self,
        items: Mapping[bytes, V | str] | Mapping[str, V | str],
        *,
        ttl: Ttl | None = None,
        receipts: list[Receipt] | None = None,
        timeout_s: float | None = None,
    ) -> ByKey[int]:
        """Stores all `items`, and returns the revision of each by key.

        Each key is written by itself, so others may see some of them first. Use a `transaction` of
        Put for all or none. If writes fail, the call raises BatchFailed, which says what became of
        each key. `ttl` works as in `put`. The call appends one or more receipts to `receipts` for
        each partition.
        """
        return self._background.run(
            self._client.put_many(items, ttl=ttl, receipts=receipts, timeout_s=timeout_s)
        )

    def transaction(
        self,
        compare: Sequence[Compare] = (),
        then: Sequence[Operation] = (),
        otherwise: Sequence[Operation] = (),
        *,
        fence: Fence | None = None,
        receipts: list[Receipt] | None = None,
        timeout_s: float | None = None,
    ) -> TransactionResult:
        """Does `then` if all of `compare` hold, otherwise `otherwise`: all of it, or nothing.

        The operations are Put, Delete, Get, Increment, Append and Touch. Later ones see the results
        of earlier ones, and nobody sees a part of them. If an operation is refused, the call raises
        its error and changes nothing. `fence` applies to every write.

        A transaction is cheapest if all keys are in one partition. Keys with the same part in
        braces always are, such as `{user:7}/name` and `{user:7}/mail`. If they are in several, the
        result of a Put is None, as its revision is not known yet. A Get after a write of its key
        waits for that revision, and has 0 if the client could not learn it. The call raises
        TransactionConflict if others were faster until the end of its time. It appends a receipt of
        each partition to `receipts`.
        """
        return self._background.run(
            self._client.transaction(
                compare, then, otherwise, fence=fence, receipts=receipts, timeout_s=timeout_s
            )
        )

    def begin(
        self, *, fence: Fence | None = None, timeout_s: float | None = None
    ) -> Transaction[V]:
        """Returns one try of a transaction: `with kv.begin() as txn: …`.

        It takes effect at the end of the block, which raises TransactionConflict if others have
        changed what it had read. An error in the block ends it without effect. `run` tries again by
        itself.
        """
        return Transaction(self._client.begin(fence=fence, timeout_s=timeout_s), self._background)

    def lock(
        self, name: bytes | str, *, ttl: Ttl = LOCK_TTL_S, timeout_s: float | None = None
    ) -> SyncLock:
        """Returns a lock for one holder at a time: `with kv.lock("nightly") as lock: …`.

        The lock is the key `name`. The client keeps it alive, and it ends `ttl` after its holder
        has died. Acquiring it raises LockTimeout after `timeout_s`, or after the client's timeout.
        Lock explains how to stay safe when a holder is slow.
        """
        return SyncLock(self._client.lock(name, ttl=ttl, timeout_s=timeout_s), self._background)

    def delete_range(
        self,
        *,
        prefix: bytes | str | None = None,
        start: bytes | str | None = None,
        end: bytes | str | None = None,
        receipts: list[Receipt] | None = None,
        timeout_s: float | None = None,
        progress: DeleteProgress = lambda _deleted: None,
    ) -> int:
        """Deletes the keys with start ≤ key < end that begin with `prefix`; returns their number.

        You must name at least one bound. The deletion is not atomic: it goes page by page in order,
        and calls `progress` with the count after each. If it fails, those keys stay deleted, and
        you can repeat the call. A key that is put meanwhile may stay or go. `timeout_s` applies to
        each page, and the call appends the receipts of the deletes to `receipts`.
        """
        return self._background.run(
            self._client.delete_range(
                prefix=prefix,
                start=start,
                end=end,
                receipts=receipts,
                timeout_s=timeout_s,
                progress=progress,
            )
        )

    def scrub(
        self,
        partitions: Sequence[int] | None = None,
        *,
        timeout_s: float | None = None,
        progress: ScrubProgress = lambda _done, _of: None,
    ) -> tuple[GroupScrub, ...]:
        """Compares the replicas of `partitions`, or of all partitions and the meta group.

        The replicas hash all that they hold as of one log entry, which takes as long as reading it.
        `timeout_s` bounds how long a partition may lack a leader that works on it. The answer also
        names what could not be compared. The call raises InvalidArgument if there is no such
        partition.
        """
        return self._background.run(
            self._client.scrub(partitions, timeout_s=timeout_s, progress=progress)
        )

    def gather_leaders(self, node_id: str, *, timeout_s: float | None = None) -> LeaderPlacement:
        """Makes `node_id` lead every partition that it holds, and waits until it does.

        The choice stands in the cluster map, so it survives restarts until you call
        `spread_leaders`. While the node is down or its disk is full or stuck, others lead. The
        answer lists as `unsettled` what did not follow within `timeout_s`. The call raises
        InvalidArgument if there is no such node.
        """
        return self._background.run(self._client.gather_leaders(node_id, timeout_s=timeout_s))

    def spread_leaders(self, *, timeout_s: float | None = None) -> LeaderPlacement:
        """Makes all nodes lead about the same number of partitions, as at the first start."""
        return self._background.run(self._client.spread_leaders(timeout_s=timeout_s))

    def reshape(
        self,
        change: ShapeChange,
        node_id: str = "",
        *,
        dry_run: bool = False,
        timeout_s: float | None = None,
    ) -> bool:
        """Changes which nodes are to hold partitions.

        "drain" gives all that the node holds to others, and "undrain" takes that back. "remove"
        forgets a node that holds nothing, and "remove-dead" one that will not come back. "pause"
        ends moves for mere balance until "resume".

        The call returns when the cluster has taken the change. Partitions move after that: see
        `status().shape`. It returns False while others take over what a dead node held; call it
        again then. With `dry_run` nothing changes. It raises InvalidArgument if that cannot be
        done.
        """
        return self._background.run(
            self._client.reshape(change, node_id, dry_run=dry_run, timeout_s=timeout_s)
        )


class SyncLock(ThreadedLock):
    """A lock by name; made by `Client.lock`, for one holder at a time. See Lock.

    ```python
    with kv.lock("{jobs}nightly", ttl=10) as lock:
        kv.put("{jobs}report", "done", fence=lock.fence)
    ```

    It is kept alive in the client's own thread, whatever the holder's does meanwhile.
    """

    @property
    def token(self) -> int:
        """Of this holder: larger than that of every earlier one. LockLost where it is not held."""
        return self._lock.token

    @property
    def fence(self) -> Fence:
        """Pass it to writes. The lock's partition refuses them once a later holder has acquired the
        lock; other partitions, once a later holder has written there with its fence."""
        return self._lock.fence

    @property
    def is_lost(self) -> bool:
        """Whether it was held, and others may hold it by now."""
        return self._lock.is_lost

    def check(self) -> None:
        """Raises LockLost unless the lock is held."""
        return self._lock.check()
