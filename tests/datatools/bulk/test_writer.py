"""The order in which bulk writes reach a cluster."""

import tracemalloc

import pytest

from kvstore.datatools.bulk import writer
from kvstore.datatools.bulk.rows import Row
from kvstore.datatools.bulk.writer import sweeper_keys_last, write_in_order
from kvstore.errors import CorruptionError
from kvstore.gateways.redis.tree.layout import GARBAGE, PAGES, REGISTRY

PAGE, ENTRY, LIST = (b"redis/0/" + each + b"{t}id" for each in (PAGES, REGISTRY, GARBAGE))


async def write_to(written: list, *batches: list[Row] | Exception) -> None:
    async def read():
        for batch in batches:
            if isinstance(batch, Exception):
                raise batch
            yield batch

    async def write(rows):
        written.append([row[:2] for row in rows])

    await write_in_order(read, write)


async def test_sweeper_keys_are_hidden_pages_precede_roots_and_the_last_batch_counts():
    first = [Row(ENTRY, b"root"), Row(LIST, b"stale"), Row(b"root", b"1"), Row(PAGE, b"page")]
    await write_to(written := [], first, [Row(LIST, None), Row(PAGE, None), Row(b"root", b"2")])
    assert written == [
        [(ENTRY, None), (LIST, None)],
        [(PAGE, b"page")],
        [(b"root", b"1")],
        [(b"root", b"2")],
        [(PAGE, None)],
        [(ENTRY, b"root")],
    ]


async def test_nothing_is_written_if_a_batch_cannot_be_read():
    written = []
    with pytest.raises(CorruptionError):
        await write_to(written, [Row(b"key", b"1")], CorruptionError("a chunk is missing"))
    assert written == []


async def test_sweeper_keys_do_not_pile_up_in_memory(monkeypatch):
    monkeypatch.setattr(writer, "BATCH_BYTES", 1 << 20)

    async def read():
        for number in range(200):
            yield [Row(b"%b%d" % (LIST, number), bytes(100_000))]

    async def write(rows):
        sizes.extend(len(row.value) for row in rows if row.value)

    sizes = []
    tracemalloc.start()
    try:
        await write_in_order(read, write)
        _current, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < sum(sizes) / 2 == 10_000_000


def test_a_stream_keeps_its_order_but_for_the_sweeper_keys():
    rows = [Row(key, b"", 0, line) for line, key in enumerate((ENTRY, b"root", LIST, PAGE))]
    assert list(sweeper_keys_last(rows)) == [rows[1], rows[3], rows[0], rows[2]]
