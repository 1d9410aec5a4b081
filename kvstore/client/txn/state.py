"""The state of an interactive transaction, which buffers its writes until the commit.

The client turns a transaction's `delete_range` into single deletes, so watches, fencing tokens and
permissions need no special case.
"""

from __future__ import annotations

from asyncio import ensure_future, sleep
from collections.abc import Callable, Iterable
from contextlib import suppress
from copy import copy
from itertools import chain, starmap
from typing import TYPE_CHECKING, Any, Final

from kvstore.client.consistency import Receipt
from kvstore.client.dispatch.core import ClientCore, DispatcherAndDeadline
from kvstore.client.dispatch.levels import fresh_limits, require_support, require_versioned_rules
from kvstore.client.interrupts import is_interrupt
from kvstore.client.lock_records import is_lock_record, without_locks
from kvstore.client.rights import may_read
from kvstore.client.scan.ranges import ScanRange
from kvstore.client.txn.calling_thread import NO_THREAD
from kvstore.client.txn.compare import (
    compare_unchanged,
    compare_value,
    find_changed_key,
    read_record,
    read_records,
    read_ttl_ms,
    revision_of,
)
from kvstore.client.txn.key_queue import KeyQueueTurn
from kvstore.client.txn.large.large_commit import LargeCommit
from kvstore.client.txn.large.pieces import TxnSize, is_large, needs_reservations, size_of
from kvstore.client.txn.large.snapshot_check import confirm_in_snapshot
from kvstore.client.txn.pacing import SLICE_KEYS, TxnDeadline, in_turns, slices_of
from kvstore.client.txn.parts import TxnPart, TxnParts
from kvstore.client.txn.range_reads import (
    RangePage,
    RangeReads,
    bounds_of,
    range_up_to,
    read_pages,
    records_in,
)
from kvstore.client.txn.rejections import explain_rejection
from kvstore.client.txn.retries import REJECTION_ERRORS
from kvstore.client.txn.two_phase import (
    TwoPhaseCommit,
    changed_key_error,
    require_two_phase_commit,
    too_slow_error,
    unconfirmed_error,
)
from kvstore.client.txn.write_buffer import WriteBuffer
from kvstore.cluster.ids import PartitionId
from kvstore.cluster.levels import LARGE_TRANSACTIONS, LEVEL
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
    Fenced,
    InvalidArgument,
    KVStoreError,
    OutcomeUnknown,
    PermissionDenied,
    TransactionConflict,
    ValueTooLarge,
)
from kvstore.operations.operation import WRITE_TYPES, Write, not_a_write_error, rejection_error
from kvstore.operations.transaction import encode_operation

if TYPE_CHECKING:
    from kvstore.client.base import ClientBase
    from kvstore.client.dispatch.dispatcher import Dispatcher
    from kvstore.codec.change import Fence

_READ_KEYS: Final = 4 * SLICE_KEYS
"""The number of keys that a transaction requests at a time."""


class TxnState:
    """What one attempt of a transaction has read and will write, and its commit.

    A transaction and its views share one state. All keys here include the prefix of their view.
    """

    def __init__(
        self,
        client: ClientBase[Any],
        fence: Fence | None,
        timeout_s: float | None,
        turn: KeyQueueTurn | None,
        deadline: TxnDeadline | None,
    ) -> None:
        self._core: ClientCore = client._core
        self._prefix = client._prefix
        """The prefix of the client that began the transaction. Errors show keys without it."""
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
        self._is_committed = False
        self._failure: Exception | None = None
        """The error of a failed commit, or OutcomeUnknown while the commit is in flight."""
        self._turn = turn
        self.waits_in_doubt: Callable[[], bool] | None = None
        """For `Dispatcher.wait_in_doubt`, on the write that decides the transaction."""
        self.wanted_primary: tuple[bytes, int] | None = None
        """A key of the partition that should decide, and that part's `ordered_writes`."""
        self._two_phase: TwoPhaseCommit | None = None
        """The last two-phase commit of the transaction, if any."""
        self.needs_ticket = client._needs_tickets
        """False once this attempt or an earlier one has a ticket (dispatch/tickets.py)."""
        self.thread = NO_THREAD
        """The thread in which `read_one` and the commit may start."""

    def __repr__(self) -> str:
        state = "over" if self._is_over else "open"
        done = f"{len(self._read_set)} keys read, {len(self._writes.operations)} writes"
        return f"<AsyncTransaction, {state}: {done}>"

    async def begin(self) -> None:
        """Connects, and starts the transaction's timeout."""
        if self._dispatcher is not None:
            raise InvalidArgument(
                "the transaction has begun already; call `kv.begin()` again for another one"
            )
        self.begin_with(*await self._core.begin(self._timeout_s))

    def begin_with(self, dispatcher: Dispatcher, deadline_s: float) -> None:
        """Begins the transaction on a client that is connected."""
        self._dispatcher, self._deadline.end_s = dispatcher, deadline_s
        self._first_limits = dispatcher.routing.limits

    @property
    def may_start_here(self) -> bool:
        """Whether `read_one` and the commit may start in the current thread.

        The key queues belong to the event loop, and so do the map refreshes of an old cluster.
        """
        dispatcher = self._dispatcher
        if dispatcher is None or not dispatcher.is_started or self._turn:
            return False
        return self.thread.is_current and dispatcher.routing.map.level >= LARGE_TRANSACTIONS

    @property
    def now_s(self) -> float:
        """The time on the event loop's clock."""
        return (self._dispatcher or self._require_open()[0]).loop.time()

    async def has_limit_risen(self, problem: BaseException | None) -> bool:
        """Returns whether `problem` refuses a value under a limit that has since risen."""
        if self._dispatcher is None or not isinstance(problem, ValueTooLarge):
            return False
        return await fresh_limits(self._dispatcher, self._deadline.end_s) != self._first_limits

    def end(self) -> TwoPhaseCommit | None:
        """Refuses further reads and writes, and returns the two-phase commit, if any."""
        self._is_over = True
        return self._two_phase

    # --- reads

    def record_of(self, key: bytes) -> Record | None:
        """Returns the committed record of `key`, which must have been read."""
        return self._read_set[key]

    def value_of(self, key: bytes) -> bytes | None:
        """Returns the value of `key`, which must have been read, after the buffered writes."""
        return self._writes.value_of(key, self._read_set[key])

    def has_read(self, key: bytes) -> bool:
        """Implements `RunningAttempt.has_read`."""
        return not self._is_over and (key in self._read_set or self._ranges.covers(key))

    async def ttl(self, full: bytes) -> float | None:
        """Implements `AsyncTransaction.ttl`."""
        await self.read_one(full)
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

    def expect(self, full: bytes, seen: Record | bytes | None) -> None:
        """Implements `AsyncTransaction.expect`."""
        limits = self._require_open()[0].routing.limits
        limits.check_key(full)
        if isinstance(seen, bytes):
            limits.check_value(seen)
            self._conditions += compare_value(full, seen)
        elif seen is not None and not isinstance(seen, Record):
            raise InvalidArgument(
                f"seen must be a Record, bytes or None, not {type(seen).__name__}; `get_record` "
                "of the client returns a record, and `encode` the bytes of a value"
            )
        elif revision_of(self._read_set.setdefault(full, seen)) != revision_of(seen):
            self._conditions.append(compare_unchanged(full, seen))

    async def scan(self, key_range: ScanRange, *, skips_locks: bool) -> list[tuple[bytes, bytes]]:
        """Returns the keys and values in `key_range`, with the buffered writes applied.

        Also records the range, so that the commit validates it.
        """
        self._require_open()
        start, end = bounds_of(key_range)
        if key_range.is_empty or start >= end:
            return []
        await self._queue_for([start])
        pages = await self._read_pages(key_range, skips_locks=skips_locks)
        stored = dict(records_in(pages))
        written = [key for key in self._writes.keys_between(start, end) if key not in stored]
        rows: list[tuple[bytes, bytes]] = []
        try:
            for count, key in enumerate(sorted([*stored, *written], reverse=key_range.reverse), 1):
                if not count % SLICE_KEYS:
                    await sleep(0)
                value = self._writes.value_of(key, stored.get(key))
                if value is not None and not (skips_locks and is_lock_record(key, value)):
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

    async def _read_pages(
        self, key_range: ScanRange, *, skips_locks: bool = False
    ) -> list[RangePage]:
        await self.thread.leave()
        dispatcher, deadline_s = self._context
        await require_versioned_rules(dispatcher, deadline_s, "a range in a transaction")
        self._range_starts.append(key_range.start)

        def is_listed(key: bytes, record: Record) -> bool:
            is_skipped = skips_locks and is_lock_record(key, record.value)
            return key not in self._writes and not is_skipped

        return await read_pages(dispatcher, key_range, is_listed, self._deadline)

    async def read_one(self, key: bytes) -> None:
        """Reads `key`, unless it was read before."""
        self._require_open()[0].routing.limits.check_key(key)
        if key not in self._read_set:
            self._allow_for(1)
            await self._queue_for([key])
            dispatcher, deadline_s = self._require_open()
            dispatcher._check_open()
            calls = self.thread.calls_or(dispatcher)
            self._keep({key: await read_record(calls, key, deadline_s)})

    async def read(self, wanted: Iterable[bytes]) -> None:
        """Reads those of the `wanted` keys that were not read yet."""
        limits, keys = self._require_open()[0].routing.limits, list[bytes]()

        def add(key: bytes) -> None:
            limits.check_key(key)
            if key not in self._read_set:
                keys.append(key)

        await in_turns(wanted, add)
        if keys:
            self._allow_for(len(keys))
            await self._queue_for(keys[:SLICE_KEYS])
        for some in slices_of(keys, _READ_KEYS):
            dispatcher, deadline_s = self._require_open()
            self._keep(await read_records(dispatcher, some, deadline_s))

    def _keep(self, records: dict[bytes, Record | None]) -> None:
        """Adds `records` to the reads that the commit validates. Raises InvalidArgument if another
        task or thread has begun the commit, which may have missed them."""
        if not self._is_over:
            for key, record in records.items():
                self._read_set.setdefault(key, record)  # of two concurrent reads, keep the first
                self._read_bytes += 0 if record is None else len(record.value)
        self._require_open()

    def _allow_for(self, more_keys: int = 0, more_bytes: int = 0) -> None:
        """Extends the deadline, if it may grow, for the transaction's size and that much more."""
        ranges, writes = self._ranges.totals, len(self._writes.operations)
        keys = len(self._read_set) + len(self._conditions) + ranges.keys + writes
        self._deadline.allow_for(keys + more_keys, self._read_bytes + ranges.size + more_bytes)

    async def _queue_for(self, keys: list[bytes]) -> None:
        """Before a read of `keys`, waits for a ticket if their nodes are overloaded. Before the
        first read, also waits for this client's other transactions on these keys."""
        if self._dispatcher is not None and self._dispatcher.delays.reports:
            await self._take_ticket(map(self._dispatcher.partition_of, keys))
        is_first = not self._read_set and not self._ranges
        if self._turn is not None and is_first and self._turn.is_contended(keys):
            await self.thread.leave()
            await self._turn.wait_for_turn(keys, self._context[1])

    async def _take_ticket(self, partitions: Iterable[int]) -> None:
        """Waits for a ticket if the transaction has none, and `partitions` are overloaded."""
        dispatcher, deadline_s = self._context
        if self.needs_ticket and dispatcher.delays.overloaded():
            await self.thread.leave()
            if await dispatcher.tickets.admit(sorted(set(partitions)), deadline_s):
                self.needs_ticket = False

    def _strip_prefix(self, key: bytes) -> bytes:
        """Returns `key` without the client's prefix."""
        return key[len(self._prefix) :]

    # --- writes

    def add(self, prefix: bytes, operation: Write[Any]) -> None:
        """Buffers `operation`, whose key lacks `prefix`."""
        dispatcher, _ = self._require_open()
        if not isinstance(operation, WRITE_TYPES):
            raise not_a_write_error(operation)
        limits = dispatcher.routing.limits
        self._writes.add(*encode_operation(prefix, operation, self._fence, limits), limits)

    def delete_range(self, key_range: ScanRange) -> None:
        """Buffers the delete of `key_range`."""
        dispatcher, _ = self._require_open()
        first, last = bounds_of(key_range)
        if first < last:
            self._writes.delete_range(first, last, dispatcher.routing.limits)

    async def _look_up_deleted_ranges(self, dispatcher: Dispatcher) -> None:
        """Reads the ranges of `delete_range`, and adds a delete for each stored key.

        The locks that the client holds stay, with their queues.
        """
        for start, end in self._writes.deleted_ranges:
            pages = await self._read_pages(ScanRange(start, None if end == KEYS_END else end))
            self._ranges.add(pages)
            stored = (key for key, _record in records_in(pages) if key not in self._writes.by_key)
            keys = without_locks(stored, self._core.keys_in_use.locks())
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
                "the transaction is over, or has not begun; its reads and writes belong in the "
                "function passed to `run`, or inside `async with kv.begin() as txn:`"
            )
        return self._dispatcher, self._deadline.of_request(self._dispatcher.loop)

    async def commit(self, *, in_order: bool = False) -> None:
        """Implements `AsyncTransaction.commit`."""
        if not self._may_commit:
            raise InvalidArgument(
                "`run` commits the transaction when its function returns; do not call `commit` "
                "there. To commit by hand, use `kv.begin()`"
            )
        if self._failure is not None:
            raise self._failure
        if self._is_committed:
            return
        dispatcher, _ = self._require_open()
        self._failure = OutcomeUnknown(
            "the commit was cancelled, or is still under way; the transaction may take effect"
        )
        try:
            if self._writes:
                await self._commit_writes(in_order=in_order)
            else:
                await self.confirm_reads(in_order=in_order)
        except Exception as problem:
            if not is_interrupt(problem):
                self._failure = copy(problem)  # without the traceback, which refers to this object
            is_last_conflict = self._turn is None and isinstance(problem, TransactionConflict)
            if is_last_conflict or isinstance(problem, REJECTION_ERRORS):
                self.earn_ticket()
            raise
        self._failure, self._is_committed = None, True
        if dispatcher.delays.reports:
            self.earn_ticket()

    def earn_ticket(self) -> None:
        """Records that the nodes have served the transaction, whether or not they committed it."""
        dispatcher = self._dispatcher
        if dispatcher is None or not dispatcher.delays.reports:
            return
        partitions = dispatcher.partitions_of(self.used_keys[:SLICE_KEYS])
        if len(partitions) == 1 and not (self._read_set or self._ranges):
            return  # a single write needs no ticket
        earning = partitions, self._deadline.end_s, self._core.checked_timeout_s(self._timeout_s)
        if self.thread.is_current:
            with suppress(RuntimeError):  # another thread has closed the client
                dispatcher.loop.call_soon_threadsafe(dispatcher.tickets.earn, *earning)
        else:
            dispatcher.tickets.earn(*earning)

    async def commit_attempt(self, *, in_order: bool) -> None:
        """Commits an attempt of `run`, which the user's function must not do itself."""
        self._may_commit = True
        await self.commit(in_order=in_order)

    async def _commit_writes(self, *, in_order: bool) -> None:
        dispatcher, _ = self._require_open()
        self._is_over = True
        self._allow_for()
        await self._look_up_deleted_ranges(dispatcher)
        if not self._writes.operations:  # it only deletes ranges, and they are empty
            await self.confirm_reads(in_order=in_order)
            return
        parts = await self._parts(dispatcher, self._writes.operations)
        if dispatcher.delays.reports and len(parts) > 1:
            await self._take_ticket(parts)
        large_size = await self._size_if_large(parts)
        if large_size is None and in_order:
            size = size_of(parts.values())
            large_size = size if needs_reservations(dispatcher, parts, size) else None
        deadline_s = self._context[1]
        if dispatcher.routing.map.level < LEVEL:
            calls = self.thread.calls_or(dispatcher)
            await require_support(calls, deadline_s, self._writes.changes())
        if dispatcher.loop.time() > deadline_s:
            raise too_slow_error()
        try:
            if large_size is None:
                await self._commit_parts(parts, in_order=in_order)
            else:
                await self._commit_large(parts, large_size, in_order=in_order)
        except REJECTION_ERRORS as problem:
            await self._confirm_rejection(problem, parts, in_order=in_order)
            raise

    async def _confirm_rejection(
        self, problem: KVStoreError, parts: TxnParts, *, in_order: bool
    ) -> None:
        """Raises TransactionConflict unless the write that failed with `problem` fails at a moment
        at which all reads hold. May raise a newer error of that write.

        Enforces invariant T7 of docs/internals/protocols.md.
        """
        key = None if self._two_phase is None else self._two_phase.rejected_key
        if key is None or not (self._read_set or self._ranges or self._conditions):
            return
        has_revisions = not (self._ranges or self._conditions or None in self._read_set.values())
        # Unchanged revisions held throughout, and an outdated fencing token stays outdated.
        is_explained = has_revisions or isinstance(problem, Fenced)
        if not is_explained and await may_read(self._core, key, self._context[1]):
            dispatcher, deadline_s = self._context
            with suppress(PermissionDenied):  # the user may only write the key
                record = await read_record(dispatcher, key, deadline_s)
                part = parts[dispatcher.partition_of(key)]
                causes, problem = explain_rejection(part, key, record, len(self._prefix))
                self._conditions.extend(causes)
        self.wanted_primary = key, 0  # a lock on the key would turn rejections into conflicts
        await self.confirm_reads(in_order=in_order)
        raise problem from None

    async def _commit_large(self, parts: TxnParts, size: TxnSize, *, in_order: bool) -> None:
        dispatcher, _ = self._context
        await self.thread.leave()
        run = LargeCommit(self._core, dispatcher, parts, self._deadline, len(self._prefix))
        run.waits_in_doubt = self.waits_in_doubt
        await run.split()
        self._two_phase = run
        await run.run(size, in_order=in_order)

    async def _parts(
        self, dispatcher: Dispatcher, writes: Iterable[tuple[int, bytes, bytes]]
    ) -> dict[PartitionId, TxnPart]:
        """Returns each partition's share of `writes`, with the conditions that all keys and ranges
        read are unchanged."""
        parts: dict[PartitionId, TxnPart] = {}

        def part_of(key: bytes) -> TxnPart:
            partition = dispatcher.partition_of(key)
            return parts.get(partition) or parts.setdefault(partition, TxnPart())

        reads = self._read_set.copy()  # see `_keep`
        comparisons = chain(starmap(compare_unchanged, reads.items()), self._conditions)
        await in_turns(comparisons, lambda each: part_of(each.key).comparisons.append(each))
        self._ranges.add_to(parts, dispatcher.partitions)
        await in_turns(writes, lambda each: part_of(each[1]).add(*each))
        if self.wanted_primary is not None:
            key, ordered_writes = self.wanted_primary
            if part := parts.get(dispatcher.partition_of(key)):
                part.comes_last, part.ordered_writes = True, ordered_writes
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

    async def _commit_parts(
        self, parts: TxnParts, *, in_order: bool, is_retry: bool = False
    ) -> None:
        """Commits `parts`: a single partition with one log entry, several by two-phase commit."""
        dispatcher, deadline_s = self._context
        if len(parts) == 1:
            (part,) = parts.values()
            await self._commit_single_partition(part, dispatcher, deadline_s)
            return
        await self.thread.leave()
        require_two_phase_commit(dispatcher)
        run = TwoPhaseCommit(self._core, dispatcher, parts, deadline_s, len(self._prefix))
        self._two_phase, run.waits_in_doubt = run, self.waits_in_doubt
        try:
            await run.commit(in_order=in_order)
        except TransactionConflict:
            if not run.had_old_start_index or is_retry:
                raise
            await run.wait_until_resolved()
            if self.now_s >= deadline_s:
                raise
            await self._commit_parts(parts, in_order=in_order, is_retry=True)

    async def confirm_reads(self, *, in_order: bool) -> None:
        """Ends the transaction without writing anything.

        Raises TransactionConflict unless all reads were valid at a single point in time.
        """
        self._is_over = True
        await self.thread.leave()
        self._allow_for()
        dispatcher, _ = self._context
        # A refused commit may still hold the keys that it was to write.
        await self.wait_until_applied()
        responses = await self._reread()
        has_only_keys = not self._ranges and not self._conditions
        if has_only_keys and (len(responses) <= 1 or None not in self._read_set.values()):
            return
        # If the partition keeps its revision through a second reread, all keys had their values
        # between the two.
        states = _states_of(responses)
        if has_only_keys and len(states) == 1 and _states_of(await self._reread()) == states:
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
            raise unconfirmed_error(dispatcher) from None

    async def _reread(self) -> list[Receipt]:
        """Rereads the keys, and returns a receipt for each response. Raises TransactionConflict if
        a key has changed."""
        responses: list[Receipt] = []
        changed = await self._find_changed_key(responses)
        if changed is not None:
            raise changed_key_error(changed)
        return responses

    async def wait_until_applied(self) -> None:
        """Implements `AsyncTransaction.wait_until_applied`."""
        if self._two_phase is not None and not self._two_phase.intents_released.done():
            await self._two_phase.wait_until_resolved()

    async def wait_until_ranges_unlocked(self) -> None:
        """Waits until the attempt's ranges no longer block the writes of the next attempt."""
        if self._ranges:
            await self.wait_until_applied()

    @property
    def has_writes(self) -> bool:
        """Whether the attempt has buffered a write."""
        return bool(self._writes)

    @property
    def used_keys(self) -> list[bytes]:
        """The keys that the attempt has read or will write, and its ranges' start keys."""
        deleted = [start for start, _end in self._writes.deleted_ranges]
        return [*self._read_set, *self._writes.by_key, *self._range_starts, *deleted]

    @property
    def _context(self) -> DispatcherAndDeadline:
        """The dispatcher and the deadline, available even after the transaction has ended."""
        dispatcher = self._dispatcher or self._require_open()[0]
        return dispatcher, self._deadline.of_request(dispatcher.loop)

    async def changed(self) -> bytes | None:
        """Implements `AsyncTransaction.changed`."""
        return None if self._dispatcher is None else await self._find_changed_key(None)

    async def _find_changed_key(self, responses: list[Receipt] | None) -> bytes | None:
        """Implements `changed`. Appends the receipts of the rereads to `responses`."""
        for keys in slices_of(list(self._read_set), _READ_KEYS):
            dispatcher, deadline_s = self._context
            found = {key: self._read_set[key] for key in keys}
            changed = await find_changed_key(dispatcher, found, deadline_s, responses)
            if changed is not None:
                return self._strip_prefix(changed)
        return None

    async def _conflicting_key(self) -> bytes | None:
        """Returns the changed key that made the commit fail with a conflict; None if unknown."""
        if len(self._read_set) == 1 and not self._ranges and not self._conditions:
            return self._strip_prefix(*self._read_set)
        await self.thread.leave()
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
        calls = self.thread.calls_or(dispatcher)
        response = calls.write(OperationKind.TRANSACTION, part.key, argument, deadline_s)
        if self.waits_in_doubt is not None:
            dispatcher.wait_in_doubt(ensure_future(response), self.waits_in_doubt)
        _, encoded_result = await response
        result = decode_branch_result(encoded_result)
        if result.branch is Branch.ELSE:
            raise changed_key_error(await self._conflicting_key())
        if result.branch is Branch.FAILED:
            key = self._strip_prefix(part.key_at(result.position))
            raise rejection_error(f"key {key!r}", decode_change_result(result.body))


def _states_of(responses: list[Receipt]) -> set[tuple[int, int]]:
    return {(each.partition, each.revision) for each in responses}
