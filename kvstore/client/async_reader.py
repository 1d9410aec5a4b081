"""The part of AsyncClient that changes nothing: reads of keys, ranges and the cluster."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Iterable, Sequence
from contextlib import aclosing
from copy import copy
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Any, Final, Generic, NoReturn, Self

from kvstore.client.consistency import Answer, Consistency, Level, Receipt, checked_receipts
from kvstore.client.dispatch.core import ENDPOINTS_DEFAULT, TIMEOUT_S_DEFAULT, Core
from kvstore.client.dispatch.many import get_each
from kvstore.client.dispatch.read_sections import Bound, TtlReads, kind_of_reads
from kvstore.client.dispatch.sections import Section
from kvstore.client.dispatch.tokens import merge_token, token_of
from kvstore.client.scan.range_ops import CountProgress, count_keys
from kvstore.client.scan.ranges import asked_range, asked_scan, decoded_cursor
from kvstore.client.scan.scan import AsyncScan, begin_scan, close_views, only_key
from kvstore.client.transport.channel import DirectChannel, OpenChannel
from kvstore.client.transport.connection import Suspects, suspects_nobody
from kvstore.client.values import ByKey, Codec, V, record_of, value_of
from kvstore.cluster.ids import PartitionId
from kvstore.cluster.partition.map import ClusterMap
from kvstore.codec.record import Record
from kvstore.errors import InvalidArgument, Unavailable
from kvstore.operations.arguments import as_bytes
from kvstore.security.login import NO_LOGIN, with_token
from kvstore.security.tls import Tls
from kvstore.system.boot_time import boot_time

if TYPE_CHECKING:
    from kvstore.client.admin.backup import BackupEvent
    from kvstore.client.admin.hot_keys import HotBy, HotKey
    from kvstore.client.admin.node_metrics import NodeMetrics
    from kvstore.client.admin.status import ClusterStatus, Location
    from kvstore.client.cache.near_cache import NearCacheStatus
    from kvstore.client.metrics import ClientMetrics
    from kvstore.client.traces import ClientTraces
    from kvstore.client.watch.wait_for import Until
    from kvstore.client.watch.watch import AsyncWatch

_LINEARIZABLE: Final = Consistency.LINEARIZABLE


class AsyncReader(Generic[V]):
    """Reads from a kvstore cluster, for one event loop; see AsyncClient, which also writes."""

    def __init__(
        self,
        endpoints: str | Sequence[str] = ENDPOINTS_DEFAULT,
        *,
        timeout_s: float = TIMEOUT_S_DEFAULT,
        random: Random | None = None,
        suspects: Suspects = suspects_nobody,
        open_channel: OpenChannel = DirectChannel,
        boot_time: Callable[[], float] = boot_time,
        near_cache_bytes: int = 0,
        tls: Tls | None = None,
        metrics: ClientMetrics | None = None,
        token: str | Path | None = None,
        traces: ClientTraces | None = None,
    ) -> None:
        login = NO_LOGIN if token is None else with_token(token)
        self._core = Core(
            endpoints,
            timeout_s,
            random,
            suspects,
            open_channel,
            boot_time,
            tls,
            metrics,
            login,
            traces,
        )
        if near_cache_bytes != 0:
            from kvstore.client.cache.near_cache import NearCache  # noqa: PLC0415 - for those who want it

            self._core.near_cache = NearCache(self._core, near_cache_bytes)
        self._prefix = b""
        """Of all keys; see `prefixed`."""
        self._exact: type | None = bytes
        """Keys of this type travel as they are."""
        self._codec: Codec[V] | None = None
        """None: values are bytes."""
        # Of a client without a codec, V is bytes.
        self._value_of: Callable[[bytes | str, bytes], V] = value_of  # type: ignore[assignment]
        self._owner: AsyncReader[Any] | None = None
        """Whose connections are used; None: they are its own."""
        if traces is not None:
            traces._follow(self)

    def prefixed(self, prefix: bytes | str) -> Self:
        """Returns a client for the keys that begin with `prefix`, which names them without it.

        `kv.prefixed("app/").get("name")` reads "app/name". Scans, locks and errors also omit the
        prefix. The new client uses the connections of this one, and does not close them. Cursors
        continue in clients with the same prefix or without one. With "{app}/" all keys share one
        partition.
        """
        view = copy(self)
        view._prefix = self._prefix + as_bytes("prefix", prefix)
        view._exact = None if view._prefix else bytes
        return view

    def __copy__(self) -> Self:
        view = object.__new__(type(self))
        vars(view).update(vars(self), _owner=self)
        return view

    def __repr__(self) -> str:
        prefix = f", prefix {self._prefix!r}" if self._prefix else ""
        return f"<{type(self).__name__} of {self._core}{prefix}>"

    def __reduce__(self) -> NoReturn:
        raise TypeError("an AsyncClient holds connections and cannot be pickled; make one there")

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_error: object) -> None:
        await self.aclose()

    async def aclose(self) -> None:
        """Closes all connections. You may call it twice.

        Waiting calls raise ClientClosed, or OutcomeUnknown if they had sent a write.
        """
        if self._owner is None:
            await self._core.close()

    def _full(self, key: bytes | str) -> bytes:
        return self._prefix + as_bytes("key", key)

    # --- reading keys

    async def get(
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
        if consistency is _LINEARIZABLE:
            # As in `_read`, without another coroutine: nothing is asked for as often.
            full: bytes = key if type(key) is self._exact else self._full(key)  # type: ignore[assignment]
            core = self._core
            dispatcher, deadline_s = core.begun(timeout_s) or await core.begin(timeout_s)
            dispatcher.routing.limits.check_key(full)
            record = await dispatcher.read(full, deadline_s)
        else:
            near = self._core.near_cache
            if near is not None:
                if near.hits >= near.pause_at:
                    await near.pause()
                entry = near.find(self._full(key), consistency)
                if entry is not None:
                    return self._as_value(key, entry[0])
            level = kind_of_reads(consistency)
            record, _ = await self._read_at(self._full(key), *level, timeout_s)
        return None if record is None else self._value_of(key, record)

    def _as_value(self, key: bytes | str, data: bytes | None) -> V | None:
        """A stored value, as callers have it; None: there is none."""
        codec = self._codec
        return data if codec is None or data is None else codec.decoded(key, data)  # type: ignore[return-value]

    async def get_record(
        self,
        key: bytes | str,
        *,
        consistency: Level = Consistency.LINEARIZABLE,
        timeout_s: float | None = None,
    ) -> Record | None:
        """Returns the value of `key` with its version, revisions and expiry, or None."""
        record = await self._read(key, consistency, timeout_s)
        return None if record is None else record_of(key, record)

    async def _read(
        self, key: bytes | str, consistency: Level, timeout_s: float | None
    ) -> bytes | None:
        full = self._full(key)
        if consistency is not _LINEARIZABLE:
            near = self._core.near_cache
            if near is not None and (entry := near.find(full, consistency)) is not None:
                if near.hits >= near.pause_at:
                    await near.pause()
                return near.record(entry)
            return (await self._read_at(full, *kind_of_reads(consistency), timeout_s))[0]
        dispatcher, deadline_s = await self._core.begin(timeout_s)
        dispatcher.routing.limits.check_key(full)
        return await dispatcher.read(full, deadline_s)

    async def _read_at(
        self, key: bytes, kind: type[Section], bound: Bound, timeout_s: float | None
    ) -> tuple[bytes | None, Receipt]:
        core = self._core
        dispatcher, deadline_s = core.begun(timeout_s) or await core.begin(timeout_s)
        dispatcher.routing.limits.check_key(key)
        asked = dispatcher.ask(kind, dispatcher.partition_of(key), key, deadline_s, bound)
        found: tuple[bytes | None, Receipt]
        # What is asked of lifetimes has no values.
        near = None if kind is TtlReads else core.near_cache
        found = await (asked if near is None else near.read(dispatcher, key, asked))
        return found

    async def read(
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
        full, level = self._full(key), kind_of_reads(consistency, min_index)
        near = self._core.near_cache
        found = None if near is None or min_index is not None else near.answer(full, consistency)
        record, receipt = found or await self._read_at(full, *level, timeout_s)
        return Answer(None if record is None else record_of(key, record), receipt)

    async def ttl(self, key: bytes | str, *, timeout_s: float | None = None) -> float | None:
        """Returns the seconds that `key` has left to live; None if it does not expire.

        Returns 0.0 if there is no such key. Raises Unavailable if the partition's leader runs an
        earlier release, which does not tell lifetimes.
        """
        full = self._full(key)
        try:
            found, _ = await self._read_at(full, TtlReads, 0, timeout_s)
        except InvalidArgument as problem:
            if f"section kind {TtlReads.wire} is not known" in str(problem):
                raise Unavailable(
                    f"key {key!r} is led by a node of an earlier release, which does not say what "
                    "is left of a lifetime: upgrade the nodes"
                ) from problem
            raise
        return 0.0 if found is None else record_of(key, found).expiry_ms / 1000 or None

    async def get_many(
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
        found = await get_each(self._core, self._prefix, keys, consistency, receipts, timeout_s)
        return ByKey({key: self._value_of(key, record) for key, record in found.items()})

    async def get_many_records(
        self,
        keys: Iterable[bytes | str],
        *,
        consistency: Level = Consistency.LINEARIZABLE,
        receipts: list[Receipt] | None = None,
        timeout_s: float | None = None,
    ) -> ByKey[Record]:
        """Like `get_many`, with each value's version, revisions and expiry."""
        found = await get_each(self._core, self._prefix, keys, consistency, receipts, timeout_s)
        return ByKey({key: record_of(key, record) for key, record in found.items()})

    def near_cache_status(self) -> NearCacheStatus | None:
        """Returns how often the near cache answered, and what it holds; None if there is none."""
        near = self._core.near_cache
        return None if near is None else near.status

    def token(self) -> str:
        """Returns what this client has seen, as text for another client's `merge_token`.

        Session reads of that client then see everything that this one's would. A token is no
        secret.
        """
        return token_of(self._core.dispatcher)

    async def merge_token(self, token: str, *, timeout_s: float | None = None) -> None:
        """Continues from `token`, which another client of the same cluster gave.

        If the token claims more than this client has seen, the client asks the partitions whether
        that can be true. If it cannot, the call raises InvalidArgument and changes nothing.
        """
        await merge_token(*await self._core.begin(timeout_s), token)

    def index_of(self, key: bytes) -> int:
        """Returns the highest log index that this client has seen in the partition of `key`."""
        dispatcher = self._core.dispatcher
        if dispatcher is None or not dispatcher.partitions:
            return 0
        return dispatcher.routing.floors[dispatcher.partition_of(self._full(key))]

    # --- ranges of keys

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
    ) -> AsyncScan[tuple[bytes, V]]:
        """Returns keys and values in byte order: start ≤ key < end, and beginning with `prefix`.

        `limit` bounds their number, and `reverse` starts from the last key. The client fetches
        pages, and `timeout_s` applies to each. You may pause between entries.

        Each page is linearizable, or has the level that `consistency` names, but pages are read at
        different moments. With `consistent`, each partition is read at one moment after the call,
        and `revisions` of the scan names it. Such a scan raises ScanExpired if a partition changes
        its leader, after a pause of ten minutes, or if the program blocks the event loop for 30 s.

        `cursor` of the scan says where it stands. Pass it as `cursor` to continue there, with any
        client of the cluster. If you leave the loop early, close the scan (`contextlib.aclosing`)
        to release the pages fetched ahead. The call appends a receipt to `receipts` for each page;
        you may empty the list at any time.
        """
        asked = asked_scan(self._prefix, prefix, start, end, limit, reverse, cursor)
        how = (consistent, consistency, receipts, timeout_s)
        value_of = self._value_of
        return begin_scan(
            self._core, self._prefix, lambda key, record: (key, value_of(key, record)), asked, *how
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
    ) -> AsyncScan[bytes]:
        """Like `scan`, without the values."""
        asked = asked_scan(self._prefix, prefix, start, end, limit, reverse, cursor, keys_only=True)
        how = (consistent, consistency, receipts, timeout_s)
        return begin_scan(self._core, self._prefix, only_key, asked, *how)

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
    ) -> AsyncScan[tuple[bytes, Record]]:
        """Like `scan`, with each value's version and revisions."""
        asked = asked_scan(self._prefix, prefix, start, end, limit, reverse, cursor)
        how = (consistent, consistency, receipts, timeout_s)
        return begin_scan(
            self._core, self._prefix, lambda key, record: (key, record_of(key, record)), asked, *how
        )

    async def unpin(self, cursor: str, *, timeout_s: float | None = None) -> None:
        """Releases what AsyncScan.pin kept on the nodes. `cursor` cannot be used afterwards."""
        dispatcher, _ = await self._core.begin(timeout_s)
        found, cluster_id = decoded_cursor(cursor), dispatcher.routing.header[0]
        if not found.view:
            raise InvalidArgument("the cursor is of no consistent scan that was pinned")
        if found.cluster_id != cluster_id:
            raise InvalidArgument(f"the cursor is of cluster {found.cluster_id}, not {cluster_id}")
        closing = close_views(dispatcher, found.view, dispatcher.partitions)
        await asyncio.gather(*closing, return_exceptions=True)

    async def count(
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
        wanted = asked_range(self._prefix, prefix, start, end)
        return await count_keys(self._core, wanted, progress, checked_receipts(receipts), timeout_s)

    # --- changes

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
    ) -> AsyncWatch[V]:
        """Gives the changes of `key`, or of a range of keys as in `scan`, as they happen.

        `async with kv.watch(prefix="user/") as changes` fixes the beginning: the watch gives every
        change that somebody makes after that. Within a partition, changes come in their order, and
        none comes twice. Keys of different partitions are independent.

        `cursor` of the watch says where it stands. Pass it as `cursor` to continue there. If the
        cluster no longer keeps the changes that come next, the watch raises HistoryGone.

        With `previous`, changes have the record that they replaced; changes from before the first
        such watch may lack it. With `keys_only` they have no values. `timeout_s` applies to the
        beginning: after that, the watch waits until the cluster can be reached again.
        """
        from kvstore.client.watch.watch import asked_watch, make_watch  # noqa: PLC0415 - when called

        since = asked_watch(self._prefix, key, prefix, start, end, cursor)
        how = (previous, keys_only, timeout_s)
        return make_watch(self._core, self._prefix, self._codec, since, *how)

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
    ) -> AsyncWatch[V]:
        """Gives all keys that there are, and then every change, without a gap.

        The keys come first, in byte order, as changes of kind "put" with `is_snapshot`. If you
        apply all changes to a dict in the order in which they come, it follows the cluster. While
        a large snapshot is under way, it also gives changes of keys that it has already given.

        `cursor` works as in `watch`, also during the snapshot. So do the other arguments.
        """
        from kvstore.client.watch.watch import asked_watch, make_watch  # noqa: PLC0415 - when called

        since = asked_watch(self._prefix, key, prefix, start, end, None, snapshot=True)
        how = (previous, keys_only, timeout_s)
        return make_watch(self._core, self._prefix, self._codec, since, *how)

    async def wait_for(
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
        from kvstore.client.watch.wait_for import wait_until  # noqa: PLC0415 - loaded when it is called

        return await wait_until(self, key, until, revision, timeout_s)

    # --- the cluster

    async def locate(self, key: bytes | str, *, timeout_s: float | None = None) -> Location:
        """Returns the partition of `key`, its leader and its replicas, as the cluster says now."""
        from kvstore.client.admin.status import Location  # noqa: PLC0415 - loaded when it is called

        full = self._full(key)
        dispatcher, _ = await self._core.refreshed(timeout_s)
        dispatcher.routing.limits.check_key(full)
        partition, nodes = dispatcher.partition_of(full), dispatcher.routing.nodes
        route = dispatcher.routing.routes[partition]
        leader = None if route.leader is None else nodes[route.leader].node_id
        replicas = tuple(nodes[replica].node_id for replica in route.replicas)
        return Location(as_bytes("key", key), partition, leader, replicas)

    async def status(self, *, timeout_s: float | None = None) -> ClusterStatus:
        """Returns what each node says of itself, and marks those that do not answer."""
        from kvstore.client.admin.status import ask_status  # noqa: PLC0415 - loaded when it is called

        dispatcher, deadline_s = await self._core.refreshed(timeout_s)
        remaining_s = max(0.001, deadline_s - dispatcher.loop.time())
        cluster_map = dispatcher.routing.map
        return await ask_status(dispatcher.connections, cluster_map, remaining_s)

    async def hot_keys(
        self, by: HotBy = "reads", *, limit: int = 10, timeout_s: float | None = None
    ) -> tuple[HotKey, ...]:
        """Returns the keys that are asked for most, the hottest first.

        `by` is "reads", "writes" or "bytes", and `limit` is at most 64. The figures are estimates
        of the last minute or two. Reads from a near cache do not count.
        """
        from kvstore.client.admin.hot_keys import ask_hot_keys  # noqa: PLC0415 - loaded when it is called

        dispatcher, deadline_s = await self._core.refreshed(timeout_s)
        remaining_s = max(0.001, deadline_s - dispatcher.loop.time())
        cluster_map = dispatcher.routing.map
        return await ask_hot_keys(dispatcher.connections, cluster_map, by, limit, remaining_s)

    async def node_metrics(self, *, timeout_s: float | None = None) -> tuple[NodeMetrics, ...]:
        """Returns the metrics of all nodes (docs/metrics.md), and marks those that are down."""
        from kvstore.client.admin.node_metrics import ask_metrics  # noqa: PLC0415 - loaded when called

        dispatcher, deadline_s = await self._core.refreshed(timeout_s)
        remaining_s = max(0.001, deadline_s - dispatcher.loop.time())
        return await ask_metrics(dispatcher.connections, dispatcher.routing.map, remaining_s)

    async def cluster_map(self, *, timeout_s: float | None = None) -> ClusterMap:
        """Returns the cluster's current map."""
        dispatcher, _ = await self._core.refreshed(timeout_s)
        return dispatcher.routing.map

    async def backup(
        self, partition: int, *, timeout_s: float | None = None
    ) -> AsyncGenerator[BackupEvent, None]:
        """Yields the data of one partition as of one moment, for a backup
        (`client/admin/backup.py`).

        They include every write that was acknowledged before the call. `timeout_s` applies to the
        start, and to each chunk.
        """
        from kvstore.client.admin.backup import partition_events  # noqa: PLC0415 - loaded when it is called

        partition_id = PartitionId(partition)
        async with aclosing(partition_events(self._core, partition_id, timeout_s)) as events:
            async for event in events:
                yield event
