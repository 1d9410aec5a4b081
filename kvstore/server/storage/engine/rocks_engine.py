"""The RocksDB implementation of `Engine`, and the only module that imports rocksdict.

RocksDB's write-ahead log is off: the commit log keeps every write until `flush` has made it durable
here. A batch goes into one memtable as a whole, and memtables reach the disk in order, so a crash
always leaves a prefix of the batches.

Pitfalls of rocksdict 0.3.29:

- `write`, iterators and `get` of one key hold the GIL; `get` of a list and `flush` release it.
- `key_may_exist` reports an error as a missing key, and an index block that is not cached as an
  empty value. Its result serves only as a hint.
- The options of a column family are lost on reopening unless they are passed again.
- Options passed to a single call are rebuilt each time.
- An iterator stops at a damaged block as it does at the end of the data. Only `status()` tells the
  two apart.
- A snapshot's iterators ignore the snapshot, though its point reads do not. However, every iterator
  shows the data as of its creation.
- An iterator does not keep alive the options that own its bound.
- `set_iterate_lower_bound` sets the upper bound.
- `set_bytes_per_sync` has no effect: RocksDB is built without `sync_file_range`.

On a full disk a flush or compaction fails, and every later write and flush fails with the same
error. RocksDB checks every five seconds whether a memtable would fit, and then recovers with a
flush of its own. Calls to `flush` interfere with that, and should be rare meanwhile.

RocksDB does not recover automatically from other shortages, such as a quota or too many open files.
Its data in memory remains readable, and is also in the commit log. So writes are refused as on a
full disk, and once the shortage is over, EngineStopped asks for the engine to be reopened.

A write to RocksDB never blocks. By default RocksDB stalls fast writers, and its Python binding,
rocksdict, holds the GIL meanwhile. With `no_slowdown` RocksDB refuses the write instead, and the
node applies the entries at a later tick.

RocksDB's indexes and filters are split into 4 KiB blocks, and memtables are small. Split indexes
keep gets and puts fast with millions of keys, and 8 MiB memtables make puts faster without slowing
reads.
"""

import contextlib
import math
import os
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from itertools import groupby
from pathlib import Path
from time import monotonic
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

from kvstore.durable import make_directory
from kvstore.errors import (
    CorruptionError,
    InvariantViolation,
    KVStoreError,
    ResourceExhausted,
)
from kvstore.server.storage.engine.cache_probe import CacheProbe, LookUp
from kvstore.server.storage.engine.disk_latency import DiskLatency
from kvstore.server.storage.engine.empty_ranges import RANGES_MAX, EmptyRanges
from kvstore.server.storage.engine.engine import (
    EnginePage,
    EngineStopped,
    ShortScan,
    WriteBatch,
    no_short_scan,
)
from kvstore.server.storage.engine.garbage import TableFile
from kvstore.server.storage.engine.keys import is_data_key, keyspace_prefix_of
from kvstore.server.storage.engine.reclaimer import DeletedRange, Reclaimer, free_bytes_at
from kvstore.server.storage.engine.rocks_errors import (
    EngineRecovery,
    check_access,
    opening_error,
    operating_error,
)
from kvstore.server.storage.engine.rocks_pages import PageReader
from kvstore.server.storage.engine.rocks_short_scans import SHORT_SKIPPED_MAX, RocksShortScans

BLOCK_CACHE_BYTES_DEFAULT: Final = 32 << 20
MEMTABLES_BYTES_DEFAULT: Final = 96 << 20
FLUSHES_MAX: Final = 3
"""The memtables hold this many flushes. After every four flushes, of any size, RocksDB merges their
files with all overlapping files of the next level."""
MEMTABLES_PER_FLUSH: Final = 4
"""Inserts into a small memtable have fewer CPU cache misses, and take half the time. Each
additional memtable costs reads another lookup.
"""

_VIEW_PARTS_MAX: Final = 16
_READAHEAD_BYTES: Final = 128 << 10
"""The size of a long scan's reads. A network volume needs as long for this as for one block."""
_LONG_SCAN_KEYS: Final = 256
_SMALL_RANGE_BYTES: Final = 1 << 20
_REVERSE_TIME_FACTOR: Final = 3
"""A reverse page gets more time, because it cannot read ahead. Otherwise a transaction of release
0.3.0 could reach its limit of 256 pages before its default timeout."""
_DELETED_MAX: Final = 2048
"""After this many deletes the engine looks for runs of tombstones, which takes a few ms."""
_DELETED_MIN: Final = 16
"""Only partitions with at least this many recent deletes are searched for runs of tombstones."""
_FOLDER_MODE: Final = 0o700
_BLOOM_BITS_PER_KEY: Final = 10
_BLOCK_BYTES: Final = 4096
"""The size of data blocks, and of the partitions of indexes and filters."""
_MEMTABLE_BLOOM_RATIO: Final = 0.025
_ARENA_BLOCKS_PER_MEMTABLE: Final = 16
_TABLE_FILE_BYTES: Final = 32 << 20
_LEVEL_BASE_BYTES: Final = 128 << 20
_OPEN_FILES_MAX: Final = 1000
_LEVEL0_SLOWDOWN_FILES: Final = 32
_LEVEL0_STOP_FILES: Final = 64
_INFO_LOG_BYTES_MAX: Final = 2 << 20
_INFO_LOGS_MAX: Final = 4
_MANIFEST_BYTES_MAX: Final = 16 << 20


class RocksBatch:
    """Implements `WriteBatch`. `put` is the native method where possible, as this is a hot path."""

    def __init__(self, *, lists_puts: bool) -> None:
        self.native = native = NativeBatch(raw_mode=True)
        self.deleted_keys: list[bytes] = []
        self.deleted_sizes: list[int | None] = []
        self.deleted_ranges: list[DeletedRange] = []
        self.growth = self.growth_by_overwrites = 0
        self.put_keys: list[bytes] | None = None
        """The keys that were put, if the batch `lists_puts`."""
        self.put: Callable[[bytes, bytes], None] = native.put
        if lists_puts:
            self.put_keys = []
            self.put = _recording_put(native.put, self.put_keys.append)

    def delete(self, key: bytes, size: int | None = 0, /) -> None:
        """Removes `key` if it exists, and records it so that its space can be reclaimed."""
        self.native.delete(key)
        self.deleted_keys.append(key)
        self.deleted_sizes.append(size)

    def delete_range(self, start: bytes, end: bytes, size: int | None = None, /) -> None:
        """Implements `WriteBatch.delete_range`."""
        if start > end:
            raise ValueError(f"range {start!r} to {end!r} ends before it starts")
        self.native.delete_range(start, end)
        self.deleted_ranges.append((start, end, size))

    def count_growth(self, total: int, by_overwrites: int, /) -> None:
        """Implements `WriteBatch.count_growth`."""
        self.growth += total
        self.growth_by_overwrites += by_overwrites

    def __len__(self) -> int:
        return len(self.native)


def _recording_put(
    put: Callable[[bytes, bytes], None], record: Callable[[bytes], None]
) -> Callable[[bytes, bytes], None]:
    def put_and_record(key: bytes, value: bytes) -> None:
        put(key, value)
        record(key)

    return put_and_record


class RocksView:
    """Implements `EngineView` with iterators, each of which shows the data as of its creation.

    There is one iterator for each of the `parts` of the range. The gaps between parts have no keys.
    """

    def __init__(
        self, engine: RocksEngine, database: Rdict, parts: list[tuple[bytes, bytes]]
    ) -> None:
        self._engine = engine
        self._parts = parts
        # The options own the bounds, so they must live as long as the iterators.
        self._options = [_range_options(end, 0, _READAHEAD_BYTES) for _, end in parts]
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
        """Implements `EngineView.scan`: reads one page across the parts of the engine snapshot."""
        if self._engine.is_closed or self._iterators is None:
            raise InvariantViolation("a view was used after it or its engine was closed")
        began_s = monotonic()
        reader = self._engine.page_reader(began_s, limit, bytes_max, keys_only, reverse)
        positions = range(len(self._parts))
        try:
            for position in reversed(positions) if reverse else positions:
                low, high = self._parts[position]
                until = None if end is None or end >= high else end
                if start < high and (end is None or low < end) and not reader.more:
                    reader.read(self._iterators[position], max(start, low), until)
        except Exception as problem:
            raise self._engine.translate_error(problem) from problem.with_traceback(None)
        self._engine.read_s += monotonic() - began_s
        return reader.page

    def close(self) -> None:
        """Releases the iterators. Idempotent."""
        self._iterators = None


class RocksEngine:
    """Implements `Engine` on RocksDB in the dedicated directory `path`, created if missing.

    With `read_only`, the engine's own files are never written, and `write` raises OSError.
    rocksdict still rewrites its configuration file, which `read_only.open_read_only` avoids.

    With `reserve_bytes`, the free space that the node keeps on the disk, a thread reclaims the
    space of deleted keys until the engine is closed. A page of a scan ends after `page_s_max`.

    The engine's memory is limited to `block_cache_bytes` and `memtables_bytes`, plus its open files
    and the memtables that open snapshots (views) pin.

    Opening raises ConfigurationError if the directory is in use or this release cannot read it, and
    CorruptionError if its files are damaged.
    """

    def __init__(
        self,
        path: str,
        *,
        read_only: bool = False,
        reserve_bytes: int | None = None,
        block_cache_bytes: int = BLOCK_CACHE_BYTES_DEFAULT,
        memtables_bytes: int = MEMTABLES_BYTES_DEFAULT,
        page_s_max: float = math.inf,
    ) -> None:
        self._path = path
        self._page_s_max = page_s_max
        self.read_s = 0.0
        self._latency = DiskLatency()
        self._short_scan_options = _range_options(None, SHORT_SKIPPED_MAX, 0)
        self._closed = False
        self._wants_reopening = False
        flush_bytes = memtables_bytes // FLUSHES_MAX
        self._recovery = EngineRecovery(path, flush_bytes, _write_table)
        # RocksDB stays open as long as any iterator exists.
        self._views: WeakSet[RocksView] = WeakSet()
        options = _options(block_cache_bytes, flush_bytes)
        access = AccessType.read_only() if read_only else AccessType.read_write()
        try:
            if not read_only:
                _make_private_directory(path)
            check_access(path)
            database = Rdict(path, options, {"default": options}, access)
        except Exception as problem:
            raise opening_error(path, problem) from problem
        write_options = WriteOptions()
        # The stub has a method where there is a property.
        write_options.disable_wal = True  # type: ignore[method-assign, assignment]
        # A stalled write would hold the GIL, and so block the event loop and its heartbeats. It is
        # refused instead, and retried later.
        write_options.no_slowdown = True
        database.set_write_options(write_options)
        self._database = database
        # The stub describes get for one key; for a list of keys it returns a list.
        self._get: Callable[[list[bytes]], list[bytes | None]] = database.get  # type: ignore[assignment]
        self._get_one: Callable[[bytes], bytes | None] = database.get
        look_up: LookUp = database.key_may_exist  # type: ignore[assignment]
        self._probe = CacheProbe(look_up, self._get_one, self._latency)
        self._write: Callable[[NativeBatch], None] = database.write
        self._empty = EmptyRanges()
        self._compacted: deque[tuple[bytes, bytes]] = deque(maxlen=RANGES_MAX)
        """Ranges compacted since the last scan. They have no tombstones left to jump over."""
        self._deleted: list[bytes] = []
        """The keys that were deleted since the last `_find_tombstones`."""
        self._reclaimer: Reclaimer | None = None
        if reserve_bytes is not None:
            self._reclaimer = Reclaimer(self, partial(free_bytes_at, path), reserve_bytes, path)
            self._reclaimer.start()

    def get_many(self, keys: list[bytes]) -> list[bytes | None]:
        """Returns the value of each of `keys`, or None if it is missing."""
        began_s = monotonic()
        try:
            # Reading a list releases the GIL, and regaining it from many reader threads takes long.
            values = list(map(self._get_one, keys)) if self._latency.is_slow else self._get(keys)
        except Exception as problem:
            raise self.translate_error(problem) from problem
        self.read_s += monotonic() - began_s
        return values

    @property
    def is_disk_slow(self) -> bool:
        """Whether reads that miss the caches have recently had to wait for the disk."""
        return self._latency.is_slow

    def uncached(self, prefix: bytes, keys: Sequence[bytes]) -> list[bytes]:
        """Implements `Engine.uncached`. While the disk is fast, only looks up a sample."""
        return self._probe.uncached(prefix, keys)

    def prefetch(self, keys: list[bytes]) -> int:
        """Implements `Engine.prefetch`, without holding the GIL."""
        try:
            return sum(map(len, filter(None, self._get(keys))))
        except Exception as problem:
            raise self.translate_error(problem) from problem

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
        """Implements `Engine.scan`: reads one page, jumping over known runs of tombstones."""
        began_s = monotonic()
        reader = self.page_reader(began_s, limit, bytes_max, keys_only, reverse)
        is_long = limit >= _LONG_SCAN_KEYS and not reverse and self._latency.is_slow
        self._latency.begin()
        try:
            self._read(reader, start, end, _READAHEAD_BYTES if is_long else 0)
        except Exception as problem:
            raise self.translate_error(problem) from problem.with_traceback(None)
        page = reader.page
        if len(page.keys) <= _LONG_SCAN_KEYS:  # a longer scan may have slept to share the GIL
            self._latency.end()
        self.read_s += monotonic() - began_s
        return page

    def short_scans(self) -> ShortScan:
        """Implements `Engine.short_scans`, with one iterator for all ranges."""
        if self._closed:
            return no_short_scan
        iterator = self._database.iter(self._short_scan_options)
        return RocksShortScans(iterator, self._page_s_max, self._add_read_time).scan

    def timed[T](self, work: Callable[[], T]) -> T:
        """Implements `Engine.timed`."""
        began_s = monotonic()
        result = work()
        self._add_read_time(monotonic() - began_s)
        return result

    def _add_read_time(self, took_s: float) -> None:
        self.read_s += took_s

    def page_reader(
        self, began_s: float, limit: int, bytes_max: int, keys_only: bool, reverse: bool
    ) -> PageReader:
        """Returns the reader of a page that began at `began_s`, with this engine's time limit."""
        until_s = began_s + self._page_s_max * (_REVERSE_TIME_FACTOR if reverse else 1)
        return PageReader(limit, bytes_max, keys_only, reverse, until_s)

    def _read(self, reader: PageReader, start: bytes, end: bytes | None, readahead: int) -> None:
        if end is None:
            reader.read(self._database.iter(), start)
            return
        if self._closed:  # also where no iterator is needed
            raise DbClosedError
        while self._compacted:
            self._empty.forget(*self._compacted.popleft())
        reader.read_skipping_empty(self._empty, partial(self._iterator, readahead), start, end)

    def _iterator(self, readahead: int, end: bytes, skipped_max: int) -> tuple[RdictIter, object]:
        # An iterator that never gives up is about to cross a run of tombstones.
        options = _range_options(end, skipped_max, readahead if skipped_max else _READAHEAD_BYTES)
        return self._database.iter(options), options

    def view(self, start: bytes, end: bytes) -> RocksView:
        """Opens a point-in-time view of the keys with start ≤ key < end.

        The view skips the key ranges that are known to be empty.
        """
        # A view cannot record the tombstones that it meets, so scans look for those at its ends.
        # Not on a slow disk, because a node may open views of all its partitions at once.
        with contextlib.suppress(CorruptionError):  # the view raises it when it gets that far
            for reverse in () if self._latency.is_slow else (False, True):
                self.scan(start, end, limit=1, bytes_max=0, keys_only=True, reverse=reverse)
        try:
            view = RocksView(self, self._database, self._empty.gaps(start, end, _VIEW_PARTS_MAX))
        except Exception as problem:
            raise self.translate_error(problem) from problem
        self._views.add(view)
        return view

    def new_batch(self) -> RocksBatch:
        """Returns an empty batch.

        If any key ranges are cached as empty, the batch lists the keys of its puts, so that `write`
        can correct that cache.
        """
        return RocksBatch(lists_puts=len(self._empty) > 0)

    def write(self, batch: WriteBatch) -> None:
        """Writes `batch` atomically, and updates the tracking of tombstones and garbage."""
        if not isinstance(batch, RocksBatch):
            raise TypeError("a batch is written by the engine that made it")
        ranges: list[DeletedRange] = []
        if self._reclaimer is not None:  # sizes can be read only before the write
            ranges = [self._with_size(*each) for each in batch.deleted_ranges]
        if batch.put_keys is not None:
            self._empty.record_puts(batch.put_keys)
        elif len(self._empty):  # a scan has found the first range since the batch was made
            self._empty.clear()
        try:
            self._write(batch.native)
        except Exception as problem:
            raise self._write_error(problem) from problem
        if self._reclaimer is not None:
            self._reclaimer.record_deletes(batch.deleted_keys, batch.deleted_sizes, ranges)
            self._reclaimer.shrinkage.add(batch.growth, batch.growth_by_overwrites)
        self._deleted += batch.deleted_keys
        if len(self._deleted) >= _DELETED_MAX:
            self._find_tombstones()

    def _with_size(self, start: bytes, end: bytes, size: int | None) -> DeletedRange:
        """Returns a range with its size. An unknown `size` is measured if the range is small."""
        if size is None:
            with contextlib.suppress(KVStoreError, OSError):  # an estimate must not fail a write
                page = self.scan(start, end, limit=_LONG_SCAN_KEYS, bytes_max=_SMALL_RANGE_BYTES)
                if not page.more:
                    size = sum(map(len, page.keys)) + sum(map(len, page.values))
        return start, end, size

    def _find_tombstones(self) -> None:
        """Scans the key ranges in which many keys were just deleted, to find runs of tombstones.

        The scan records those runs, so that the first reader after a large deletion does not
        have to step over every tombstone.
        """
        deleted, self._deleted = sorted(filter(is_data_key, self._deleted)), []
        until_s = self.read_s + 2 * self._page_s_max
        for prefix, group in groupby(deleted, keyspace_prefix_of):
            keys = list(group)
            if len(keys) >= _DELETED_MIN and self.read_s < until_s:
                with contextlib.suppress(KVStoreError, OSError):  # the write itself has succeeded
                    self.scan(
                        prefix, keys[-1] + b"\0", limit=1, bytes_max=0, keys_only=True, reverse=True
                    )

    def flush(self) -> None:
        """Makes all earlier writes durable. Raises EngineStopped after `request_reopen`."""
        if self._reclaimer is not None and not self._closed:
            self._reclaimer.save()  # no replay will count the flushed deletes again
        try:
            self._database.flush()
        except Exception as problem:
            raise self._write_error(problem) from problem
        if self._wants_reopening:
            raise EngineStopped(
                f"the engine in {self._path} has to be reopened: after a full disk, it does not"
                " give back the space of deleted keys otherwise"
            )

    def request_reopen(self) -> None:
        """Makes the next `flush` raise EngineStopped, so that the node reopens the engine."""
        self._wants_reopening = True

    def table_files(self) -> list[TableFile]:
        """Returns RocksDB's live SST files."""
        return [
            TableFile(
                level=file["level"],
                first=file["start_key"],
                last=file["end_key"],
                size=file["size"],
                entries=file["num_entries"],
                tombstones=file["num_deletions"],
                written_s=_modified_s(f"{self._path}/{file['name']}"),
            )
            for file in self._database.live_files()
        ]

    def compact(self, start: bytes, end: bytes) -> None:
        """Flushes, and compacts the range. Blocks, and may run in another thread, like `flush`."""
        options = CompactOptions()
        options.set_exclusive_manual_compaction(False)
        # Otherwise a file that is moved unchanged to the deepest level keeps its tombstones.
        options.set_bottommost_level_compaction(BottommostLevelCompaction.force_optimized())
        self._wants_reopening = False
        errors = self.int_property("background-errors")
        self.flush()
        self._database.compact_range(start, end, options)
        if self.int_property("background-errors") > errors:  # rocksdict drops the status
            raise ResourceExhausted(f"a compaction failed; the file LOG in {self._path} says why")
        self._compacted.append((start, end))

    def approximate_bytes(self) -> int:
        """Returns the size of the live SST files and the memtables."""
        return self.int_property("live-sst-files-size") + self.int_property(
            "cur-size-all-mem-tables"
        )

    def close(self) -> None:
        """Stops the reclaimer, and closes all engine snapshots and the database. Idempotent."""
        if not self._closed:
            self._closed = True
            if self._reclaimer is not None:
                self._reclaimer.stop(partial(self._database.cancel_all_background, False))
            for view in list(self._views):
                view.close()
            try:
                self._database.close()
            except Exception as problem:
                error = self.translate_error(problem)
                # Closing tries to flush, which may fail harmlessly: the commit log has everything.
                # Corruption is already known, as compactions and writes already fail. RocksDB
                # also refuses this flush once the reclaimer has been interrupted.
                is_expected = isinstance(error, (ResourceExhausted, CorruptionError))
                if not is_expected and "Shutdown in progress" not in str(problem):
                    raise error from problem

    @property
    def is_closed(self) -> bool:
        """Whether `close` was called."""
        return self._closed

    def int_property(self, name: str, /) -> int:
        """Returns the integer property rocksdb.NAME; 0 if there is none."""
        try:
            return self._database.property_int_value(f"rocksdb.{name}") or 0
        except Exception as problem:
            raise self.translate_error(problem) from problem

    def _write_error(self, problem: Exception) -> Exception:
        """Translates an exception from a rocksdict write into a kvstore error.

        Returns EngineStopped if reopening the engine would let writes succeed again.
        """
        error = self.translate_error(problem)
        if isinstance(error, ResourceExhausted) and self._recovery.should_reopen(str(problem)):
            return EngineStopped(
                f"the engine in {self._path} has to be reopened: it has space again, but cannot"
                f" recover from this error: {problem}"
            )
        return error

    def translate_error(self, problem: Exception) -> Exception:
        """Returns the kvstore error for a rocksdict exception, which is classified by its text."""
        message = str(problem)
        if isinstance(problem, DbClosedError):
            return InvariantViolation("the engine was used after it was closed")
        if type(problem) is not Exception:
            return problem  # a mistake of the caller, such as a key that is not bytes
        if "already consumed" in message:
            return InvariantViolation("a batch is written once")
        return operating_error(self._path, message)


def _modified_s(path: str) -> float:
    try:
        return os.stat(path).st_mtime
    except FileNotFoundError:  # a compaction has just replaced the file
        return math.inf


def _write_table(path: str) -> None:
    writer = SstFileWriter(Options(raw_mode=True))
    writer.open(path)
    writer[b"key"] = b"value"
    writer.finish()


def _make_private_directory(path: str) -> None:
    """Creates the directory if needed, and makes it private: RocksDB's files are world-readable.

    Leaves a directory that belongs to another user unchanged.
    """
    make_directory(Path(path), _FOLDER_MODE)
    with contextlib.suppress(PermissionError):
        os.chmod(path, _FOLDER_MODE)


def _range_options(end: bytes | None, skipped_max: int, readahead_bytes: int) -> ReadOptions:
    options = ReadOptions()
    options.set_readahead_size(readahead_bytes)
    options.set_max_skippable_internal_keys(skipped_max)
    if end is not None:
        # This saves more than a comparison: without a bound, the iterator walks on through deleted
        # keys.
        options.set_iterate_upper_bound(end)
    return options


def _options(block_cache_bytes: int, flush_bytes: int) -> Options:
    options = Options(raw_mode=True)
    options.create_if_missing(True)
    options.set_paranoid_checks(True)
    _configure_cache(options, block_cache_bytes)
    _configure_memtables(options, flush_bytes)
    _configure_stalls(options)
    _configure_files(options)
    return options


def _configure_cache(options: Options, cache_bytes: int) -> None:
    table = BlockBasedOptions()
    # With large data, most reads evict a block. That is cheaper in a clock cache than in an LRU.
    table.set_block_cache(Cache.new_hyper_clock_cache(cache_bytes, _BLOCK_BYTES))
    table.set_block_size(_BLOCK_BYTES)
    # Keep index and filter blocks in the cache, or they would grow with the data, unbounded.
    table.set_cache_index_and_filter_blocks(True)
    table.set_pin_l0_filter_and_index_blocks_in_cache(True)
    table.set_bloom_filter(_BLOOM_BITS_PER_KEY, False)
    # Partition them: a file's whole index and filter are a hundred times a data block's size, and
    # a read that misses the cache would load all of that.
    table.set_index_type(BlockBasedIndexType.two_level_index_search())
    table.set_partition_filters(True)
    table.set_metadata_block_size(_BLOCK_BYTES)
    table.set_pin_top_level_index_and_filter(True)
    table.set_data_block_index_type(DataBlockIndexType.binary_and_hash())
    options.set_block_based_table_factory(table)
    options.set_max_open_files(_OPEN_FILES_MAX)


def _configure_memtables(options: Options, flush_bytes: int) -> None:
    memtable_bytes = flush_bytes // MEMTABLES_PER_FLUSH
    options.set_write_buffer_size(memtable_bytes)
    # A memtable counts a whole arena block at once, and the node reports that as data.
    options.set_arena_block_size(memtable_bytes // _ARENA_BLOCKS_PER_MEMTABLE)
    options.set_max_write_buffer_number(FLUSHES_MAX * MEMTABLES_PER_FLUSH)
    options.set_min_write_buffer_number_to_merge(MEMTABLES_PER_FLUSH)
    # One write of large values can overfill a memtable many times: flush it without waiting.
    options.set_db_write_buffer_size(flush_bytes)
    # Each write is preceded by a read that mostly finds nothing in the memtables.
    options.set_memtable_prefix_bloom_ratio(_MEMTABLE_BLOOM_RATIO)
    options.set_memtable_whole_key_filtering(True)


def _configure_stalls(options: Options) -> None:
    """Makes write stalls rare, since a stalled write is refused (`no_slowdown`) and retried.

    The stall thresholds are far above any backlog that builds while compaction keeps up. Writes are
    then refused only while all memtables are full, until one is flushed.
    """
    options.set_max_background_jobs(2)
    options.set_level_zero_slowdown_writes_trigger(_LEVEL0_SLOWDOWN_FILES)
    options.set_level_zero_stop_writes_trigger(_LEVEL0_STOP_FILES)


def _configure_files(options: Options) -> None:
    options.set_compression_type(DBCompressionType.lz4())
    options.set_level_compaction_dynamic_level_bytes(True)
    options.set_target_file_size_base(_TABLE_FILE_BYTES)
    options.set_max_bytes_for_level_base(_LEVEL_BASE_BYTES)
    # Otherwise closing an iterator deletes the files that it kept, with the GIL: 0.5 s a gigabyte.
    options.set_avoid_unnecessary_blocking_io(True)
    options.set_max_manifest_file_size(_MANIFEST_BYTES_MAX)
    options.set_max_log_file_size(_INFO_LOG_BYTES_MAX)
    options.set_keep_log_file_num(_INFO_LOGS_MAX)
    options.set_stats_dump_period_sec(0)
    options.set_stats_persist_period_sec(0)
