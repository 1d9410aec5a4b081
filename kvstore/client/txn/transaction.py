"""Interactive transactions, which read immediately and buffer their writes until the commit."""

from __future__ import annotations

from asyncio import sleep
from collections.abc import Iterable
from dataclasses import replace
from itertools import chain, starmap
from typing import TYPE_CHECKING, Any, Final, Self, cast

from kvstore.client.dispatch.core import ClientCore, DispatcherAndDeadline
from kvstore.client.dispatch.levels import require_versioned_rules
from kvstore.client.scan.ranges import ScanRange, parse_range
from kvstore.client.txn.compare import (
    compare_unchanged,
    compare_value,
    find_changed_key,
    read_records,
    read_ttl_ms,
    revision_of,
)
from kvstore.client.txn.key_queue import KeyQueueTurn
from kvstore.client.txn.large_commit import LargeCommit
from kvstore.client.txn.pacing import SLICE_KEYS, TxnDeadline, in_turns, slices_of
from kvstore.client.txn.parts import TxnPart, TxnParts
from kvstore.client.txn.pieces import TxnSize, is_large, needs_reservations, size_of
from kvstore.client.txn.range_reads import (
    RangePage,
    RangeReads,
    bounds_of,
    range_up_to,
    read_pages,
    records_in,
)
from kvstore.client.txn.snapshot_check import confirm_in_snapshot
from kvstore.client.txn.transaction_writes import TransactionWrites
from kvstore.client.txn.two_phase import (
    TwoPhaseCommit,
    changed_key_error,
    not_applied_error,
    require_two_phase_commit,
    too_slow_error,
)
from kvstore.client.txn.write_buffer import WriteBuffer
from kvstore.client.values import ByKey, V
from kvstore.cluster.ids import PartitionId
from kvstore.codec.change import decode_change_result
from kvstore.codec.command import OperationKind
from kvstore.codec.record import Record
from kvstore.codec.transaction import (
    KEYS_END,
    Branch,
    Comparison,
    decode_branch_result,
    encode_transaction,
)
from kvstore.errors import (
    InvalidArgument,
    KVStoreError,
    OutcomeUnknown,
)
from kvstore.operations import Append, Delete, Increment, Put, Touch
from kvstore.operations.arguments import as_bytes, checked_flag
from kvstore.operations.operation import Write, rejection_error
from kvstore.operations.transaction import encode_operation

if TYPE_CHECKING:
    from kvstore.client.base import ClientBase
    from kvstore.client.dispatch.dispatcher import Dispatcher
    from kvstore.codec.change import Fence

_READ_KEYS: Final = 4 * SLICE_KEYS
"""The number of keys that a transaction requests at a time."""


class AsyncTransaction(TransactionWrites[V]):
    """Reads and writes that take effect atomically. `AsyncClient.run` and `begin` create it.

    Reads see the earlier writes of the same transaction. Writes are buffered until the commit, so
    they return nothing. Keys may be in any partitions.
    """

    def __init__(
        self,
        client: ClientBase[V],
        fence: Fence | None,
        timeout_s: float | None,
        turn: KeyQueueTurn | None = None,
        deadline: TxnDeadline | None = None,
    ) -> None:
        """Creates a transaction. Called by `AsyncClient.begin` and `AsyncClient.run`.

        `run` passes `turn`, a place in the client's per-key queues, so that the transaction
        can wait behind this client's other transactions on the same keys. It also passes the
        `deadline` that all its attempts share.
        """
        self._client = client
        self._core: ClientCore = client._core
        self._prefix = client._prefix
        self._full_key, self._decode_value = client._full_key, client._decode_value
        self._fence = fence
        self._timeout_s = timeout_s
        self._deadline = deadline or TxnDeadline(timeout_s, self._core.timeout_s)
        self._dispatcher: Dispatcher | None = None
        """None until the transaction has begun."""
        self._read_bytes = 0
        self._read_set: dict[bytes, Record | None] = {}
        """The records read from the cluster, by key."""
        self._conditions: list[Comparison] = []
        """What `expect` requires, apart from the records in `_read_set`."""
        self._ranges = RangeReads()
        self._range_starts: list[bytes] = []
        """The start keys of the ranges that were read. The transaction uses them as queue keys."""
        self._writes = WriteBuffer(fence, len(self._prefix))
        self._is_over = False
        self._may_commit = turn is None
        """False while the function passed to `run` is running."""
        self._has_sent_writes = False
        self._is_committed = False
        self._failure: Exception | None = None
        """The error of a failed commit, or OutcomeUnknown while the commit is in flight."""
        self._turn = turn
        self._two_phase: TwoPhaseCommit | None = None
        """The last two-phase commit of the transaction, if any."""

    def __repr__(self) -> str:
        state = "over" if self._is_over else "open"
        done = f"{len(self._read_set)} keys read, {len(self._writes.operations)} writes"
        return f"<AsyncTransaction, {state}: {done}>"

    async def __aenter__(self) -> Self:
        if self._dispatcher is not None:
            raise InvalidArgument(
                "the transaction has begun already; call `kv.begin()` again for another one"
            )
        self._dispatcher, self._deadline.end_s = await self._core.begin(self._timeout_s)
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_error: object) -> None:
        if kind is None:
            await self.commit()
        self._is_over = True

    # --- reads

    async def get(self, key: bytes | str) -> V | None:
        """Returns the value of `key`, or None."""
        return (await self.get_many([key])).get(as_bytes("key", key))

    async def exists(self, key: bytes | str) -> bool:
        """Returns whether `key` exists. Like `get`, this conflicts with any change of the key."""
        (full,) = (await self._read_missing([key])).values()
        return self._writes.value_of(full, self._read_set[full]) is not None

    async def get_many(self, keys: Iterable[bytes | str]) -> ByKey[V]:
        """Returns a dict of the values of `keys`, in the given order. Absent keys are omitted."""
        named = await self._read_missing(keys)
        values: ByKey[V] = ByKey()

        def decode(name: bytes) -> None:
            stored = self._writes.value_of(named[name], self._read_set[named[name]])
            if (value := self._decode_value(name, stored)) is not None:
                values[name] = value

        await in_turns(named, decode)
        return values

    async def get_many_records(self, keys: Iterable[bytes | str]) -> ByKey[Record]:
        """Returns a dict of the committed records of `keys`. Absent keys are omitted.

        The records do not show the transaction's own writes, which have no revisions yet.
        """
        named = await self._read_missing(keys)
        records = {name: self._read_set[full] for name, full in named.items()}
        return ByKey({name: record for name, record in records.items() if record is not None})

    async def ttl(self, key: bytes | str) -> float | None:
        """Returns the remaining TTL of `key` in seconds, or None if the key does not expire.

        Returns 0.0 if the key does not exist. A TTL that the transaction sets starts at the commit.
        """
        (full,) = (await self._read_missing([key])).values()
        record = self._read_set[full]
        if self._writes.value_of(full, record) is None:
            return 0.0
        setter = self._writes.ttl_setter(full, record)
        if setter is not None:
            return None if setter.ttl_ms is None else setter.ttl_ms / 1000
        if record is None or not record.expiry_ms:
            return None
        dispatcher, deadline_s = self._require_open()
        return await read_ttl_ms(dispatcher, full, deadline_s) / 1000

    def expect(self, key: bytes | str, seen: Record | bytes | None) -> None:
        """Lets the transaction commit only if `key` is still as the caller saw it earlier.

        This saves the round trip of a read. `seen` is the key's record, or None if the key was
        absent; later reads in the transaction return it. `seen` may also be the stored bytes of
        the value, and then any revision with that value will do.
        """
        limits, full = self._require_open()[0].routing.limits, self._full_key(key)
        limits.check_key(full)
        if isinstance(seen, bytes):
            limits.check_value(seen)
            self._conditions += compare_value(full, seen)
        elif seen is not None and not isinstance(seen, Record):
            raise InvalidArgument(
                f"seen must be a Record, bytes or None, not {type(seen).__name__}"
            )
        elif revision_of(self._read_set.setdefault(full, seen)) != revision_of(seen):
            self._conditions.append(compare_unchanged(full, seen))

    async def scan(
        self,
        *,
        prefix: bytes | str | None = None,
        start: bytes | str | None = None,
        end: bytes | str | None = None,
        limit: int | None = None,
        reverse: bool = False,
    ) -> list[tuple[bytes, V]]:
        """Returns the keys with start ≤ key < end that begin with `prefix`, with their values.

        The list is in byte order, or descending with `reverse`, and has at most `limit` entries.
        The transaction commits only if no other write has changed, added or removed a key in the
        range. With `limit`, this applies only to the range up to the last key returned.
        """
        key_range = parse_range(self._prefix, prefix, start, end, limit)
        values = await self._scan(replace(key_range, reverse=checked_flag("reverse", reverse)))
        rows: list[tuple[bytes, V]] = []

        def decode(row: tuple[bytes, bytes]) -> None:
            key = self._strip_prefix(row[0])
            rows.append((key, cast("V", self._decode_value(key, row[1]))))

        await in_turns(values, decode)
        return rows

    async def count(
        self,
        *,
        prefix: bytes | str | None = None,
        start: bytes | str | None = None,
        end: bytes | str | None = None,
    ) -> int:
        """Returns the number of keys that `scan` would return, and protects the range likewise."""
        return len(await self._scan(parse_range(self._prefix, prefix, start, end)))

    async def _scan(self, key_range: ScanRange) -> list[tuple[bytes, bytes]]:
        """Returns the keys and values in `key_range`, with the buffered writes applied.

        Also records the range, so that the commit validates it.
        """
        self._require_open()
        start, end = bounds_of(key_range)
        if key_range.is_empty or start >= end:
            return []
        await self._queue_for([start])
        pages = await self._read_pages(key_range)
        stored = dict(records_in(pages))
        written = [key for key in self._writes.keys_between(start, end) if key not in stored]
        rows: list[tuple[bytes, bytes]] = []
        try:
            for count, key in enumerate(sorted([*stored, *written], reverse=key_range.reverse), 1):
                if not count % SLICE_KEYS:
                    await sleep(0)
                if (value := self._writes.value_of(key, stored.get(key))) is not None:
                    rows.append((key, value))
                if len(rows) == key_range.limit:
                    pages = [page.within(*bounds_of(range_up_to(key_range, key))) for page in pages]
                    break
        finally:
            # Record the read even if a buffered write raises, since that error depends on it.
            if not self._is_over:
                self._ranges.add(pages)
        self._require_open()  # another task may have committed without validating this read
        return rows

    async def _read_pages(self, key_range: ScanRange) -> list[RangePage]:
        dispatcher, deadline_s = self._context
        await require_versioned_rules(dispatcher, deadline_s, "a range in a transaction")
        self._range_starts.append(key_range.start)
        return await read_pages(dispatcher, key_range, self._writes, self._deadline)

    async def _read_missing(self, keys: Iterable[bytes | str]) -> dict[bytes, bytes]:
        """Reads the `keys` that were not read yet.

        Returns a dict from each key to its prefixed key.
        """
        if isinstance(keys, bytes | str):
            raise InvalidArgument(f"keys must be a list or another iterable, not {keys!r}")
        limits, named = self._require_open()[0].routing.limits, dict[bytes, bytes]()

        def add(key: bytes | str) -> None:
            full = named[as_bytes("key", key)] = self._full_key(key)
            limits.check_key(full)

        await in_turns(list(keys), add)
        await self._read([full for full in named.values() if full not in self._read_set])
        return named

    async def _read(self, keys: list[bytes]) -> None:
        if keys:
            self._allow_for(len(keys))
            await self._queue_for(keys[:SLICE_KEYS])
        for some in slices_of(keys, _READ_KEYS):
            dispatcher, deadline_s = self._require_open()
            records = await read_records(dispatcher, some, deadline_s)
            self._require_open()  # another task may have committed without validating these reads
            for key, record in records.items():
                self._read_set.setdefault(key, record)  # of two concurrent reads, keep the first
                self._read_bytes += 0 if record is None else len(record.value)

    def _allow_for(self, more_keys: int = 0, more_bytes: int = 0) -> None:
        """Extends the deadline, if it may grow, for the transaction's size and that much more."""
        ranges, writes = self._ranges.totals, len(self._writes.operations)
        keys = len(self._read_set) + len(self._conditions) + ranges.keys + writes
        self._deadline.allow_for(keys + more_keys, self._read_bytes + ranges.size + more_bytes)

    async def _queue_for(self, keys: list[bytes]) -> None:
        """Before the first read, waits for this client's other transactions on `keys`."""
        is_first = not self._read_set and not self._ranges
        if self._turn is not None and is_first and self._turn.is_contended(keys):
            dispatcher, deadline_s = self._context
            now_s = dispatcher.loop.time()
            await self._turn.wait_for_turn(keys, now_s + (deadline_s - now_s) / 2)

    def _strip_prefix(self, key: bytes) -> bytes:
        """Returns `key` without the client's prefix."""
        return key[len(self._prefix) :]

    # --- writes

    def do(self, operation: Write[Any]) -> None:
        """Adds a Put, Delete, Increment, Append or Touch to the transaction."""
        dispatcher, _ = self._require_open()
        if not isinstance(operation, Put | Delete | Increment | Append | Touch):
            raise InvalidArgument(
                "operation must be a Put, Delete, Increment, Append or Touch, "
                f"not {type(operation).__name__}"
            )
        limits = dispatcher.routing.limits
        self._writes.add(*encode_operation(self._prefix, operation, self._fence, limits), limits)

    def delete_range(
        self,
        *,
        prefix: bytes | str | None = None,
        start: bytes | str | None = None,
        end: bytes | str | None = None,
    ) -> None:
        """Deletes the keys with start ≤ key < end that begin with `prefix`.

        At least one of `prefix`, `start` and `end` is required. The commit reads the range as
        `scan` does, and each key that it finds counts as a write.
        """
        dispatcher, _ = self._require_open()
        if prefix is None and start is None and end is None:
            raise InvalidArgument(
                "delete_range needs prefix, start or end; to delete all keys, pass start=b''"
            )
        first, last = bounds_of(parse_range(self._prefix, prefix, start, end))
        if first < last:
            self._writes.delete_range(first, last, dispatcher.routing.limits)

    async def _look_up_deleted_ranges(self, dispatcher: Dispatcher) -> None:
        """Reads the ranges of `delete_range`, and adds a delete for each stored key."""
        for start, end in self._writes.deleted_ranges:
            pages = await self._read_pages(ScanRange(start, None if end == KEYS_END else end))
            self._ranges.add(pages)
            keys = [key for key, _record in records_in(pages) if key not in self._writes.by_key]
            await in_turns(keys, lambda key: self._writes.delete(key, dispatcher.routing.limits))

    # --- commit

    def _require_open(self) -> DispatcherAndDeadline:
        """Returns the dispatcher and deadline. Raises InvalidArgument unless still open."""
        if self._is_committed:
            raise InvalidArgument(
                "the transaction is over and has committed; this call is not part of it"
            )
        if self._dispatcher is None or self._is_over:
            raise InvalidArgument(
                "the transaction is over; its reads and writes belong in the function passed to "
                "`run`, or inside `async with kv.begin() as txn:`"
            )
        return self._dispatcher, self._deadline.of_request(self._dispatcher.loop)

    async def commit(self, *, in_order: bool = False) -> None:
        """Commits now, instead of at the end of the `begin` block.

        Raises TransactionConflict if a key or range that was read has changed, or is about to. A
        transaction commits only once: a second call, and the end of the block, report the same
        outcome. Inside a function passed to `run`, the call raises InvalidArgument; return from the
        function instead.
        """
        if not self._may_commit:
            raise InvalidArgument(
                "`run` commits the transaction when its function returns; do not call `commit` "
                "there. To commit by hand, use `kv.begin()`"
            )
        if self._failure is not None:
            raise self._failure
        if self._is_committed:
            return
        self._require_open()
        self._failure = OutcomeUnknown(
            "the commit was cancelled, or is still under way; the transaction may take effect"
        )
        try:
            if self._writes:
                await self._commit_writes(in_order=in_order)
            else:
                await self._confirm_reads(in_order=in_order)
        except Exception as problem:
            self._failure = problem
            raise
        self._failure, self._is_committed = None, True

    async def _commit_writes(self, *, in_order: bool) -> None:
        dispatcher, _ = self._require_open()
        self._is_over = True
        self._allow_for()
        await self._look_up_deleted_ranges(dispatcher)
        if not self._writes.operations:  # it only deletes ranges, and they are empty
            await self._confirm_reads(in_order=in_order)
            return
        parts = await self._parts(dispatcher, self._writes.operations)
        large_size = await self._size_if_large(parts)
        if large_size is None and in_order:
            size = size_of(parts.values())
            large_size = size if needs_reservations(dispatcher, parts, size) else None
        deadline_s = self._context[1]
        if self._writes.keeps_ttl:
            await require_versioned_rules(dispatcher, deadline_s, "keep_ttl")
        if dispatcher.loop.time() > deadline_s:
            raise too_slow_error()
        if large_size is None:
            self._has_sent_writes = True
            await self._commit_parts(parts, in_order=in_order)
            return
        run = LargeCommit(self._core, dispatcher, parts, self._deadline, len(self._prefix))
        await run.split()
        self._has_sent_writes, self._two_phase = True, run
        await run.run(large_size, in_order=in_order)

    async def _parts(
        self, dispatcher: Dispatcher, writes: Iterable[tuple[int, bytes, bytes]]
    ) -> dict[PartitionId, TxnPart]:
        """Returns each partition's share of `writes`, with the conditions that all keys and ranges
        read are unchanged."""
        parts: dict[PartitionId, TxnPart] = {}

        def part_of(key: bytes) -> TxnPart:
            partition = dispatcher.partition_of(key)
            return parts.get(partition) or parts.setdefault(partition, TxnPart())

        comparisons = chain(starmap(compare_unchanged, self._read_set.items()), self._conditions)
        await in_turns(comparisons, lambda each: part_of(each.key).comparisons.append(each))
        self._ranges.add_to(parts, dispatcher.partitions)
        await in_turns(writes, lambda each: part_of(each[1]).add(*each))
        return parts

    async def _size_if_large(self, parts: TxnParts) -> TxnSize | None:
        """Returns the size of a large transaction, or None if each part gets one log entry.

        Raises InvalidArgument beyond a limit.
        """
        size = size_of(parts.values())
        self._allow_for(more_bytes=size.bytes)
        dispatcher, deadline_s = self._context
        prefix_bytes = len(self._prefix)
        return size if await is_large(dispatcher, parts, size, prefix_bytes, deadline_s) else None

    async def _commit_parts(self, parts: TxnParts, *, in_order: bool) -> None:
        """Commits `parts`: a single partition with one log entry, several by two-phase commit."""
        dispatcher, deadline_s = self._context
        if len(parts) == 1:
            (part,) = parts.values()
            await self._commit_single_partition(part, dispatcher, deadline_s)
            return
        require_two_phase_commit(dispatcher)
        core, prefix_bytes = self._core, len(self._prefix)
        run = TwoPhaseCommit(
            dispatcher, core.random, parts, deadline_s, core.cleanups, prefix_bytes
        )
        self._two_phase = run
        await run.commit(in_order=in_order)

    async def _confirm_reads(self, *, in_order: bool) -> None:
        """Ends the transaction without writing anything.

        Raises TransactionConflict unless all reads were valid at a single point in time.
        """
        self._is_over = True
        self._allow_for()
        dispatcher, _ = self._context
        # A refused commit may still hold the keys that it was to write.
        await self.wait_until_applied()
        states: set[tuple[int, int]] = set()
        changed = await self._find_changed_key(states)
        if changed is not None:
            raise changed_key_error(changed)
        has_only_keys = not self._ranges and not self._conditions
        if has_only_keys and (len(states) <= 1 or None not in self._read_set.values()):
            return
        # A key that is absent, or not in a range, may have been created and deleted between two
        # reads. Only a commit through the partitions, or a snapshot, can confirm the reads.
        parts = await self._parts(dispatcher, ())
        large_size, prefix_bytes = await self._size_if_large(parts), len(self._prefix)
        if large_size is not None and await confirm_in_snapshot(
            self._core, parts, self._deadline, prefix_bytes
        ):
            return
        try:
            await self._commit_parts(parts, in_order=in_order)
        except OutcomeUnknown:
            problem = "the reads of the transaction could not be confirmed in time"
            raise not_applied_error(dispatcher, problem) from None

    async def wait_until_applied(self) -> None:
        """After the commit, waits until all partitions have applied it, or until the timeout.

        Reads need no such wait. It makes watches deliver the transaction's writes before any later
        write to the same partition. After a failed commit, it waits until the keys are unlocked.
        """
        if self._two_phase is not None and not self._two_phase.intents_released.done():
            await self._two_phase.wait_until_resolved()

    @property
    def _context(self) -> DispatcherAndDeadline:
        """The dispatcher and the deadline, available even after the transaction has ended."""
        dispatcher = self._dispatcher or self._require_open()[0]
        return dispatcher, self._deadline.of_request(dispatcher.loop)

    async def changed(self) -> bytes | None:
        """Returns a key that has changed since the transaction read it, or None.

        Keys that were read only as part of a range are not checked.
        """
        return None if self._dispatcher is None else await self._find_changed_key(set())

    async def _find_changed_key(self, states: set[tuple[int, int]]) -> bytes | None:
        """Implements `changed`. Adds the partitions and revisions of the rereads to `states`."""
        for keys in slices_of(list(self._read_set), _READ_KEYS):
            dispatcher, deadline_s = self._context
            found = {key: self._read_set[key] for key in keys}
            changed = await find_changed_key(dispatcher, found, deadline_s, states)
            if changed is not None:
                return self._strip_prefix(changed)
        return None

    async def _conflicting_key(self) -> bytes | None:
        """Returns the changed key that made the commit fail with a conflict; None if unknown."""
        if len(self._read_set) == 1 and not self._ranges and not self._conditions:
            return self._strip_prefix(*self._read_set)
        try:
            return await self.changed()
        except KVStoreError:
            return None  # this failure does not alter the outcome: nothing was applied

    async def _commit_single_partition(
        self, part: TxnPart, dispatcher: Dispatcher, deadline_s: float
    ) -> None:
        """Commits a single-partition transaction with one log entry."""
        dispatcher._check_open()
        argument = encode_transaction(part.transaction)
        _, encoded_result = await dispatcher.write(
            OperationKind.TRANSACTION, part.key, argument, deadline_s
        )
        result = decode_branch_result(encoded_result)
        if result.branch is Branch.ELSE:
            raise changed_key_error(await self._conflicting_key())
        if result.branch is Branch.FAILED:
            key = self._strip_prefix(part.key_at(result.position))
            raise rejection_error(f"key {key!r}", decode_change_result(result.body))
