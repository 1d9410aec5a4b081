"""The reads and writes of one attempt at a transaction, by stored key.

Many commands may share the transaction. So the buffer keeps only the last write of each key, and
can undo the writes of a command that fails.
"""

import asyncio
import secrets
import time
from collections.abc import Callable, Iterable
from enum import Enum
from typing import Final, NamedTuple

from kvstore import (
    UNSET,
    AsyncSnapshot,
    AsyncTransaction,
    ConditionFailed,
    KVStoreError,
    Outcome,
    PermissionDenied,
    Put,
)
from kvstore.client import gateway_hooks
from kvstore.gateways.redis.core.layout import MARKER, ValueType, pack_value, unpack_value
from kvstore.gateways.redis.core.observers import ReadObserver, WriteMarks
from kvstore.gateways.redis.core.reads import (
    KEYS_PER_TURN,
    LARGE_BYTES_MIN,
    LARGE_KEYS_MIN,
    TransactionReads,
    key_changed_error,
)
from kvstore.gateways.redis.core.store import UserStore, ttl_s
from kvstore.gateways.redis.tree.ahead import PagesAhead
from kvstore.gateways.redis.tree.errors import BudgetExceeded
from kvstore.gateways.redis.tree.pages import PageBuffer
from kvstore.gateways.redis.tree.root import id_in_root

WRITTEN_KEYS_MAX: Final = 131_072
"""The cluster's limit for one transaction. The buffer checks it to stop a script early."""
_COMMANDS_PER_TURN: Final = 256
_TURN_TTL_MS: Final = 3_600_000
"""Outlasts any attempt, which would otherwise find the key of a turn absent again."""
MESSAGE_TTL_S: Final = 10
"""The TTL of a channel's key. It can be short, since subscribers use the change stream."""


class KeepTtl(Enum):
    """The type of `KEEP_TTL`."""

    KEEP_TTL = None


KEEP_TTL: Final = KeepTtl.KEEP_TTL
TtlMs = int | KeepTtl | None
"""A TTL in milliseconds, None for no TTL, or `KEEP_TTL` to keep the key's current TTL."""


class BufferedWrite(NamedTuple):
    """The value and TTL that a key will have after the commit. A value of None deletes the key."""

    value: bytes | None
    ttl_ms: TtlMs


Savepoint = tuple[int, int, int]
"""A state to which the buffer can return: its numbers of writes, messages and page edits."""


class TransactionBuffer:
    """Buffers the reads and writes of the Redis commands that share one kvstore transaction.

    The kvstore transaction begins only when the commands have run, in `commit`.
    """

    def __init__(
        self,
        store: UserStore,
        timeout_s: float,
        *,
        snapshot: AsyncSnapshot[bytes] | None = None,
        may_predict: bool = False,
        ahead: PagesAhead | None = None,
    ) -> None:
        """Begins an attempt that reads from `snapshot`, or else the current values.

        With `may_predict`, recent values are not read again. `ahead` has the pages that earlier
        attempts at the same commands have written ahead of their commits.
        """
        self.store = store
        self.now_ms = time.time_ns() // 1_000_000
        self.reads = TransactionReads(store, timeout_s, snapshot, may_predict)
        self.writes: dict[bytes, BufferedWrite] = {}
        self.pages = PageBuffer(self.reads, store.page_cache, ahead or PagesAhead(store.client))
        self.messages: list[tuple[bytes, bytes]] = []
        """The stored keys of channels, each with a message to publish."""
        self.turns: dict[bytes, None] = {}
        """The keys that were read, and that the commit changes if it has any other effect."""
        self.hits = 0
        """The keys that read-only commands have found. They count only if the attempt commits."""
        self.misses = 0
        self._fetches_left: int | None = None
        """In a trial run, how many more round trips it may make."""
        self._guessed: dict[bytes, None] = {}
        """In a trial run, the unknown keys that were taken as absent instead of being fetched."""
        self._earlier_guesses = 0
        """The number of guessed keys at the end of the last turn."""
        self.touched: dict[bytes, None] = {}
        """The keys that were read or written since `begin_job`."""
        self.tracked: ReadObserver | None = None
        """The request whose commands are running, if client tracking follows it."""
        self._writers: dict[bytes, dict[ReadObserver | None, None]] = {}
        """The writers of each key that such a request has written. None stands for any other."""
        self.written_bytes = 0
        """The memory of the buffered values, including overwritten ones that are not freed yet."""
        self._undo: list[tuple[bytes, BufferedWrite | None]] = []
        self._compacted_bytes = 0
        self._steps = 0
        self._commands = 0
        self.is_shared = False
        """Whether the commands come from several requests, so that their number says nothing."""

    def begin_job(self, touched: dict[bytes, None]) -> None:
        """Begins the commands of one connection. The keys that they use are added to `touched`."""
        self.touched = touched
        self.now_ms = time.time_ns() // 1_000_000

    # --- reading

    async def fetch(self, keys: Iterable[bytes], unpredicted: Iterable[bytes] = ()) -> None:
        """Reads the `keys` that are not buffered yet, in at most one round trip.

        The records of the keys `unpredicted` are read in any case, for their revisions.
        """
        reads = self.reads
        missing = [key for key in keys if key not in reads.values and key not in self.writes]
        if self._fetches_left == 0:
            return
        if missing := reads.predict(missing) + list(unpredicted):
            if self._fetches_left is not None:
                self._fetches_left -= 1
            await reads.fetch(missing)

    async def read(self, key: bytes) -> bytes | None:
        """Returns the value of the cluster key `key`, including buffered writes; None if absent."""
        self._steps += 1
        if not self._steps % KEYS_PER_TURN:
            await self._end_turn()
        self.touched[key] = None
        if (write := self.writes.get(key)) is not None:
            return write.value
        reads = self.reads
        if key not in reads.values:
            if self._fetches_left == 0:
                self._guessed[key] = None
                reads.is_large = reads.is_large or len(self._guessed) >= LARGE_KEYS_MIN
                return None
            await self.fetch([key])
        reads.used[key] = None
        return reads.values[key]

    async def _end_turn(self) -> None:
        """Lets other connections run. If a trial run finds no more keys, fetches the guessed ones.

        Otherwise a script that loops until one of them changes would never end.
        """
        await asyncio.sleep(0)
        if len(self._guessed) == self._earlier_guesses:
            await self._fetch_guessed()
        self._earlier_guesses = len(self._guessed)

    async def _fetch_guessed(self) -> None:
        if missing := [key for key in self._guessed if key not in self.reads.values]:
            if not all(map(self.store.rights.may_read, missing)):
                # Only a real run may ask, because a node logs the refusal as the user's attempt.
                raise PermissionDenied("a trial run has reached a key that the user may not read")
            await self.reads.fetch(missing)

    async def ttl_ms(self, key: bytes) -> int | None:
        """Returns the remaining TTL of the existing `key`, or None if it has no TTL."""
        if (write := self.writes.get(key)) is not None and write.ttl_ms is not KEEP_TTL:
            return write.ttl_ms
        return await self.reads.ttl_ms(key)

    def begin_trial(self, fetches: int) -> None:
        """Begins a trial run. After `fetches` round trips, it takes unknown keys as absent."""
        self._fetches_left = fetches

    def cancel_trial(self) -> bool:
        """Ends a trial run without a fetch. Returns whether it took any key as absent."""
        guessed, self._guessed, self._fetches_left = self._guessed, {}, None
        return bool(guessed)

    async def end_trial(self) -> bool:
        """Ends a trial run, and fetches the keys it took as absent. Returns whether all were."""
        await self._fetch_guessed()
        guessed, self._guessed, self._fetches_left = self._guessed, {}, None
        reads = self.reads
        if any(reads.values[key] is not None for key in guessed):
            return False
        reads.used.update(guessed)
        return True

    # --- writing

    def write(self, key: bytes, value: bytes | None, ttl_ms: TtlMs) -> None:
        """Buffers a put of `value`, or a delete if it is None. To keep a TTL, read the key
        first.
        """
        earlier = self.writes.get(key)
        if ttl_ms is KEEP_TTL:
            if earlier is not None:
                ttl_ms = earlier.ttl_ms
            elif self.reads.values.get(key) is None:
                ttl_ms = None
        if earlier is None and len(self.writes) >= WRITTEN_KEYS_MAX:
            raise BudgetExceeded(
                f"the command or transaction writes more keys than the limit of {WRITTEN_KEYS_MAX};"
                " nothing was applied. Split it into smaller ones"
            )
        if self.tracked is not None or key in self._writers:
            self._note_writer(key, is_first=earlier is None)
        self._undo.append((key, earlier))
        self.touched[key] = None
        self.writes[key] = BufferedWrite(value, ttl_ms)
        self.written_bytes += len(value or b"")

    def _note_writer(self, key: bytes, *, is_first: bool) -> None:
        if is_first:
            self._writers[key] = {}
        elif key not in self._writers:
            self._writers[key] = {None: None}
        self._writers[key][self.tracked] = None

    def savepoint(self) -> Savepoint:
        """Returns a marker of the writes so far, for `roll_back` and `written_since`."""
        return len(self._undo), len(self.messages), len(self.pages.edits)

    def written_since(self, savepoint: Savepoint) -> list[bytes]:
        """Returns the keys that were written since `savepoint`, in order."""
        return [key for key, _ in self._undo[savepoint[0] :]]

    def roll_back(self, savepoint: Savepoint) -> None:
        """Undoes the writes since `savepoint`."""
        writes, messages, page_edits = savepoint
        del self.messages[messages:]
        self.pages.roll_back(page_edits)
        while len(self._undo) > writes:
            key, earlier = self._undo.pop()
            self.written_bytes -= len(self.writes[key].value or b"")
            if earlier is None:
                del self.writes[key]
            else:
                self.writes[key] = earlier

    async def end_command(self, savepoint: Savepoint) -> None:
        """Does the housekeeping between commands. Savepoints after `savepoint` become invalid.

        Notices when the transaction has become large, frees memory, and lets other connections run.
        """
        self._commands += 1
        if len(self._undo) + len(self.messages) >= LARGE_KEYS_MIN or (
            self._commands >= LARGE_KEYS_MIN and not self.is_shared
        ):
            self.reads.is_large = True
        size = self.written_bytes + self.pages.budget.page_bytes
        if size >= LARGE_BYTES_MIN + self._compacted_bytes * 9 // 8:
            self._compact(savepoint)
        if not self._commands % _COMMANDS_PER_TURN:
            await asyncio.sleep(0)

    def _compact(self, savepoint: Savepoint) -> None:
        """Frees the values and pages that were written since `savepoint` and then overwritten."""
        first: dict[bytes, BufferedWrite | None] = {}
        for key, earlier in self._undo[savepoint[0] :]:
            if key not in first:
                first[key] = earlier
            elif earlier is not None:
                self.written_bytes -= len(earlier.value or b"")
        self._undo[savepoint[0] :] = first.items()
        self.pages.compact(savepoint[2])
        self._compacted_bytes = self.written_bytes + self.pages.budget.page_bytes
        if self._compacted_bytes >= LARGE_BYTES_MIN:
            self.reads.is_large = True

    # --- committing

    @property
    def has_effects(self) -> bool:
        """Whether there is anything to write or to publish."""
        return bool(self.writes or self.messages)

    async def commit(
        self, *, in_order: bool = False, waits_in_doubt: Callable[[], bool] = lambda: False
    ) -> None:
        """Commits the writes, or else confirms the reads. Raises TransactionConflict.

        A commit whose outcome is unknown outlasts its timeout while `waits_in_doubt` returns True.
        """
        if not self.has_effects:
            await self.reads.confirm(is_atomic=True, in_order=in_order)
            return
        for key in self.turns:
            self.write(key, secrets.token_bytes(8), _TURN_TTL_MS)
        try:
            write = self._commit_writes(in_order, waits_in_doubt)
            if (observer := self.store.observer) is None:
                await write
            else:
                writers = {key: list(self._writers.get(key, [None])) for key in self.writes}
                await observer.announce(write, writers)
        except KVStoreError as problem:
            if problem.outcome is Outcome.UNKNOWN:
                self.store.doubts.add(self.store.client, self.keys())
                self._tell_sweeper()
            raise
        self._remember_writes()
        self._tell_sweeper()

    def keys(self) -> list[bytes]:
        """Returns the keys that the commit checks, and then those that it writes."""
        return [*self.reads.used, *(key for key, _ in self.messages), *self.writes]

    async def _commit_writes(
        self, in_order: bool, waits_in_doubt: Callable[[], bool]
    ) -> WriteMarks:
        if self._is_single_put():
            return await self._commit_single_put(waits_in_doubt)
        kv_txn = await self.flush()
        gateway_hooks.wait_in_doubt(kv_txn, waits_in_doubt)
        await kv_txn.commit(in_order=in_order)
        self.pages.ahead.note_commit(kv_txn)
        return "" if self.store.observer is None else gateway_hooks.write_marks(kv_txn)

    def _is_single_put(self) -> bool:
        """Whether the transaction only gives a new value to the one key that it has read."""
        reads = self.reads
        if len(reads.used) != 1 or len(self.writes) != 1 or self.messages or self.pages.edits:
            return False
        ((key, (value, _ttl_ms)),) = self.writes.items()
        return key in reads.used and value is not None and value is not reads.values[key]

    async def _commit_single_put(self, waits_in_doubt: Callable[[], bool]) -> WriteMarks:
        """Commits the only write as a conditional put, which is cheaper than a transaction."""
        ((key, (value, ttl_ms)),) = self.writes.items()
        seen = self.reads.seen(key)
        revision = 0 if seen is None else UNSET if isinstance(seen, bytes) else seen.mod_revision
        put = Put(
            key,
            value or b"",
            None if ttl_ms is KEEP_TTL else ttl_s(ttl_ms),
            keep_ttl=ttl_ms is KEEP_TTL,
            if_revision=revision,
            if_value=seen if isinstance(seen, bytes) else UNSET,
        )
        client, timeout_s = self.store.client, self.reads.timeout_s
        try:
            new_revision = await gateway_hooks.apply_put(client, put, waits_in_doubt, timeout_s)
        except ConditionFailed:
            raise key_changed_error(key) from None
        return {key: new_revision}

    async def flush(self) -> AsyncTransaction[bytes]:
        """Returns a kvstore transaction with all reads and writes, which is ready to commit."""
        kv_txn = await self.reads.begin()
        await self.reads.add_to(kv_txn)
        if self.pages.edits:
            await self._flush_pages(kv_txn)
        for count, (key, (value, ttl_ms)) in enumerate(self.writes.items(), 1):
            if value is None:
                kv_txn.delete(key)
            elif ttl_ms is KEEP_TTL:
                kv_txn.put(key, value, keep_ttl=True)
            elif key in self.reads.used and value is self.reads.values[key]:
                kv_txn.touch(key, ttl_s(ttl_ms))
            else:
                kv_txn.put(key, value, ttl=ttl_s(ttl_ms))
            if not count % KEYS_PER_TURN:
                await asyncio.sleep(0)
        for key, message in self.messages:
            kv_txn.put(key, message, ttl=MESSAGE_TTL_S)
        gateway_hooks.decide_at(kv_txn, self.store.channels_key, len(self.messages))
        return kv_txn

    async def _flush_pages(self, kv_txn: AsyncTransaction[bytes]) -> None:
        for database in {edit.location.database for edit in self.pages.edits}:
            self.store.sweep_plans[database].note_pages()
        for place, old, new in await self.pages.flush(kv_txn):
            key = place.database + place.key
            write = self.writes[key]
            kind, payload = unpack_value(write.value or b"")
            if payload == old:
                self.writes[key] = write._replace(value=pack_value(kind, new))

    def _tell_sweeper(self) -> None:
        """Names the large collections that the commit has removed, or whose TTL may remove them."""
        plans, layout, values = self.store.sweep_plans, self.store.layout, self.reads.values
        used = {edit.id: edit.location.database for edit in self.pages.edits}
        for database in set(used.values()):
            plans[database].note_pages()
        kept: set[bytes] = set()
        for key, (value, ttl_ms) in self.writes.items():
            if key not in values:
                plans[layout.database_prefix_of(key)].note_blind_write(key)
            old, new = _collection_id(values.get(key)), _collection_id(value)
            if old or new:
                database = layout.database_prefix_of(key)
                used[old] = database
                kept.add(new)
                if new and isinstance(ttl_ms, int):
                    plans[database].suspect(new, ttl_ms / 1000)
                elif new and new != old and ttl_ms is KEEP_TTL:  # the sweeper asks for the TTL
                    plans[database].suspect(new)
        for each, database in used.items():
            if each and each not in kept:
                plans[database].suspect(each)

    def _remember_writes(self) -> None:
        recent = self.store.recent
        if self.reads.is_large:
            recent.clear()
            return
        if self.reads.has_predictions:
            recent.note_correct()
        for key, (value, ttl_ms) in self.writes.items():
            if ttl_ms is KEEP_TTL:
                recent.put_keeping_ttl(key, value)
            else:
                recent.put(key, value, ttl_ms)


def _collection_id(stored: bytes | None) -> bytes:
    """Returns the id of the collection in the value `stored`; empty unless it has pages."""
    if stored is None or not stored.startswith(MARKER):
        return b""
    kind, payload = unpack_value(stored)
    return b"" if kind is ValueType.STRING else id_in_root(payload)
