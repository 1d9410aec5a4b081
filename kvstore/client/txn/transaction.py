"""Interactive transactions, which read immediately and buffer their writes until the commit."""

from __future__ import annotations

from asyncio import Future
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, Self

from kvstore.client.dispatch.core import Begun, Core
from kvstore.client.levels import require_versioned_rules
from kvstore.client.txn.compare import (
    changed_key,
    parts_read,
    read_records,
    read_ttl_ms,
)
from kvstore.client.txn.key_queue import Turn
from kvstore.client.txn.parts import Part, Parts, check_limits
from kvstore.client.txn.transaction_writes import TransactionWrites
from kvstore.client.txn.two_phase import TwoPhase, not_applied, require_level
from kvstore.client.values import ByKey, V
from kvstore.codec.change import ChangeStatus, Mutation, changed_value, decode_answer, keeps_expiry
from kvstore.codec.command import OperationKind
from kvstore.codec.record import Record
from kvstore.codec.transaction import (
    Branch,
    change_of,
    decode_transaction_answer,
    encode_transaction,
)
from kvstore.errors import (
    DeadlineExceeded,
    InvalidArgument,
    KVStoreError,
    OutcomeUnknown,
    TransactionConflict,
)
from kvstore.operations import Append, Delete, Increment, Put, Touch
from kvstore.operations.arguments import as_bytes
from kvstore.operations.operation import Write, refusal
from kvstore.operations.transaction import encoded_operation

if TYPE_CHECKING:
    from kvstore.client.dispatch.dispatcher import Dispatcher
    from kvstore.client.view import ClientView
    from kvstore.codec.change import Fence


class AsyncTransaction(TransactionWrites[V]):
    """Reads and writes that take effect atomically. `AsyncClient.run` and `begin` create it.

    Reads see the earlier writes of the same transaction. Writes are buffered until the commit, so
    they return nothing. Keys may be in any partitions.
    """

    def __init__(
        self,
        client: ClientView[V],
        fence: Fence | None,
        timeout_s: float | None,
        turn: Turn | None = None,
    ) -> None:
        """Called by `AsyncClient.begin` and `run`. `run` passes a `turn` to queue for keys."""
        self._client = client
        self._core: Core = client._core
        self._fence = fence
        self._timeout_s = timeout_s
        self._begun: Begun | None = None
        self._found: dict[bytes, Record | None] = {}
        """The records read from the cluster, by key."""
        self._writes: list[tuple[OperationKind, bytes, bytes]] = []
        self._mine: dict[bytes, list[Mutation]] = {}
        """The buffered writes, by key."""
        self._is_over = False
        self._may_commit = turn is None
        """False while the function passed to `run` is running."""
        self._has_sent_writes = False
        self._is_committed = False
        self._failure: Exception | None = None
        """The error of a failed commit, or OutcomeUnknown while the commit is in flight."""
        self._turn = turn
        self._is_free: Future[None] | None = None
        """Completes when the transaction's intents are released. None if it never had any."""

    def __repr__(self) -> str:
        state = "over" if self._is_over else "open"
        done = f"{len(self._found)} keys read, {len(self._writes)} writes"
        return f"<{type(self).__name__}, {state}: {done}>"

    async def __aenter__(self) -> Self:
        if self._begun is not None:
            raise InvalidArgument(
                "the transaction has begun already; call `kv.begin()` again for another one"
            )
        self._begun = await self._core.begin(self._timeout_s)
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_error: object) -> None:
        if kind is None:
            await self.commit()
        self._is_over = True

    # --- reads

    async def get(self, key: bytes | str) -> V | None:
        """Returns the value of `key`, or None."""
        return (await self.get_many([key])).get(as_bytes("key", key))

    async def get_many(self, keys: Iterable[bytes | str]) -> ByKey[V]:
        """Returns a dict of the values of `keys`, in the given order. Absent keys are omitted."""
        named = await self._read_named(keys)
        values: ByKey[V] = ByKey()
        for name, full in named.items():
            value = self._client._as_value(name, self._present(full))
            if value is not None:
                values[name] = value
        return values

    async def get_many_records(self, keys: Iterable[bytes | str]) -> ByKey[Record]:
        """Returns a dict of the committed records of `keys`. Absent keys are omitted.

        The records do not show the transaction's own writes, which have no revisions yet.
        """
        named = await self._read_named(keys)
        records = {name: self._found[full] for name, full in named.items()}
        return ByKey({name: record for name, record in records.items() if record is not None})

    async def ttl(self, key: bytes | str) -> float | None:
        """Returns the remaining TTL of `key` in seconds, or None if the key does not expire.

        Returns 0.0 if the key does not exist. A TTL that the transaction sets starts at the commit.
        """
        (full,) = (await self._read_named([key])).values()
        record = self._found[full]
        if self._present(full) is None:
            return 0.0
        value, setter = None if record is None else record.value, None
        for change in self._mine.get(full, ()):
            if value is None or not keeps_expiry(change):
                setter = change
            value = changed_value(change, value)[1]
        if setter is not None:
            return None if setter.ttl_ms is None else setter.ttl_ms / 1000
        if record is None or not record.expiry_ms:
            return None
        dispatcher, deadline_s = self._open()
        return await read_ttl_ms(dispatcher, full, deadline_s) / 1000

    async def _read_named(self, keys: Iterable[bytes | str]) -> dict[bytes, bytes]:
        """Reads the `keys` that are not known yet. Maps each key to its form with the prefix."""
        if isinstance(keys, bytes | str):
            raise InvalidArgument(f"keys must be a list or another iterable, not {keys!r}")
        named = {as_bytes("key", key): self._client._full(key) for key in keys}
        await self._read([full for full in named.values() if full not in self._found])
        return named

    async def _read(self, keys: Iterable[bytes]) -> None:
        dispatcher, deadline_s = self._open()
        for key in keys:
            dispatcher.routing.limits.check_key(key)
        wanted = list(keys)
        if not wanted:
            return
        if self._turn is not None and not self._found and self._turn.is_wanted(wanted):
            now_s = dispatcher.loop.time()
            await self._turn.take(wanted, now_s + (deadline_s - now_s) / 2)
        records = await read_records(dispatcher, wanted, deadline_s)
        self._open()  # another task may have committed meanwhile, without validating these reads
        for key, record in records.items():
            self._found.setdefault(key, record)  # of two concurrent reads, keep the first

    @property
    def _keys(self) -> list[bytes]:
        """All keys that were read or will be written, including the client's prefix."""
        return [*self._found, *self._mine]

    def _present(self, key: bytes) -> bytes | None:
        """Returns the value of `key` after the buffered writes. Raises if a write would fail."""
        record = self._found[key]
        value = None if record is None else record.value
        for change in self._mine.get(key, ()):
            answer, value = changed_value(change, value)
            if answer.status not in (ChangeStatus.DONE, ChangeStatus.ABSENT):
                raise refusal(f"key {self._named(key)!r}", answer)
        return value

    def _named(self, key: bytes) -> bytes:
        """Returns `key` without the client's prefix."""
        return key[len(self._client._prefix) :]

    # --- writes

    def do(self, operation: Write[Any]) -> None:
        """Adds a Put, Delete, Increment, Append or Touch to the transaction."""
        dispatcher, _ = self._open()
        prefix = self._client._prefix
        if not isinstance(operation, Put | Delete | Increment | Append | Touch):
            raise InvalidArgument(
                "operation must be a Put, Delete, Increment, Append or Touch, "
                f"not {type(operation).__name__}"
            )
        written = encoded_operation(prefix, operation, self._fence, dispatcher.routing.limits)
        self._writes.append(written)
        kind, key, argument = written
        self._mine.setdefault(key, []).append(change_of(kind, argument))

    # --- commit

    def _open(self) -> Begun:
        if self._is_committed:
            raise InvalidArgument(
                "the transaction is over and has committed; this call is no part of it"
            )
        if self._begun is None or self._is_over:
            raise InvalidArgument(
                "the transaction is over; its reads and writes belong into the function that `run` "
                "is given, or into `async with kv.begin() as txn:`"
            )
        return self._begun

    async def commit(self, *, in_order: bool = False) -> None:
        """Commits now, instead of at the end of the `begin` block.

        Raises TransactionConflict if a key that was read has changed, or is about to. A transaction
        commits only once: a second call, and the end of the block, report the same outcome. Inside
        a function passed to `run`, the call raises InvalidArgument; return from the function
        instead.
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
        self._open()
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
        dispatcher, deadline_s = self._open()
        self._is_over = True
        parts = parts_read(dispatcher, self._found)
        for written in self._writes:
            parts.setdefault(dispatcher.partition_of(written[1]), Part()).add(*written)
        check_limits(parts, dispatcher.routing.limits, len(self._client._prefix))
        if any(change.keeps_ttl for changes in self._mine.values() for change in changes):
            await require_versioned_rules(dispatcher, deadline_s, "keep_ttl")
        if dispatcher.loop.time() > deadline_s:
            raise DeadlineExceeded(
                "the transaction took longer than its timeout; nothing was applied. Give it a "
                "larger `timeout_s`, or move slow work out of it"
            )
        self._has_sent_writes = True
        await self._send(parts, in_order=in_order)

    async def _send(self, parts: Parts, *, in_order: bool) -> None:
        dispatcher, deadline_s = self._context
        if len(parts) == 1:
            (part,) = parts.values()
            await self._commit_here(part, dispatcher, deadline_s)
            return
        require_level(dispatcher)
        core, cut = self._core, len(self._client._prefix)
        run = TwoPhase(dispatcher, core.random, parts, deadline_s, core.endings, cut)
        self._is_free = run.is_free
        await run.commit(in_order=in_order)

    async def _confirm_reads(self, *, in_order: bool) -> None:
        """Ends the transaction without writing anything.

        Raises TransactionConflict unless all reads were valid at a single point in time.
        """
        self._is_over = True
        dispatcher, deadline_s = self._context
        states: set[tuple[int, int]] = set()
        changed = await changed_key(dispatcher, self._found, deadline_s, states)
        if changed is not None:
            raise _has_changed(self._named(changed))
        if len(states) <= 1 or None not in self._found.values():
            return
        # An absent key may have been created and deleted between two reads. Only a commit through
        # the partitions can confirm the reads.
        parts = parts_read(dispatcher, self._found)
        check_limits(parts, dispatcher.routing.limits, len(self._client._prefix))
        try:
            await self._send(parts, in_order=in_order)
        except OutcomeUnknown:
            problem = "the reads of the transaction could not be confirmed in time"
            raise not_applied(dispatcher, problem) from None

    @property
    def _context(self) -> Begun:
        """The dispatcher and the deadline, available even after the transaction has ended."""
        return self._begun or self._open()

    async def changed(self) -> bytes | None:
        """Returns a key that has changed since the transaction read it, or None."""
        if self._begun is None:
            return None
        dispatcher, deadline_s = self._begun
        changed = await changed_key(dispatcher, self._found, deadline_s)
        return None if changed is None else self._named(changed)

    async def _surely_changed(self) -> bytes | None:
        """Returns the key behind a conflict that the partition reported, or None if unknown."""
        if len(self._found) == 1:
            return self._named(*self._found)
        try:
            return await self.changed()
        except KVStoreError:
            return None  # this failure does not alter the outcome: nothing was applied

    async def _commit_here(self, part: Part, dispatcher: Dispatcher, deadline_s: float) -> None:
        """Commits a single-partition transaction with one log entry."""
        dispatcher._check_open()
        argument = encode_transaction(part.transaction)
        _, answered = await dispatcher.write(
            OperationKind.TRANSACTION, part.key, argument, deadline_s
        )
        answer = decode_transaction_answer(answered)
        if answer.branch is Branch.ELSE:
            raise _has_changed(await self._surely_changed())
        if answer.branch is Branch.FAILED:
            key = self._named(part.keys[answer.position])
            raise refusal(f"key {key!r}", decode_answer(answer.body))


def _has_changed(key: bytes | None) -> TransactionConflict:
    what = "a key" if key is None else f"key {key!r}"
    return TransactionConflict(f"{what} has changed since it was read; nothing was applied", key)
