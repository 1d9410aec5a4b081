"""The engine on RocksDB: the only importer of rocksdict.

The write-ahead log of RocksDB is off: the commit log has every write until `flush` made it durable
here. A batch goes into one memtable as a whole, and memtables reach the disk in order. So a crash
always leaves a prefix of the batches.

What to know of rocksdict 0.3.29: `write` and iterators hold the GIL, `get` of a list and `flush`
release it; options of a column family are forgotten on reopen unless handed in again; options
handed to a single call are built anew each time; an iterator ends at a damaged block as at the end
of the data, and only `status()` tells the two apart; the iterators of a snapshot do not know of it
(its point reads do), but any iterator shows what there was when it was made; an iterator does not
keep the options alive in which its bound stands; `set_iterate_lower_bound` sets the upper bound.

On a full disk a flush or compaction fails, and from then on every write and flush fails with the
same error. RocksDB looks every five seconds for room for a memtable, and recovers by a flush of its
own. `flush` gets in its way meanwhile, and should come rarely.

From all else, such as a quota or too many open files, RocksDB does not recover by itself. Its data
in memory can still be read, and are in the commit log. So writes are refused as on a full disk, and
EngineStopped asks for the engine to be opened anew once it would find room.
"""

from __future__ import annotations

import contextlib
import os
from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from itertools import groupby
from typing import Final
from weakref import WeakSet

from rocksdict import (
    AccessType,
    BlockBasedIndexType,
    BlockBasedOptions,
    BottommostLevelCompaction,
    Cache,
    CompactOptions,
    DataBlockIndexType,
    DbClosedError,
    DBCompressionType,
    Options,
    Rdict,
    RdictIter,
    ReadOptions,
    SstFileWriter,
    WriteOptions,
)
from rocksdict import WriteBatch as NativeBatch

from kvstore.errors import (
    CorruptionError,
    InvariantViolation,
    KVStoreError,
    ResourceExhausted,
)
from kvstore.storage.engine.empty_ranges import RANGES_MAX, EmptyRanges
from kvstore.storage.engine.engine import EnginePage, EngineStopped, WriteBatch
from kvstore.storage.engine.garbage import TableFile
from kvstore.storage.engine.keys import is_data_key, section_of
from kvstore.storage.engine.reclaimer import Reclaimer, free_bytes_at
from kvstore.storage.engine.rocks_errors import Recovery, opening_error, operating_error
from kvstore.storage.engine.rocks_pages import PageReader

FLUSH_BYTES: Final = 32 << 20
"""Four flushes are merged at once into all of a level that they touch, be they large or small."""
MEMTABLES_PER_FLUSH: Final = 4
"""An insert into a small memtable misses the processor's cache less often, and takes half the time.
Each further one costs reads another look."""
MEMTABLE_BYTES: Final = FLUSH_BYTES // MEMTABLES_PER_FLUSH
MEMTABLES_MAX: Final = 3 * MEMTABLES_PER_FLUSH
BLOCK_CACHE_BYTES: Final = 32 << 20

_VIEW_PARTS_MAX: Final = 16
_DELETED_MAX: Final = 2048
"""After so many deletes the engine looks for runs of tombstones, which takes a few milliseconds."""
_DELETED_MIN: Final = 16
"""It looks in the partitions that had at least so many of these deletes."""
_FOLDER_MODE: Final = 0o700
_BLOOM_BITS_PER_KEY: Final = 10
_METADATA_BLOCK_BYTES: Final = 4096
_MEMTABLE_BLOOM_RATIO: Final = 0.025
_ARENA_BLOCK_BYTES: Final = 512 << 10
_TABLE_FILE_BYTES: Final = 32 << 20
_LEVEL_BASE_BYTES: Final = 128 << 20
_OPEN_FILES_MAX: Final = 1000
_LEVEL0_SLOWDOWN_FILES: Final = 32
_LEVEL0_STOP_FILES: Final = 64
_INFO_LOG_BYTES_MAX: Final = 2 << 20
_INFO_LOGS_MAX: Final = 4
_MANIFEST_BYTES_MAX: Final = 16 << 20


class RocksBatch:
    """See WriteBatch. `put` is the native method where possible: a batch is on the hot path."""

    __slots__ = ("deleted_keys", "deleted_ranges", "native", "put", "put_keys")

    def __init__(self, *, lists_puts: bool) -> None:
        self.native = native = NativeBatch(raw_mode=True)
        self.deleted_keys: list[bytes] = []
        self.deleted_ranges: list[tuple[bytes, bytes]] = []
        self.put_keys: list[bytes] | None = None
        """The keys that were put, if the batch `lists_puts`."""
        self.put: Callable[[bytes, bytes], None] = native.put
        if lists_puts:
            self.put_keys = []
            self.put = _listing(native.put, self.put_keys.append)

    def delete(self, key: bytes, /) -> None:
        """See WriteBatch."""
        self.native.delete(key)
        self.deleted_keys.append(key)

    def delete_range(self, start: bytes, end: bytes, /) -> None:
        """See WriteBatch."""
        if start > end:
            raise ValueError(f"range {start!r} to {end!r} ends before it starts")
        self.native.delete_range(start, end)
        self.deleted_ranges.append((start, end))

    def __len__(self) -> int:
        return len(self.native)

    def size_in_bytes(self) -> int:
        """See WriteBatch."""
        return self.native.size_in_bytes()


def _listing(
    put: Callable[[bytes, bytes], None], note: Callable[[bytes], None]
) -> Callable[[bytes, bytes], None]:
    def put_and_note(key: bytes, value: bytes) -> None:
        put(key, value)
        note(key)

    return put_and_note


class RocksView:
    """See EngineView: iterators, which RocksDB keeps as of the moment in which they were made.

    There is one for each of the `parts` of the range. No keys are between the parts.
    """

    def __init__(
        self, engine: RocksEngine, database: Rdict, parts: list[tuple[bytes, bytes]]
    ) -> None:
        self._engine = engine
        self._parts = parts
        # They have to live as long as the iterators: they own the bounds.
        self._options = [_range_options(end) for _, end in parts]
        self._iterators: list[RdictIter] | None = [database.iter(each) for each in self._options]

    def scan(
        self,
        start: bytes,
        end: bytes | None = None,
        *,
        limit: int,
        bytes_max: int,
        keys_only: bool = False,
        reverse: bool = False,
    ) -> EnginePage:
        """See EngineView."""
        if self._engine.is_closed or self._iterators is None:
            raise InvariantViolation("a view was used after it or its engine was closed")
        reader = PageReader(limit=limit, bytes_max=bytes_max, keys_only=keys_only, reverse=reverse)
        places = range(len(self._parts))
        try:
            for place in reversed(places) if reverse else places:
                low, high = self._parts[place]
                until = None if end is None or end >= high else end
                if start < high and (end is None or low < end) and not reader.more:
                    reader.read(self._iterators[place], max(start, low), until)
        except Exception as problem:
            raise self._engine.error(problem) from problem.with_traceback(None)
        return reader.page

    def close(self) -> None:
        """See EngineView."""
        self._iterators = None


class RocksEngine:
    """See Engine. `path` is a folder that holds nothing else; it is made where it is missing.

    With `read_only` nothing is written to the engine's own files, and `write` raises OSError; but
    rocksdict rewrites its configuration beside them (`read_only.open_read_only` copes).

    With `reserve_bytes`, the free space that the node keeps on the disk, a thread gives back the
    space of deleted keys until the engine is closed.

    Opening raises ConfigurationError when the folder is in use or cannot be read by this version,
    and CorruptionError when its files are damaged.
    """

    def __init__(
        self, path: str, *, read_only: bool = False, reserve_bytes: int | None = None
    ) -> None:
        self._path = path
        self._closed = False
        self._wants_reopening = False
        self._recovery = Recovery(path, FLUSH_BYTES, _write_table)
        # An engine is open as long as there is an iterator.
        self._views: WeakSet[RocksView] = WeakSet()
        options = _options()
        access = AccessType.read_only() if read_only else AccessType.read_write()
        try:
            if not read_only:
                _close_to_others(path)
            database = Rdict(path, options, {"default": options}, access)
        except Exception as problem:
            raise opening_error(path, problem) from problem
        write_options = WriteOptions()
        # The stub has a method where there is a property.
        write_options.disable_wal = True  # type: ignore[method-assign, assignment]
        # A stalled write holds the GIL, and with it the event loop and its heartbeats: it is
        # refused instead, and made again later.
        write_options.no_slowdown = True
        database.set_write_options(write_options)
        self._database = database
        # The stub says what get gives for one key; for a list of keys it is a list.
        self._get: Callable[[list[bytes]], list[bytes | None]] = database.get  # type: ignore[assignment]
        self._write: Callable[[NativeBatch], None] = database.write
        self._empty = EmptyRanges()
        self._compacted: deque[tuple[bytes, bytes]] = deque(maxlen=RANGES_MAX)
        """Ranges that have lost their tombstones since the last scan. Jumps gain nothing there."""
        self._deleted: list[bytes] = []
        """The keys that were deleted since the last `_find_tombstones`."""
        self._reclaimer: Reclaimer | None = None
        if reserve_bytes is not None:
            self._reclaimer = Reclaimer(self, partial(free_bytes_at, path), reserve_bytes)
            self._reclaimer.start()

    def get_many(self, keys: list[bytes]) -> list[bytes | None]:
        """See Engine."""
        try:
            return self._get(keys)
        except Exception as problem:
            raise self.error(problem) from problem

    def scan(
        self,
        start: bytes,
        end: bytes | None,
        *,
        limit: int,
        bytes_max: int,
        keys_only: bool = False,
        reverse: bool = False,
    ) -> EnginePage:
        """See Engine."""
        reader = PageReader(limit=limit, bytes_max=bytes_max, keys_only=keys_only, reverse=reverse)
        try:
            self._read(reader, start, end)
        except Exception as problem:
            raise self.error(problem) from problem.with_traceback(None)
        return reader.page

    def _read(self, reader: PageReader, start: bytes, end: bytes | None) -> None:
        if end is None:
            reader.read(self._database.iter(), start)
            return
        if self._closed:  # also where no iterator is needed
            raise DbClosedError
        while self._compacted:
            self._empty.forget(*self._compacted.popleft())
        reader.read_around(self._empty, self._iterator, start, end)

    @contextlib.contextmanager
    def _iterator(self, end: bytes, skipped_max: int) -> Iterator[RdictIter]:
        options = _range_options(end, skipped_max)  # owns the bound, so it outlives the iterator
        yield self._database.iter(options)

    def view(self, start: bytes, end: bytes) -> RocksView:
        """See Engine."""
        # A view cannot record the tombstones that it meets, so scans look for those at its ends.
        with contextlib.suppress(CorruptionError):  # the view raises it when it gets that far
            self.scan(start, end, limit=1, bytes_max=0, keys_only=True)
            self.scan(start, end, limit=1, bytes_max=0, keys_only=True, reverse=True)
        try:
            view = RocksView(self, self._database, self._empty.parts(start, end, _VIEW_PARTS_MAX))
        except Exception as problem:
            raise self.error(problem) from problem
        self._views.add(view)
        return view

    def new_batch(self) -> RocksBatch:
        """See Engine."""
        return RocksBatch(lists_puts=len(self._empty) > 0)

    def write(self, batch: WriteBatch) -> None:
        """See Engine."""
        if not isinstance(batch, RocksBatch):
            raise TypeError("a batch is written by the engine that made it")
        if batch.put_keys is not None:
            self._empty.note_puts(batch.put_keys)
        elif len(self._empty):  # a scan has found the first range since the batch was made
            self._empty.clear()
        try:
            self._write(batch.native)
        except Exception as problem:
            raise self._write_error(problem) from problem
        if self._reclaimer is not None:
            self._reclaimer.note(batch.deleted_keys, batch.deleted_ranges)
        self._deleted += batch.deleted_keys
        if len(self._deleted) >= _DELETED_MAX:
            self._find_tombstones()

    def _find_tombstones(self) -> None:
        """Scans where many keys were just deleted. The runs of tombstones are then recorded piece
        by piece, and the first reader after a large deletion does not have to walk over all."""
        deleted, self._deleted = sorted(filter(is_data_key, self._deleted)), []
        for prefix, group in groupby(deleted, section_of):
            keys = list(group)
            if len(keys) >= _DELETED_MIN:
                with contextlib.suppress(KVStoreError, OSError):  # the write itself has succeeded
                    self.scan(
                        prefix, keys[-1] + b"\0", limit=1, bytes_max=0, keys_only=True, reverse=True
                    )

    def flush(self) -> None:
        """See Engine."""
        try:
            self._database.flush()
        except Exception as problem:
            raise self._write_error(problem) from problem
        if self._wants_reopening:
            raise EngineStopped(
                f"the engine in {self._path} has to be opened anew: after a full disk, it does not"
                " give back the space of deleted keys otherwise"
            )

    def ask_to_reopen(self) -> None:
        """See Compactable."""
        self._wants_reopening = True

    def table_files(self) -> list[TableFile]:
        """See Compactable."""
        return [
            TableFile(
                level=file["level"],
                first=file["start_key"],
                last=file["end_key"],
                size=file["size"],
                entries=file["num_entries"],
                tombstones=file["num_deletions"],
            )
            for file in self._database.live_files()
        ]

    def compact(self, start: bytes, end: bytes) -> None:
        """See Compactable. May run in another thread, like `flush`."""
        options = CompactOptions()
        options.set_exclusive_manual_compaction(False)
        # Otherwise a file that is moved to the deepest level as it is keeps its tombstones.
        options.set_bottommost_level_compaction(BottommostLevelCompaction.force_optimized())
        self._wants_reopening = False
        errors = self.number("background-errors")
        self.flush()
        self._database.compact_range(start, end, options)
        if self.number("background-errors") > errors:  # rocksdict drops the status
            raise ResourceExhausted(f"a compaction failed; the file LOG in {self._path} says why")
        self._compacted.append((start, end))

    def approximate_bytes(self) -> int:
        """See Engine."""
        return self.number("live-sst-files-size") + self.number("cur-size-all-mem-tables")

    def close(self) -> None:
        """See Engine."""
        if not self._closed:
            self._closed = True
            if self._reclaimer is not None:
                self._reclaimer.stop(partial(self._database.cancel_all_background, False))
            for view in list(self._views):
                view.close()
            try:
                self._database.close()
            except Exception as problem:
                error = self.error(problem)
                # It tries to flush, which is not promised: the commit log has it all. Nor is it
                # news that the engine is damaged: compactions have failed, and so does every write.
                # Once the reclaimer is interrupted, RocksDB refuses that flush, too.
                is_expected = isinstance(error, (ResourceExhausted, CorruptionError))
                if not is_expected and "Shutdown in progress" not in str(problem):
                    raise error from problem

    @property
    def is_closed(self) -> bool:
        """Whether `close` was called."""
        return self._closed

    def number(self, name: str, /) -> int:
        """See Engine."""
        try:
            return self._database.property_int_value(f"rocksdb.{name}") or 0
        except Exception as problem:
            raise self.error(problem) from problem

    def _write_error(self, problem: Exception) -> Exception:
        """As `error`, for what RocksDB met when it last wrote."""
        error = self.error(problem)
        if isinstance(error, ResourceExhausted) and self._recovery.is_over(str(problem)):
            return EngineStopped(
                f"the engine in {self._path} has to be opened anew: it has room again, and does not"
                f" get over what it met: {problem}"
            )
        return error

    def error(self, problem: Exception) -> Exception:
        """The exception to raise for one out of rocksdict, whose text alone tells its kind."""
        message = str(problem)
        if isinstance(problem, DbClosedError):
            return InvariantViolation("the engine was used after it was closed")
        if type(problem) is not Exception:
            return problem  # a mistake of the caller, such as a key that is not bytes
        if "already consumed" in message:
            return InvariantViolation("a batch is written once")
        return operating_error(self._path, message)


def _write_table(path: str) -> None:
    writer = SstFileWriter(Options(raw_mode=True))
    writer.open(path)
    writer[b"key"] = b"value"
    writer.finish()


def _close_to_others(path: str) -> None:
    """Makes the folder if it is missing, and closes it to other users: RocksDB lets everybody read
    its files. Leaves a folder of another user as it is."""
    os.makedirs(path, _FOLDER_MODE, exist_ok=True)
    with contextlib.suppress(PermissionError):
        os.chmod(path, _FOLDER_MODE)


def _range_options(end: bytes | None, skipped_max: int = 0) -> ReadOptions:
    options = ReadOptions()
    options.set_max_skippable_internal_keys(skipped_max)
    if end is not None:
        # Not only a comparison saved: without it, the iterator walks on through deleted keys.
        options.set_iterate_upper_bound(end)
    return options


def _options() -> Options:
    options = Options(raw_mode=True)
    options.create_if_missing(True)
    options.set_paranoid_checks(True)
    _bound_memory(options)
    _bound_stalls(options)
    _bound_files(options)
    return options


def _bound_memory(options: Options) -> None:
    """At most MEMTABLES_MAX × MEMTABLE_BYTES + BLOCK_CACHE_BYTES, and what open files take."""
    table = BlockBasedOptions()
    table.set_block_cache(Cache(BLOCK_CACHE_BYTES))
    # Inside the cache, or they would grow with the data, outside any bound.
    table.set_cache_index_and_filter_blocks(True)
    table.set_pin_l0_filter_and_index_blocks_in_cache(True)
    table.set_bloom_filter(_BLOOM_BITS_PER_KEY, False)
    # In parts, and not whole: those of one file are larger than a data block by a hundred times,
    # and the cache is cut into shards of half a MiB, out of which they would push each other.
    table.set_index_type(BlockBasedIndexType.two_level_index_search())
    table.set_partition_filters(True)
    table.set_metadata_block_size(_METADATA_BLOCK_BYTES)
    table.set_pin_top_level_index_and_filter(True)
    table.set_data_block_index_type(DataBlockIndexType.binary_and_hash())
    options.set_block_based_table_factory(table)
    options.set_write_buffer_size(MEMTABLE_BYTES)
    # A memtable counts a block at once, which the node reports as data.
    options.set_arena_block_size(_ARENA_BLOCK_BYTES)
    options.set_max_write_buffer_number(MEMTABLES_MAX)
    options.set_min_write_buffer_number_to_merge(MEMTABLES_PER_FLUSH)
    # One write of large values can fill a memtable many times over: it does not wait for others.
    options.set_db_write_buffer_size(FLUSH_BYTES)
    # Before each write comes a read that mostly finds nothing in the memtables.
    options.set_memtable_prefix_bloom_ratio(_MEMTABLE_BLOOM_RATIO)
    options.set_memtable_whole_key_filtering(True)
    options.set_max_open_files(_OPEN_FILES_MAX)


def _bound_stalls(options: Options) -> None:
    """A write that would stall is refused (`no_slowdown`), and the round has to be repeated.

    So the triggers are far above what compaction reaches when it keeps up at all. Writes are then
    refused only while all memtables are full, until one is flushed.
    """
    options.set_max_background_jobs(2)
    options.set_level_zero_slowdown_writes_trigger(_LEVEL0_SLOWDOWN_FILES)
    options.set_level_zero_stop_writes_trigger(_LEVEL0_STOP_FILES)


def _bound_files(options: Options) -> None:
    options.set_compression_type(DBCompressionType.lz4())
    options.set_level_compaction_dynamic_level_bytes(True)
    options.set_target_file_size_base(_TABLE_FILE_BYTES)
    options.set_max_bytes_for_level_base(_LEVEL_BASE_BYTES)
    # Written back bit by bit, so that the commit log's sync does not wait behind a whole file.
    options.set_bytes_per_sync(1 << 20)
    options.set_max_manifest_file_size(_MANIFEST_BYTES_MAX)
    options.set_max_log_file_size(_INFO_LOG_BYTES_MAX)
    options.set_keep_log_file_num(_INFO_LOGS_MAX)
    options.set_stats_dump_period_sec(0)
    options.set_stats_persist_period_sec(0)
