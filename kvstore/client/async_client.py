"""The client for asyncio programs."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from copy import copy
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Literal, TypeVar, cast, overload

from kvstore.client.async_reader import AsyncReader
from kvstore.client.consistency import Receipt, checked_receipts
from kvstore.client.dispatch.many import put_each
from kvstore.client.lock.lock import LOCK_TTL_S, Lock
from kvstore.client.scan.range_ops import DeleteProgress, delete_keys
from kvstore.client.scan.ranges import asked_range
from kvstore.client.txn.compare import transact
from kvstore.client.txn.transaction import AsyncTransaction
from kvstore.client.txn.tries import run_until_done
from kvstore.client.values import ByKey, Codec, V, value_of
from kvstore.cluster.ids import META_GROUP, GroupId, PartitionId, group_of
from kvstore.codec.change import Fence
from kvstore.codec.command import OperationKind
from kvstore.codec.transaction import encode_transaction
from kvstore.errors import InvalidArgument
from kvstore.operations import (
    Append,
    Compare,
    Delete,
    DeleteResult,
    Increment,
    Operation,
    Put,
    PutResult,
    Touch,
    TransactionResult,
)
from kvstore.operations.arguments import Ttl, as_bytes, checked_fence
from kvstore.operations.operation import (
    Write,
    check_operation_bytes,
    checked,
    encoded,
    result_of,
)
from kvstore.operations.transaction import checked_transaction, transaction_result

if TYPE_CHECKING:
    from kvstore.client.admin.leaders import LeaderPlacement
    from kvstore.client.admin.reshaping import ShapeChange
    from kvstore.client.admin.scrub import GroupScrub, ScrubProgress

R = TypeVar("R")
T = TypeVar("T")

# Plain numbers, because they are read for every operation.
_PUT: Final = int(OperationKind.PUT)
_DELETE: Final = int(OperationKind.DELETE)
_TRANSACTION: Final = int(OperationKind.TRANSACTION)


class AsyncClient(AsyncReader[V]):
    """A kvstore cluster, for one event loop.

    ```python
    async with AsyncClient("127.0.0.1:7001,127.0.0.1:7002") as kv:
        await kv.put("greeting", "hello")
        value = await kv.get("greeting")  # b"hello"
    ```

    Share one client between many tasks: it sends simultaneous operations together. Keys and values
    are bytes, and str is encoded as UTF-8.

    `endpoints` are the addresses of one or more nodes, "host:port"; the client learns the others
    from them. `timeout_s` applies to every call that names no other.

    If an answer is lost, the client repeats the write until the deadline, and the cluster applies
    it once (docs/exactly-once.md).

    Every call may raise InvalidArgument, Unavailable or its kind DeadlineExceeded,
    ResourceExhausted and ClientClosed. After these nothing was applied. Writes may also raise
    OutcomeUnknown or its kind SessionExpired: the client sent the write and does not know the
    outcome. A task that is cancelled while it writes does not know it either.

    With `near_cache_bytes`, the client keeps what it reads, in about so much memory. Session reads
    and stale reads of the same keys then need no node (docs/consistency.md).

    `tls` names the files by which an encrypted connection begins: `Tls(ca="certs/ca.pem")`. Without
    it, nothing is encrypted (docs/security.md).

    `metrics` measures the client's calls (ClientMetrics), and `traces` makes spans of them for
    OpenTelemetry (ClientTraces).

    Where nodes run with --auth on, `token` says who calls: the token itself, or the Path of a file
    that has it. The client notices when the file changes. Calls may raise Unauthenticated and
    PermissionDenied then.

    Four arguments serve special programs. `suspects` tells which addresses to avoid, for programs
    that watch the nodes themselves. `open_channel` replaces the network, and `boot_time` the clock
    under locks, which must also count while the machine sleeps. `random` draws the client's
    identity: never give two clients the same stream.
    """

    def with_codec(self, codec: Codec[T]) -> AsyncClient[T]:
        """Returns this client with values of another type: `Codec.JSON`, `Codec.TEXT` or your own.

        The codec applies to all values that calls take and return. Records and operations in
        transactions keep the stored bytes, and `append` adds bytes. Closing the new client closes
        nothing.
        """
        if not isinstance(codec, Codec):
            raise InvalidArgument(f"codec must be a Codec, not {type(codec).__name__}")
        return self._sharing(codec, codec.value_of)

    def _sharing(self, codec: Codec[T] | None, value_of: Callable[..., T]) -> AsyncClient[T]:
        view: AsyncClient[Any] = copy(self)
        view._codec, view._value_of = codec, value_of
        return view

    def _data(self, name: str, value: V | str) -> bytes:
        codec = self._codec
        return as_bytes(name, value) if codec is None else codec.encoded(name, cast("V", value))

    def _condition(self, value: V | str | None) -> bytes | None:
        return None if value is None else self._data("if_value", value)

    @overload
    async def put(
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
    async def put(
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
    async def put(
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

    async def put(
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
        if (
            ttl is None
            and if_absent is False
            and if_revision is None
            and if_value is None
            and return_previous is False
            and fence is None
        ):
            full: bytes = key if type(key) is self._exact else self._full(key)  # type: ignore[assignment]
            data = (
                value
                if type(value) is bytes and self._codec is None
                else self._data("value", value)
            )
            core = self._core
            dispatcher, deadline_s = core.begun(timeout_s) or await core.begin(timeout_s)
            limits = dispatcher.routing.limits
            limits.check_key(full)
            limits.check_value(data)
            if receipts is not None:
                checked_receipts(receipts)
            revision: int = await dispatcher.write(_PUT, full, data, deadline_s, receipts)
            return revision
        operation = Put(
            key,
            self._data("value", value),
            ttl,
            if_absent=if_absent,
            if_revision=if_revision,
            if_value=self._condition(if_value),
            return_previous=return_previous,
        )
        return await self.apply(operation, fence=fence, receipts=receipts, timeout_s=timeout_s)

    @overload
    async def delete(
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
    async def delete(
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
    async def delete(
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

    async def delete(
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
        operation = Delete(
            key,
            if_revision=if_revision,
            if_value=self._condition(if_value),
            return_previous=return_previous,
        )
        return await self.apply(operation, fence=fence, receipts=receipts, timeout_s=timeout_s)

    async def increment(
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
        operation = Increment(key, by, initial, ttl)
        return await self.apply(operation, fence=fence, receipts=receipts, timeout_s=timeout_s)

    async def append(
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
        operation = Append(key, suffix, ttl)
        return await self.apply(operation, fence=fence, receipts=receipts, timeout_s=timeout_s)

    async def touch(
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
        operation = Touch(key, ttl, if_revision=if_revision, if_value=self._condition(if_value))
        return await self.apply(operation, fence=fence, receipts=receipts, timeout_s=timeout_s)

    async def apply(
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
        if not isinstance(operation, Write):
            raise InvalidArgument(
                "operation must be a Put, Delete, Increment, Append or Touch, "
                f"not {type(operation).__name__}"
            )
        key = self._full(operation.key)
        change = checked(operation, fence)
        receipts = checked_receipts(receipts)
        dispatcher, deadline_s = await self._core.begin(timeout_s)
        kind, argument = encoded(key, change, dispatcher.routing.limits)
        answered = dispatcher.write(kind, key, argument, deadline_s, receipts)
        answer: int | tuple[int, bytes] = await answered
        revision, extra = (answer, None) if isinstance(answer, int) else answer
        return result_of(operation, revision, extra)

    # --- several keys

    async def put_many(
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
        if self._codec is not None and isinstance(items, Mapping):
            items = {key: self._data("value", value) for key, value in items.items()}  # type: ignore[assignment]
        return ByKey(await put_each(self._core, self._prefix, items, ttl, receipts, timeout_s))

    async def transaction(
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
        fence = checked_fence(fence)
        receipts = checked_receipts(receipts)
        dispatcher, deadline_s = await self._core.begin(timeout_s)
        limits = dispatcher.routing.limits
        transaction = checked_transaction(self._prefix, compare, then, otherwise, fence, limits)
        branches = (tuple(then), tuple(otherwise))
        partitions = {dispatcher.partition_of(key) for key in transaction.keys()}  # noqa: SIM118 - no mapping
        if len(partitions) > 1:
            return await transact(
                self._core, self._prefix, transaction, branches, deadline_s, receipts
            )
        key, argument = next(transaction.keys()), encode_transaction(transaction)
        check_operation_bytes(key, argument, limits)
        _, answer = await dispatcher.write(_TRANSACTION, key, argument, deadline_s, receipts)
        return transaction_result(key, answer, *branches)

    async def run(
        self,
        function: Callable[[AsyncTransaction[V]], Awaitable[T]],
        *,
        fence: Fence | None = None,
        timeout_s: float | None = None,
    ) -> T:
        """Runs `function` as a transaction over any keys, and returns what it returns.

        ```python
        async def move(txn):
            alice = int(await txn.get("alice"))
            txn.put("alice", str(alice - 5))
            txn.increment("bob", 5)
            return alice - 5


        left = await kv.run(move)
        ```

        All that it reads and writes happens at one moment, or nothing does (docs/transactions.md).
        `function` runs again if others change what it has read, so it should do nothing else that
        counts. Such a try may see reads that do not fit together. If `function` raises an error,
        nothing is written. The call raises TransactionConflict if others were faster until
        `timeout_s` was over. `fence` applies to every write.
        """
        if not callable(function):
            raise InvalidArgument(f"function is {function!r}; it must be an async function")
        return await run_until_done(self, function, checked_fence(fence), timeout_s)

    def begin(
        self, *, fence: Fence | None = None, timeout_s: float | None = None
    ) -> AsyncTransaction[V]:
        """Returns one try of a transaction: `async with kv.begin() as txn: …`.

        It takes effect at the end of the block, which raises TransactionConflict if others have
        changed what it had read. An error in the block ends it without effect. `run` tries again by
        itself.
        """
        return AsyncTransaction(self, checked_fence(fence), timeout_s)

    def lock(
        self, name: bytes | str, *, ttl: Ttl = LOCK_TTL_S, timeout_s: float | None = None
    ) -> Lock:
        """Returns a lock for one holder at a time: `async with kv.lock("nightly") as lock: …`.

        The lock is the key `name`. The client keeps it alive, and it ends `ttl` after its holder
        has died. Acquiring it raises LockTimeout after `timeout_s`, or after the client's timeout.
        Lock explains how to stay safe when a holder is slow.
        """
        core = self._core
        return Lock(
            self._sharing(None, value_of),
            name,
            ttl,
            core.checked_timeout_s(timeout_s),
            core.random,
            core.boot_time,
            self._prefix,
        )

    async def delete_range(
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
        if prefix is None and start is None and end is None:
            raise InvalidArgument(
                "delete_range needs prefix, start or end; start=b'' is for all keys there are"
            )
        wanted = asked_range(self._prefix, prefix, start, end)
        return await delete_keys(
            self._core, wanted, progress, checked_receipts(receipts), timeout_s
        )

    async def scrub(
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
        from kvstore.client.admin.scrub import ScrubRun  # noqa: PLC0415 - loaded when it is called

        dispatcher, _ = await self._core.refreshed(timeout_s)
        cluster_map = dispatcher.routing.map
        run = ScrubRun(
            dispatcher.connections,
            cluster_map,
            _groups(partitions, len(cluster_map.partitions)),
            newest_map=partial(self.cluster_map, timeout_s=timeout_s),
            timeout_s=self._core.checked_timeout_s(timeout_s),
            progress=progress,
        )
        return await run.run()

    async def gather_leaders(
        self, node_id: str, *, timeout_s: float | None = None
    ) -> LeaderPlacement:
        """Makes `node_id` lead every partition that it holds, and waits until it does.

        The choice stands in the cluster map, so it survives restarts until you call
        `spread_leaders`. While the node is down or its disk is full or stuck, others lead. The
        answer lists as `unsettled` what did not follow within `timeout_s`. The call raises
        InvalidArgument if there is no such node.
        """
        if not node_id:
            raise InvalidArgument("node_id is empty; it must be the name of a node")
        return await self._place_leaders(node_id, timeout_s)

    async def spread_leaders(self, *, timeout_s: float | None = None) -> LeaderPlacement:
        """Makes all nodes lead about the same number of partitions, as at the first start."""
        return await self._place_leaders("", timeout_s)

    async def reshape(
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
        from kvstore.client.admin.reshaping import ReshapeRun  # noqa: PLC0415 - loaded when it is called

        dispatcher, deadline_s = await self._core.refreshed(timeout_s)
        newest_map = partial(self.cluster_map, timeout_s=timeout_s)
        run = ReshapeRun(dispatcher.connections, newest_map, deadline_s)
        return await run.run(change, node_id, dry_run=dry_run)

    async def _place_leaders(self, node_id: str, timeout_s: float | None) -> LeaderPlacement:
        from kvstore.client.admin.leaders import LeaderRun  # noqa: PLC0415 - loaded when it is called

        dispatcher, deadline_s = await self._core.refreshed(timeout_s)
        newest_map = partial(self.cluster_map, timeout_s=timeout_s)
        return await LeaderRun(dispatcher.connections, newest_map, deadline_s).run(node_id)


def _groups(partitions: Sequence[int] | None, count: int) -> list[GroupId]:
    if partitions is None:
        return [META_GROUP, *(group_of(PartitionId(number)) for number in range(count))]
    for number in partitions:
        if not 0 <= number < count:
            raise InvalidArgument(f"partition is {number}; it must be 0 to {count - 1}")
    return [group_of(PartitionId(number)) for number in dict.fromkeys(partitions)]
