"""Finds the reads of committed entries that would wait for a slow disk, before they are applied.

The applier then raises `NotCached` and changes nothing. Its caller has threads bring the records
into the block cache (replica/disk/read_ahead.py), and applies the same entries afterwards. None
of this changes an entry's result.

The block cache may be too small for all records of an entry. So each record is read again on the
event loop as soon as it is cached, and kept for the applier. It stays current, because the
partition applies nothing in between.
"""

from collections import deque
from collections.abc import Sequence
from typing import Final

from kvstore.cluster.ids import GroupId
from kvstore.codec.change import decode_change
from kvstore.codec.command import ALL_LOCKS, TRANSACTION_KINDS, Command, OperationKind
from kvstore.codec.steps import checks_ranges, decode_resolve, transaction_in
from kvstore.codec.transaction import (
    RANGE_BYTES_MAX,
    RANGE_KEYS_MAX,
    PartitionTransaction,
    RangeCheck,
    Subject,
)
from kvstore.server.storage.apply.header_cache import HeaderCache
from kvstore.server.storage.state.partition_state import PartitionState

KEPT_BYTES_MAX: Final = 8 << 20
"""The limit on the records that are kept for the entries of one partition."""
_FEW_RANGES: Final = 4
_FEW_RANGE_KEYS: Final = 256
"""Checks of so few ranges and keys are not read ahead, unless the disk is known to be slow."""
_SMALL_TRANSACTION_BYTES: Final = 512
_PAGE_BYTES: Final = 1 << 20


class NotCached(Exception):
    """Raised instead of applying entries whose records are on a slow disk."""

    def __init__(self, reads: dict[GroupId, ColdReads]) -> None:
        super().__init__("entries wait for the disk")
        self.reads: Final = reads
        """What to read first, for each partition that cannot be applied yet."""


class ColdReads:
    """The keys and ranges to read before the next entries of one partition are applied."""

    def __init__(
        self,
        state: PartitionState,
        keys: list[bytes],
        headers: HeaderCache | None,
        ranges: Sequence[RangeCheck] = (),
    ) -> None:
        """With `headers`, the entries take the fast apply path, which needs no values."""
        self.keys: Final = keys
        """The engine keys that are not cached."""
        self._state = state
        self._headers = headers
        self._kept_bytes = 0
        self._ranges = deque([(each.start, each.end, each.count + 1) for each in ranges])
        self._range_keys = self._range_bytes = 0

    def keep(self, keys: list[bytes]) -> None:
        """Keeps the records of the engine keys `keys`, which are cached now, for the applier."""
        state = self._state
        if self._headers is not None:
            self._headers.read(state.engine, self._headers.load(keys))
            return
        prefix = state.data_prefix
        own = [key[len(prefix) :] for key in keys if key.startswith(prefix)]
        for first in range(0, len(own), state.keys_per_read):
            if self._kept_bytes >= KEPT_BYTES_MAX:
                return
            some = own[first : first + state.keys_per_read]
            for key, record in zip(some, state.get_many(some), strict=True):
                self._kept_bytes += len(record or b"")
                if self._kept_bytes <= KEPT_BYTES_MAX:
                    state.prefetched[key] = record

    def keep_cached(self, keys: list[bytes]) -> None:
        """Keeps the records of those engine keys among `keys` that need no read from disk."""
        cold = set(self.keys)
        self.keep([key for key in keys if key not in cold])

    def finish(self) -> None:
        """Lets the applier go on, even if some records have dropped out of the cache again."""
        self._state.is_prefetched = True

    @property
    def has_pages(self) -> bool:
        """Whether some of the ranges that the entries check have not been read."""
        is_enough = self._range_keys > RANGE_KEYS_MAX or self._range_bytes > RANGE_BYTES_MAX
        return bool(self._ranges) and not is_enough

    def read_page(self) -> None:
        """Reads the next page of the checked ranges, which brings it into the block cache."""
        start, end, count = self._ranges.popleft()
        prefix = self._state.data_prefix
        page = self._state.engine.scan(
            prefix + start, prefix + end, limit=min(count, RANGE_KEYS_MAX), bytes_max=_PAGE_BYTES
        )
        self._range_keys += len(page.keys)
        self._range_bytes += sum([len(each) for each in page.values])
        if page.more and len(page.keys) < count:
            after = page.keys[-1][len(prefix) :] + b"\0"
            self._ranges.appendleft((after, end, count - len(page.keys)))


def cold_headers(
    state: PartitionState, keys: list[bytes], headers: HeaderCache
) -> ColdReads | None:
    """Returns what the fast apply path would have to read from a slow disk, if anything.

    `keys` are the engine keys whose headers are not in `headers`.
    """
    cold = state.engine.uncached(b"", keys)
    return ColdReads(state, cold, headers) if cold else None


def cold_records(state: PartitionState, commands: Sequence[Command | None]) -> ColdReads | None:
    """Returns what the general apply path would have to read from a slow disk, if anything."""
    if not _may_be_cold(state, commands):
        return None
    footprint = _Footprint(state, commands)
    cold, ranges = footprint.uncached(), footprint.ranges
    if (
        not state.engine.is_disk_slow
        and len(ranges) <= _FEW_RANGES
        and sum([each.count for each in ranges]) <= _FEW_RANGE_KEYS
    ):
        ranges = []
    if not cold and not ranges:
        return None
    reads = ColdReads(state, cold, None, ranges)
    if cold:
        reads.keep_cached([state.data_prefix + key for key in dict.fromkeys(footprint.keys)])
    return reads


def uncached_records(state: PartitionState, commands: Sequence[Command]) -> list[bytes]:
    """Returns the engine keys that the general apply path would have to read from a slow disk."""
    return _Footprint(state, commands).uncached() if _may_be_cold(state, commands) else []


def _may_be_cold(state: PartitionState, commands: Sequence[Command | None]) -> bool:
    """Returns whether it is worth decoding the transactions in `commands` to find all their reads.

    A fast disk is only sampled, and one key of each small transaction is enough for that.
    """
    if state.engine.is_disk_slow:
        return True
    keys: list[bytes] = []
    for command in commands:
        if command is None:
            continue
        keys += command.keys
        for position, kind in enumerate(command.kinds):
            argument = command.arguments[position]
            if kind in TRANSACTION_KINDS:
                if len(argument) > _SMALL_TRANSACTION_BYTES or checks_ranges(kind, argument):
                    return True
            elif kind == OperationKind.RESOLVE:
                intent = state.intents.first_of(decode_resolve(argument).id)
                keys += () if intent is None else intent.claims.written
    return bool(state.engine.uncached(state.data_prefix, keys)) or state.engine.is_disk_slow


class _Footprint:
    """Collects the keys, ranges and fences that commands may read when they are applied."""

    def __init__(self, state: PartitionState, commands: Sequence[Command | None]) -> None:
        self._state = state
        self._changes: list[bytes] = []
        self._holders: list[bytes] = []
        self.keys: list[bytes] = []
        self.ranges: list[RangeCheck] = []
        for command in commands:
            if command is not None:
                self._add(command)

    def uncached(self) -> list[bytes]:
        """Returns the engine keys of those keys and fences that are on a slow disk."""
        state = self._state
        cold = state.engine.uncached(state.data_prefix, self.keys)
        if state.engine.is_disk_slow:
            locks = self._locks()
            cold += state.engine.uncached(state.fence_key(b""), locks)
            named = {ALL_LOCKS, *self.keys}
            cold += state.engine.uncached(
                state.data_prefix, [lock for lock in locks if lock not in named]
            )
        return cold

    def _add(self, command: Command) -> None:
        self.keys += command.keys
        for kind, argument in zip(command.kinds, command.arguments, strict=True):
            if kind == OperationKind.CHANGE:
                self._changes.append(argument)
            elif kind == OperationKind.RESOLVE:
                intent = self._state.intents.first_of(decode_resolve(argument).id)
                if intent is not None:
                    self._add_transaction(intent.step.transaction)
            elif (transaction := transaction_in(kind, argument)) is not None:
                self._add_transaction(transaction)
                self.ranges += transaction.ranges

    def _add_transaction(self, transaction: PartitionTransaction) -> None:
        self.keys += transaction.keys()
        self._holders += [
            each.key for each in transaction.comparisons if each.subject is Subject.HOLDER
        ]
        for branch in (transaction.then, transaction.otherwise):
            if OperationKind.CHANGE in branch.kinds:
                operations = zip(branch.kinds, branch.arguments, strict=True)
                self._changes += [each for kind, each in operations if kind == OperationKind.CHANGE]

    def _locks(self) -> list[bytes]:
        """Returns the locks whose fencing tokens and keys the commands compare."""
        fences = [decode_change(each).fence for each in self._changes]
        locks = [*self._holders, *[fence.lock for fence in fences if fence is not None]]
        return [*dict.fromkeys(locks), ALL_LOCKS] if locks else []
