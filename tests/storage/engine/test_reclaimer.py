"""The space of deleted keys is reclaimed at a bounded cost. Time is virtual."""

import os
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from unittest import mock

import pytest

from kvstore.cluster.ids import GroupId
from kvstore.errors import ResourceExhausted
from kvstore.server.storage.apply import applier
from kvstore.server.storage.apply.header_cache import HeaderCache
from kvstore.server.storage.engine.garbage import KEYS_END, GarbageTracker, TableFile
from kvstore.server.storage.engine.keys import Keyspace, keyspace_prefix
from kvstore.server.storage.engine.reclaimer import (
    ERASURE_INTERVAL_S,
    PAUSE_S_MAX,
    STEP_BYTES,
    Compactable,
    Reclaimer,
)
from kvstore.server.storage.engine.rocks_engine import RocksEngine
from kvstore.server.storage.state.partition_state import PartitionState
from tests.storage import commands

MIB = 1 << 20
RESERVE_BYTES = 128 * MIB
DAY_S = 86_400
ENTRIES = 1000
"""The number of entries in each fake file."""


def key(number: int, section: Keyspace = Keyspace.DATA) -> bytes:
    return keyspace_prefix(GroupId(1), 0, section) + b"%08d" % number


class ReclaimerDriver:
    """Drives a reclaimer as its thread would."""

    def __init__(self, engine: Compactable, wall_s: float = 0.0, folder: str = os.devnull) -> None:
        self.now_s = 0.0
        self.free_bytes = 1 << 40
        self.reclaimer = Reclaimer(
            engine,
            lambda: self.free_bytes,
            RESERVE_BYTES,
            folder,  # by default, nothing can be saved
            monotonic_s=lambda: self.now_s,
            wall_s=lambda: wall_s + self.now_s,
        )

    def run(self, seconds: float, step_s: float = 1) -> None:
        until_s = self.now_s + seconds
        while self.now_s < until_s:
            self.now_s += step_s
            self.reclaimer.work()


class FakeEngine:
    """A hundred full files. Each compaction takes a second."""

    def __init__(self) -> None:
        self.compacted: list[tuple[bytes, bytes]] = []
        self.counted = range(100)
        """The files whose number of entries the engine knows."""
        self.written_s = [0.0] * 100
        self.is_full = False
        self.is_asked_to_reopen = False
        self.clock = ReclaimerDriver(self)

    def table_files(self) -> list[TableFile]:
        return [
            TableFile(
                6,
                key(file * ENTRIES),
                key((file + 1) * ENTRIES - 1),
                32 * MIB,
                ENTRIES if file in self.counted else 0,
                0,
                self.written_s[file],
            )
            for file in range(100)
        ]

    def compact(self, start: bytes, end: bytes) -> None:
        self.clock.now_s += 1
        self.compacted.append((start, end))
        if self.is_full:
            raise ResourceExhausted("the disk is full")
        for file in self.files_between(start, end):
            self.written_s[file] = self.clock.now_s

    def request_reopen(self) -> None:
        self.is_asked_to_reopen = True

    def delete(self, numbers: range | list[int], section: Keyspace = Keyspace.DATA) -> None:
        sizes = [None if section is Keyspace.DATA else 0] * len(numbers)
        self.clock.reclaimer.record_deletes([key(number, section) for number in numbers], sizes, [])

    def files_between(self, start: bytes, end: bytes) -> list[int]:
        return [at for at, f in enumerate(self.table_files()) if f.first < end and start <= f.last]

    def files_of_steps(self) -> list[list[int]]:
        return [self.files_between(start, end) for start, end in self.compacted]


@pytest.fixture(params=[100, 3], ids=["running", "restarted"])
def fake(request) -> FakeEngine:
    """After a restart, RocksDB knows the number of entries of only a few files."""
    engine = FakeEngine()
    engine.counted = range(request.param)
    return engine


def test_only_files_with_many_deletes_are_compacted_at_once(fake: FakeEngine) -> None:
    fake.delete([*range(5 * ENTRIES, 7 * ENTRIES), 50 * ENTRIES])
    fake.clock.run(30)
    assert fake.files_of_steps() == [[5, 6]]


def test_a_deleted_range_is_compacted_in_bounded_steps(fake: FakeEngine) -> None:
    fake.clock.reclaimer.record_deletes([], [], [(key(0), key(100 * ENTRIES), None)])
    fake.clock.run(60)
    steps = fake.files_of_steps()
    assert [file for step in steps for file in step] == list(range(100))
    assert max(map(len, steps)) <= 16


@pytest.mark.parametrize("is_in_use", [False, True])
def test_scattered_deletes_wait_until_their_files_are_weeks_old(
    fake: FakeEngine, is_in_use: bool
) -> None:
    for day in range(23):
        if is_in_use or not day:
            fake.delete(range(day, 10 * ENTRIES, ENTRIES))
        fake.clock.run(DAY_S, step_s=DAY_S)
    assert fake.compacted == []
    fake.clock.now_s = ERASURE_INTERVAL_S
    fake.clock.run(500, step_s=5)
    assert 1 <= len(fake.compacted) <= 5, "old files take 1% of the time"
    fake.clock.run(25 * DAY_S - fake.clock.now_s, step_s=600)
    assert fake.files_of_steps() == [[file] for file in range(100)]


def test_all_keys_are_compacted_in_time_although_rocksdb_keeps_the_files_young(tmp_path) -> None:
    """RocksDB may rewrite a file without the tombstones that lie in higher levels."""
    fake = FakeEngine()
    for day in range(50):  # the node restarts daily, also in the middle of an erasure
        fake.written_s = [day * DAY_S] * 100
        fake.clock = ReclaimerDriver(fake, day * DAY_S, str(tmp_path))
        fake.clock.run(DAY_S, step_s=DAY_S / 60)
        fake.clock.reclaimer.save()
    assert fake.files_of_steps() == 2 * [[file] for file in range(100)]
    starts, ends = zip(*fake.compacted[:100], strict=True)
    assert (*starts, KEYS_END) == (b"", *ends), "higher levels have keys between the deepest files"


def test_a_file_that_is_older_than_the_saved_erasure_brings_the_next_one_forward(tmp_path) -> None:
    fake = FakeEngine()
    fake.written_s = [ERASURE_INTERVAL_S] * 100
    ReclaimerDriver(fake, ERASURE_INTERVAL_S, str(tmp_path)).run(60)
    assert fake.compacted == []
    fake.written_s[7] = 0
    ReclaimerDriver(fake, ERASURE_INTERVAL_S, str(tmp_path)).run(60)
    assert fake.compacted


def test_profitable_compactions_leave_time_for_the_erasure(fake: FakeEngine) -> None:
    fake.clock.now_s = ERASURE_INTERVAL_S
    for _ in range(220):
        fake.delete(range(0, ENTRIES, 2))
        fake.clock.run(50, step_s=10)
    assert {file for step in fake.files_of_steps() for file in step} == set(range(100))


@pytest.mark.parametrize(("free_bytes", "steps_max"), [(1 << 40, 0), (RESERVE_BYTES, 10)])
def test_an_hour_of_locks_rewrites_files_only_on_a_full_disk(free_bytes, steps_max) -> None:
    fake = FakeEngine()
    fake.clock.free_bytes = free_bytes
    for _ in range(720):
        fake.clock.reclaimer.record_deletes([key(7), key(7, Keyspace.SESSIONS)], [50, 0], [])
        fake.clock.run(5, step_s=5)
    assert steps_max // 2 <= len(fake.compacted) <= steps_max


def test_the_tombstones_of_a_few_puts_cause_no_compaction(fake: FakeEngine) -> None:
    fake.delete(range(10_000), Keyspace.SESSIONS)
    fake.clock.run(500)
    assert fake.compacted == []


def test_all_deleted_values_are_reclaimed_when_the_disk_is_short_of_space(fake: FakeEngine) -> None:
    fake.clock.free_bytes = RESERVE_BYTES * 3 // 4
    fake.delete(range(0, 10 * ENTRIES, ENTRIES))
    fake.clock.run(60)
    assert fake.files_of_steps() == [[file] for file in range(10)]


def test_a_full_disk_postpones_compaction(fake: FakeEngine) -> None:
    fake.clock.free_bytes = RESERVE_BYTES // 4
    fake.delete(range(ENTRIES))
    fake.clock.run(60)
    assert fake.compacted == []
    fake.clock.free_bytes = RESERVE_BYTES
    fake.clock.run(10)
    assert fake.files_of_steps() == [[0]]


def test_a_compaction_that_failed_is_repeated_after_a_pause(fake: FakeEngine) -> None:
    fake.is_full = True
    fake.delete(range(ENTRIES))
    fake.clock.run(PAUSE_S_MAX)
    fake.is_full = False
    assert fake.files_of_steps() == [[0]]
    fake.clock.run(10 * PAUSE_S_MAX)
    assert fake.files_of_steps() == [[0], [0]]


@pytest.mark.parametrize(
    ("free_bytes", "deleted", "is_reopened"),
    [
        (RESERVE_BYTES, 3 * ENTRIES, True),
        (RESERVE_BYTES, ENTRIES, False),
        (10 * RESERVE_BYTES, 3 * ENTRIES, False),
    ],
)
def test_an_engine_that_cannot_compact_is_reopened_if_that_can_end_a_shortage(
    fake: FakeEngine, free_bytes: int, deleted: int, is_reopened: bool
) -> None:
    fake.is_full, fake.clock.free_bytes = True, free_bytes
    fake.delete(range(deleted))
    fake.clock.run(60)
    assert fake.compacted
    assert fake.is_asked_to_reopen is is_reopened


@pytest.fixture
def engine(tmp_path: Path) -> Iterator[RocksEngine]:
    with closing(RocksEngine(str(tmp_path))) as opened:
        yield opened


def fill(engine: RocksEngine, count: int) -> int:
    """Writes 4 MiB to the disk in `count` values; returns the size of the files."""
    batch = engine.new_batch()
    for number in range(count):
        batch.put(key(number), os.urandom(4 * MIB // count))
    batch.put(key(0, Keyspace.FENCES), b"stays")
    engine.write(batch)
    engine.flush()
    return engine.int_property("total-sst-files-size")


@pytest.mark.parametrize("count", [4, 10_000])
@pytest.mark.parametrize("way", ["keys", "range", "before the start"])
def test_ninety_percent_of_the_space_is_reclaimed_a_minute_after_deleting_all_keys(
    engine: RocksEngine, way: str, count: int
) -> None:
    before = fill(engine, count)
    clock = ReclaimerDriver(engine)
    engine._reclaimer = clock.reclaimer
    batch = engine.new_batch()
    if way == "range":
        batch.delete_range(key(0), key(count))
    else:
        for number in range(count):
            batch.delete(key(number), 4 * MIB // count)
    engine.write(batch)
    engine._reclaimer = None
    if way == "before the start":
        engine.flush()
        clock = ReclaimerDriver(engine)
    clock.run(60)
    assert engine.int_property("total-sst-files-size") < before // 10
    assert engine.get_many([key(0), key(0, Keyspace.FENCES)]) == [None, b"stays"]


def compactions_after(engine: RocksEngine, changes) -> int:
    """Writes one batch for each of the functions `changes`, a minute apart."""
    clock, files = ReclaimerDriver(engine), engine.table_files()
    count = 0
    for change in changes:
        engine._reclaimer = clock.reclaimer
        batch = engine.new_batch()
        change(batch)
        engine.write(batch)
        engine._reclaimer = None
        clock.run(60, step_s=20)
        count += engine.table_files() != files
        files = engine.table_files()
    return count


@pytest.mark.parametrize(
    "delete",
    [
        lambda batch: batch.delete(key(1) + b"lock", 6),
        lambda batch: batch.delete_range(key(1) + b"a", key(1) + b"z"),
        lambda batch: batch.delete_range(key(1) + b"a", key(1) + b"z", 20),
    ],
    ids=["key", "range", "range of known size"],
)
def test_deleting_small_values_among_large_ones_rewrites_nothing(engine, delete) -> None:
    fill(engine, 4)
    changes = [lambda batch: batch.put(key(1) + b"lock", b"holder"), delete]
    assert compactions_after(engine, changes * 100) == 0


def test_one_large_value_among_many_small_ones_is_reclaimed(engine: RocksEngine) -> None:
    batch = engine.new_batch()
    batch.put(key(1) + b"large", os.urandom(MIB))
    engine.write(batch)
    before = fill(engine, 10_000)
    assert compactions_after(engine, [lambda batch: batch.delete(key(1) + b"large", MIB)]) == 1
    assert engine.int_property("total-sst-files-size") < before - MIB * 0.9


@pytest.mark.parametrize("way", ["cached headers", "read headers", "general path"])
@pytest.mark.parametrize("deletes_large", [False, True])
def test_deleting_many_small_values_rewrites_a_file_only_for_a_large_one_among_them(
    engine: RocksEngine, monkeypatch: pytest.MonkeyPatch, way: str, deletes_large: bool
) -> None:
    def apply(operations: list[commands.Operation]) -> None:
        entry = state.applied_index + 1, commands.command(operations)
        commands.apply_commands(engine, [(state, [entry])], headers)

    state = PartitionState(engine, GroupId(1))
    headers = None if way == "read headers" else HeaderCache()
    names = [b"%d" % number for number in range(1000)]
    apply([*map(commands.put, names), commands.put(b"large", os.urandom(MIB))])
    before, clock = fill(engine, 4), ReclaimerDriver(engine)
    deletes = list(map(commands.delete, names + [b"large"] * deletes_large))
    if way == "general path":
        monkeypatch.setattr(applier, "needs_only_headers", lambda *_: False)
    with (
        mock.patch.object(engine, "_reclaimer", clock.reclaimer),
        mock.patch.object(engine._probe, "_look_up") as look_up,
    ):
        apply(deletes)
    assert not look_up.called, "the engine reads no value to learn its size"
    clock.run(60)
    after = engine.int_property("total-sst-files-size")
    assert after < before - MIB * 0.9 if deletes_large else after == before


@pytest.mark.parametrize("level", [0, 6])
def test_deletes_in_a_small_file_pay_for_the_rewrite_of_its_whole_level(level: int) -> None:
    small = TableFile(level, key(1000), key(1999), MIB, ENTRIES, 0, 0.0)
    large = TableFile(level, key(0), key(999 if level else 1999), 47 * MIB, ENTRIES, 0, 0.0)
    garbage = GarbageTracker([small, large])
    garbage.add_keys([(key(1500), 5 * MIB)])
    assert garbage.take_profitable(STEP_BYTES, needs_space=False) is None
    garbage.add_keys([(key(1501), MIB)])
    assert garbage.take_profitable(STEP_BYTES, needs_space=False) is not None


def test_the_smallest_garbage_is_gone_after_a_month_of_restarts(tmp_path: Path) -> None:
    def files_with_secret() -> list[Path]:
        return [file for file in tmp_path.glob("*.sst") if secret in file.read_bytes()]

    secret = os.urandom(32)
    with closing(RocksEngine(str(tmp_path))) as engine:
        batch = engine.new_batch()
        batch.put(key(1) + b"secret", os.urandom(64) + secret + os.urandom(64))
        engine.write(batch)
        fill(engine, 1000)
        batch = engine.new_batch()
        batch.delete(key(1) + b"secret")
        engine.write(batch)
        engine.flush()
    for days, is_gone in ((23, False), (25, True)):
        for file in tmp_path.glob("*.sst"):
            os.utime(file, (0, time.time() - days * DAY_S))
        with closing(RocksEngine(str(tmp_path))) as engine:
            clock = ReclaimerDriver(engine, time.time())
            clock.run(60)
            assert (not files_with_secret()) is is_gone
            files = engine.table_files()
            clock.run(DAY_S / 2, step_s=3600)
            assert engine.table_files() == files, "each file is rewritten once"


def test_a_few_deletes_after_a_restart_do_not_rewrite_many_files(tmp_path: Path) -> None:
    files, keys = 40, 100
    with closing(RocksEngine(str(tmp_path))) as engine:
        for file in range(files):
            batch = engine.new_batch()
            for number in range(file * keys, (file + 1) * keys):
                batch.put(key(number), os.urandom(1024))
            engine.write(batch)
            engine.compact(key(file * keys), key((file + 1) * keys))
    with closing(RocksEngine(str(tmp_path))) as engine:
        found = engine.table_files()
    assert any(file.entries == 0 for file in found), "RocksDB has counted the entries of all files"
    garbage = GarbageTracker(found)
    garbage.add_keys([(key(file * keys + at), None) for file in range(files) for at in range(30)])
    assert garbage.take_profitable(STEP_BYTES, needs_space=False) is None


def test_a_compaction_removes_tombstones_that_hide_nothing(engine: RocksEngine) -> None:
    batch = engine.new_batch()
    batch.put(key(0), b"value")
    batch.delete(key(1))
    engine.write(batch)
    engine.compact(key(0), key(2))
    assert [(file.entries, file.tombstones) for file in engine.table_files()] == [(1, 0)]


def test_an_engine_with_a_reclaimer_closes_and_opens_again(tmp_path: Path) -> None:
    with closing(RocksEngine(str(tmp_path), reserve_bytes=0)) as engine:
        fill(engine, 4)
    with closing(RocksEngine(str(tmp_path), reserve_bytes=0)) as engine:
        assert engine.get_many([key(0, Keyspace.FENCES)]) == [b"stays"]
