"""The importer: which rows it sends, and how it reports a row that fails."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, cast

import pytest

from kvstore.datatools.bulk.rows import Row
from kvstore.datatools.files.importer import Importer
from kvstore.errors import BatchFailed, InvalidArgument, OutcomeUnknown

if TYPE_CHECKING:
    from kvstore import AsyncClient


class FakeClient:
    """A fake client that records puts after a short delay. It rejects the value b"bad". A value
    such as b"lost 2" loses the response to that many puts of its key."""

    def __init__(self) -> None:
        self.puts: list[tuple[bytes, bytes, float | None]] = []
        self.has_put = threading.Event()

    async def put_many(self, items: Mapping[bytes, bytes], ttl: float | None = None) -> None:
        if b"bad" in items.values():
            raise InvalidArgument("it is bad")
        await asyncio.sleep(0.001)
        self.puts += ((key, value, ttl) for key, value in items.items())
        self.has_put.set()
        keys = [key for key, _value, _ttl in self.puts]
        failed = {
            key: OutcomeUnknown("no answer")
            for key, value in items.items()
            if value.startswith(b"lost ") and keys.count(key) <= int(value.split()[1])
        }
        if failed:
            raise BatchFailed("one was lost", failed=failed)


def run(store: FakeClient, rows: Iterable[Row]) -> Importer:
    importer = Importer(iter(rows), lambda _done: None, "a, line")
    asyncio.run(importer.run(cast("AsyncClient", store)))
    return importer


def test_rows_of_the_same_key_are_coalesced_and_the_last_wins() -> None:
    store = FakeClient()
    rows = [Row(b"a", b"%d" % number) for number in range(5000)]
    assert run(store, [*rows, Row(b"b", b"1", 5000)]).done == 5001
    assert [each for each in store.puts if each[0] == b"a"][-1] == (b"a", b"4999", None)
    assert (b"b", b"1", 5.0) in store.puts
    assert len(store.puts) < 500


def test_an_error_names_the_line_and_all_earlier_rows_are_written() -> None:
    store = FakeClient()
    rows = [Row(b"%d" % number, b"1", 0, number) for number in range(1, 100)]
    with pytest.raises(InvalidArgument, match=r"^a, line 100, key b: it is bad$"):
        run(store, [*rows, Row(b"b", b"bad", 0, 100), Row(b"c", b"bad", 0, 101)])
    assert {key for key, _value, _ttl in store.puts} == {row.key for row in rows}


async def put_as_one_batch(store: FakeClient, rows: list[Row]) -> int:
    importer = Importer(iter(()), lambda _done: None, "a, line")
    await importer.put_all(cast("AsyncClient", store), rows)
    return importer.done


async def test_puts_without_a_response_are_retried_while_each_retry_stores_a_row() -> None:
    rows = [Row(b"%d" % losses, b"lost %d" % losses) for losses in range(1, 8)]
    assert await put_as_one_batch(FakeClient(), rows) == 7


async def test_an_import_gives_up_once_a_retry_stores_nothing() -> None:
    store = FakeClient()
    with pytest.raises(OutcomeUnknown, match="line 2, key b: no answer"):
        await put_as_one_batch(store, [Row(b"a", b"1"), Row(b"b", b"lost 100", 0, 2)])
    assert [key for key, _value, _ttl in store.puts] == [b"a", b"b", b"b"]


def test_a_row_is_written_without_waiting_for_the_next_one() -> None:
    store = FakeClient()

    def rows() -> Iterator[Row]:
        yield Row(b"a", b"1")
        assert store.has_put.wait(30)
        yield from (Row(b"b%d" % number, b"2") for number in range(3000))

    assert run(store, rows()).done == 3001


def test_an_error_is_raised_without_waiting_for_more_input() -> None:
    is_over = threading.Event()

    def rows() -> Iterator[Row]:
        yield Row(b"a", b"bad", 0, 1)
        assert is_over.wait(30)

    with pytest.raises(InvalidArgument, match="line 1, key a: it is bad"):
        run(FakeClient(), rows())
    is_over.set()
