"""The importer: which rows it sends, and how it reports a row that fails."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, cast

import pytest

from kvstore.bulk.rows import Row
from kvstore.cli.files.importer import Importer
from kvstore.errors import BatchFailed, InvalidArgument, OutcomeUnknown

if TYPE_CHECKING:
    from kvstore.client import AsyncClient


class FakeClient:
    """A fake client that records puts after a short delay. It rejects the value b"bad", and loses
    the response for b"lost" `losses` times."""

    def __init__(self, losses: int = 0) -> None:
        self.puts: list[tuple[bytes, bytes, float | None]] = []
        self.has_put = threading.Event()
        self._losses = losses

    async def put_many(self, items: Mapping[bytes, bytes], ttl: float | None = None) -> None:
        if b"bad" in items.values():
            raise InvalidArgument("it is bad")
        await asyncio.sleep(0.001)
        self.puts += ((key, value, ttl) for key, value in items.items())
        self.has_put.set()
        if b"lost" in items.values() and self._losses:
            self._losses -= 1
            failed = {k: OutcomeUnknown("no answer") for k, v in items.items() if v == b"lost"}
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


def test_a_put_without_a_response_is_retried_a_limited_number_of_times() -> None:
    rows = [Row(b"a", b"1"), Row(b"b", b"lost", 0, 2)]
    store = FakeClient(losses=2)
    assert run(store, rows).done == 2
    assert [key for key, _value, _ttl in store.puts].count(b"b") == 3
    with pytest.raises(OutcomeUnknown, match="line 2, key b: no answer"):
        run(FakeClient(losses=100), rows)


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
