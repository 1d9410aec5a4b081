"""Scans return the stored keys at a cost that does not depend on how many keys were deleted."""

import re
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from kvstore.cluster.ids import GroupId
from kvstore.proof.simulation.runtime.memory_engine import MemoryEngine
from kvstore.server.storage.engine import empty_ranges, rocks_engine
from kvstore.server.storage.engine.empty_ranges import SPLITS_MAX, EmptyRanges
from kvstore.server.storage.engine.engine import Engine
from kvstore.server.storage.engine.keys import Keyspace, keyspace_prefix
from kvstore.server.storage.engine.rocks_engine import RocksEngine
from kvstore.server.storage.engine.rocks_pages import SKIPPED_MAX
from kvstore.server.storage.state.expiry import ExpiryIndex, expiry_key

DELETED = 5000
HUGE = 1 << 30


def key(number: int) -> bytes:
    return b"k%06d" % number


def write(engine: Engine, puts: range | list[int], deletes: range | list[int]) -> None:
    batch = engine.new_batch()
    for number in puts:
        batch.put(key(number), b"value")
    for number in deletes:
        batch.delete(key(number))
    engine.write(batch)


def first_keys(engine: Engine, limit: int = 1, *, reverse: bool = False) -> list[bytes]:
    return engine.scan(b"k", b"l", limit=limit, bytes_max=HUGE, reverse=reverse).keys


def first_of_view(engine: Engine, *, reverse: bool = False) -> list[bytes]:
    with closing(engine.view(b"k", b"l")) as view:
        return view.scan(b"k", b"l", limit=1, bytes_max=HUGE, reverse=reverse).keys


Counted = tuple[RocksEngine, Callable[[], int]]


@pytest.fixture
def counted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Counted]:
    """An engine, and a function that returns how many entries its iterators have skipped."""
    options = rocks_engine._options(32 << 20, 32 << 20)
    options.enable_statistics()
    monkeypatch.setattr(rocks_engine, "_options", lambda *_sizes: options)

    def skipped() -> int:
        return int(re.findall(r"iter\.skip COUNT : (\d+)", options.get_statistics() or "")[0])

    with closing(RocksEngine(str(tmp_path))) as engine:
        yield engine, skipped


@pytest.mark.parametrize("backlog", [0, 3])
@pytest.mark.parametrize("is_flushed", [False, True])
@pytest.mark.parametrize("reverse", [False, True], ids=["queue", "stack"])
@pytest.mark.parametrize("take", [first_keys, first_of_view])
def test_popping_a_job_does_not_iterate_over_the_tombstones_of_earlier_jobs(
    counted: Counted,
    take: Callable[..., list[bytes]],
    reverse: bool,
    is_flushed: bool,
    backlog: int,
) -> None:
    engine, skipped = counted
    waiting = list(range(backlog)) if reverse else list(range(DELETED, DELETED + backlog))
    passed = range(backlog, DELETED + backlog) if reverse else range(DELETED)
    write(engine, [*passed, *waiting], passed)
    if is_flushed:
        engine.flush()
    take(engine, reverse=reverse)
    assert skipped() >= DELETED, "the first scan finds the tombstones"
    for number in range(DELETED + backlog, DELETED + backlog + 300):
        before = skipped()
        write(engine, [number], [])
        waiting.append(number)
        done = waiting.pop(-1 if reverse else 0)
        assert take(engine, reverse=reverse) == [key(done)]
        write(engine, [], [done])
        assert skipped() - before < DELETED // 3


def test_polling_for_due_keys_does_not_iterate_over_those_already_removed(counted: Counted) -> None:
    engine, skipped = counted
    index = ExpiryIndex(engine, GroupId(1), 0)
    for now_ms in range(1, DELETED):
        record = expiry_key(index.prefix, now_ms, b"key")
        batch = engine.new_batch()
        batch.put(record, b"")
        engine.write(batch)
        index.record(now_ms)
        assert index.due(now_ms, 10) == [(b"key", now_ms)]
        batch = engine.new_batch()
        batch.delete(record)
        engine.write(batch)
        assert index.due(now_ms, 10) == []
    assert skipped() < DELETED * SKIPPED_MAX


def test_a_count_jumps_over_every_run_of_tombstones(counted: Counted) -> None:
    engine, skipped = counted
    write(engine, range(DELETED), [number for number in range(DELETED) if number % 1000])
    stored = first_keys(engine, HUGE)
    before = skipped()
    assert first_keys(engine, HUGE) == stored == [key(n) for n in range(0, DELETED, 1000)]
    assert skipped() - before < SKIPPED_MAX


def test_the_first_scan_after_a_large_deletion_iterates_over_few_tombstones(
    counted: Counted,
) -> None:
    engine, skipped = counted
    prefix = keyspace_prefix(GroupId(1), 0, Keyspace.DATA)
    batch = engine.new_batch()
    for number in range(10 * DELETED):
        batch.put(prefix + key(number), b"value")
    engine.write(batch)
    for first in range(100, 10 * DELETED, 100):
        batch = engine.new_batch()
        for number in range(first, first + 100):
            batch.delete(prefix + key(number))
        engine.write(batch)
    before = skipped()
    assert len(engine.scan(prefix, prefix + b"l", limit=HUGE, bytes_max=HUGE).keys) == 100
    assert skipped() - before < DELETED


def test_a_put_is_visible_even_if_its_batch_predates_a_scan_of_the_empty_range(
    counted: Counted,
) -> None:
    engine, _ = counted
    write(engine, range(1000), range(1000))
    batch = engine.new_batch()
    batch.put(key(5), b"value")
    assert first_keys(engine) == []
    engine.write(batch)
    assert first_keys(engine) == [key(5)]


@pytest.mark.parametrize("seed", range(4))
def test_scans_and_views_agree_with_the_engine_in_memory(counted: Counted, seed: int) -> None:
    engine, model, random = counted[0], MemoryEngine(), Random(seed)
    for _ in range(120):
        first = random.randrange(3000)
        run = range(first, first + random.choice([1, 5, 200, 900]))
        puts = random.choice([[], run, [first] * 150, random.sample(range(3000), 2)])
        deletes = random.choice([range(0), run, run])
        write(engine, puts, deletes)
        write(model, puts, deletes)
        if random.random() < 0.02:
            engine.compact(key(first), key(first + 500))
        start, end = key(random.randrange(2000)), key(random.randrange(1000, 4000))
        how = {
            "limit": random.choice([1, 3, HUGE]),
            "bytes_max": random.choice([0, 100, HUGE]),
            "reverse": random.random() < 0.5,
        }
        expected = model.scan(start, end, **how)
        assert engine.scan(start, end, **how) == expected
        with closing(engine.view(b"k", b"l")) as view:
            assert view.scan(start, end, **how) == expected


def test_an_empty_range_that_fills_up_again_is_forgotten() -> None:
    empty = EmptyRanges()
    empty.add(b"a", b"z")
    empty.record_puts(map(key, range(0, 1000, 2)))
    assert len(empty) == SPLITS_MAX
    assert empty.first_gap(b"a", b"z") == (key(0), key(0) + b"\0")


def test_the_oldest_empty_range_is_evicted_at_the_limit() -> None:
    empty = EmptyRanges()
    for number in range(0, 2 * empty_ranges.RANGES_MAX + 1, 2):
        empty.add(key(number), key(number + 1))
    assert len(empty) == empty_ranges.RANGES_MAX
    assert empty.first_gap(key(0), b"z") == (key(0), key(2))
