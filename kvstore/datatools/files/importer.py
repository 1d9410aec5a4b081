"""Writes the rows of an imported file or of a backup to the cluster, in batches."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from kvstore.client.lock.parts import LockPart, lock_part
from kvstore.codec.limits import Limits
from kvstore.codec.text import counted
from kvstore.console.printing import print_message, shortened
from kvstore.datatools.bulk.putter import Putter
from kvstore.datatools.bulk.rows import Row, is_state_key
from kvstore.datatools.bulk.writer import in_steps, sweeper_keys_last
from kvstore.errors import (
    ConfigurationError,
    InvalidArgument,
)
from kvstore.gateways.redis.write_order import Step

if TYPE_CHECKING:
    from kvstore import AsyncClient

_READ_AHEAD_BYTES: Final = 8 << 20
"""Enough for a batch of large values to keep several leaders busy."""
_ROW_OVERHEAD_BYTES: Final = _READ_AHEAD_BYTES // 4096
"""Limits the number of small rows in a batch."""
_REMEMBERED_KEYS_MAX: Final = 500_000
"""These take about 55 MB."""


def safe_to_import(rows: Iterator[Row[bytes]]) -> Iterator[Row[bytes]]:
    """Yields `rows` without locks and the state of mirrors, and with the Redis sweeper's keys last.

    A mirror's state would let that mirror overwrite this cluster. And a gateway's sweeper would
    delete the pages of a collection whose root is later in the file, or past a wrong row.
    """
    has_warned, rows = False, _without_locks(rows)
    for row in sweeper_keys_last(rows):
        if not is_state_key(row.key):
            yield row
        elif not has_warned:
            print_message(f"keys of a mirror, such as {shortened(row.key)}, are left out")
            has_warned = True


def _without_locks(rows: Iterator[Row[bytes]]) -> Iterator[Row[bytes]]:
    """Leaves out locks and their queues, which exports had up to 0.16.0. An imported lock would
    have no holder, and would replace one that has."""
    locks = 0
    for row in rows:
        if part := lock_part(row.key, row.value):
            locks += part is LockPart.LOCK
        else:
            yield row
    if locks:
        print_message(f"left out {counted(locks, 'locks')}, which nobody would hold")


def checking_repeated_keys(
    rows: Iterator[Row[bytes]], origin: str, *, last_wins: bool
) -> Iterator[Row[bytes]]:
    """Yields `rows`, and remembers the first keys. If a row would replace the value of an earlier
    one, raises ConfigurationError, or with `last_wins` says so at the end."""
    values: dict[int, int] = {}
    example = b""
    for row in rows:
        key, value = hash(row.key), hash(row.value)
        if values.get(key, value) != value:
            example = row.key
            if not last_wins:
                raise ConfigurationError(
                    f"{origin} {row.line}: an earlier row has the key {shortened(row.key)} too;"
                    " build the key from fields that tell the rows apart, or give --last-wins"
                )
        if len(values) < _REMEMBERED_KEYS_MAX:
            values[key] = value
        yield row
    if example:
        print_message(f"keys such as {shortened(example)} are repeated, and their last row wins")


class LargestRows:
    """Finds the longest key and the largest value of a file, to check them before any write."""

    def __init__(self, origin: str) -> None:
        self._origin = origin
        self._of_key = self._of_value = Row(b"?", b"")

    def add(self, row: Row[bytes]) -> None:
        """Takes account of `row`."""
        if len(row.key) > len(self._of_key.key):
            self._of_key = row
        if len(row.value) > len(self._of_value.value):
            self._of_value = row

    async def check(self, client: AsyncClient) -> None:
        """Raises InvalidArgument if the cluster would refuse a row for its size."""
        settings = (await client.cluster_map()).settings
        limits = Limits(settings.value_bytes_max, settings.key_bytes_max)
        for row in (self._of_key, self._of_value):
            try:
                limits.check_key(row.key)
                limits.check_value(row.value)
            except InvalidArgument as problem:
                location = f"{self._origin} {row.line}, key {shortened(row.key)}"
                raise InvalidArgument(f"{location}: {problem}") from problem


class Importer(Putter):
    """Writes the rows of an imported file or a backup to the cluster, in batches.

    Each batch has the rows that were read while the previous batch was written. If several rows
    have the same key, the last row wins.
    """

    def __init__(
        self, rows: Iterator[Row[bytes]], advance: Callable[[int], None], origin: str = ""
    ) -> None:
        """Prepares to import `rows`, whose iteration may raise KVStoreError. A row that a later
        one supersedes counts as done."""
        super().__init__(advance, origin)
        self._rows = rows

    async def run(self, client: AsyncClient) -> None:
        """Puts all rows. On an error, puts the rows that precede it, and then raises the error."""
        source = _ReadAhead(self._rows)
        while rows := await source.take():
            latest = {row.key: row for row in rows}
            # Only the sweeper's keys wait, so that all other rows before an invalid one are put.
            for step in in_steps(latest.values(), first=Step.DELETE_PAGES):
                await self.put_all(client, step)
            self.done += len(rows) - len(latest)


class _ReadAhead:
    """Reads rows in a separate thread, so that the event loop never blocks on a file or pipe."""

    def __init__(self, rows: Iterator[Row[bytes]]) -> None:
        self._loop = asyncio.get_running_loop()
        self._lock = threading.Condition()
        """Guards the fields below, and is notified when there is space for more rows."""
        self._rows: list[Row[bytes]] = []
        self._bytes = 0
        self._is_finished = False
        self._problem: Exception | None = None
        self._has_update = asyncio.Event()
        # A daemon: the process can end while the thread waits for its pipe.
        threading.Thread(target=self._read, args=(rows,), daemon=True).start()

    async def take(self) -> list[Row[bytes]]:
        """Waits for rows, and returns all that were read since the last call. Returns an empty list
        at the end, or raises the reader's error."""
        while True:
            self._has_update.clear()  # before the check, so that no later row is missed
            with self._lock:
                rows, self._rows, self._bytes = self._rows, [], 0
                is_finished = self._is_finished
                self._lock.notify()
            if rows:
                return rows
            if is_finished:
                if self._problem is not None:
                    raise self._problem
                return rows
            await self._has_update.wait()

    def _read(self, rows: Iterator[Row[bytes]]) -> None:
        try:
            for row in rows:
                with self._lock:
                    while self._bytes >= _READ_AHEAD_BYTES:
                        self._lock.wait()
                    self._rows.append(row)
                    self._bytes += len(row.key) + len(row.value) + _ROW_OVERHEAD_BYTES
                    if len(self._rows) == 1:
                        self._wake_consumer()
        except Exception as problem:
            self._problem = problem
        with self._lock:
            self._is_finished = True
        self._wake_consumer()

    def _wake_consumer(self) -> None:
        with suppress(RuntimeError):  # the loop is closed, and takes no more rows
            self._loop.call_soon_threadsafe(self._has_update.set)


def describe_speed(records: int, elapsed_s: float) -> tuple[str, dict[str, object]]:
    """Returns the duration and rate of a transfer, as text and as fields of a JSON result."""
    rate = records / elapsed_s if elapsed_s > 0 else 0.0
    unit = "record" if round(rate) == 1 else "records"
    return (
        f"in {elapsed_s:.1f} s ({rate:,.0f} {unit}/s)",
        {"seconds": round(elapsed_s, 3), "records_per_second": round(rate)},
    )
