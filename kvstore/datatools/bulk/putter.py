"""Puts batches of rows with their TTLs, and repeats the puts whose outcome is unknown."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

from kvstore.client.outcomes import gather_all
from kvstore.console.printing import shortened
from kvstore.datatools.bulk.rows import Row
from kvstore.errors import BatchFailed, InvalidArgument, KVStoreError, OutcomeUnknown

if TYPE_CHECKING:
    from kvstore import AsyncClient


class Putter:
    """Puts rows, and counts them."""

    def __init__(self, advance: Callable[[int], None], origin: str = "") -> None:
        """`advance` is called with the number of finished rows. In errors, `origin` precedes the
        number of a row, as in "a.csv, line"."""
        self.done = 0
        """How many rows are finished."""
        self._advance = advance
        self._origin = origin

    async def put_all(self, client: AsyncClient, rows: Iterable[Row[bytes]]) -> None:
        """Puts rows with distinct keys, in any order."""
        by_ttl: dict[int, list[Row[bytes]]] = {}
        for row in rows:
            by_ttl.setdefault(row.ttl_ms, []).append(row)
        await gather_all(self._put(client, each) for each in by_ttl.values())

    async def _put(self, client: AsyncClient, rows: list[Row[bytes]]) -> None:
        """Puts rows with distinct keys and the same TTL.

        Puts of unknown outcome are retried, until a retry stores nothing.
        """
        is_retry = False
        while rows:
            try:
                values = {row.key: row.value for row in rows}
                await client.put_many(values, ttl=rows[0].ttl_ms / 1000 or None)
                failed: dict[bytes, KVStoreError] = {}
            except BatchFailed as problem:
                failed = problem.failed
            except KVStoreError as problem:
                if isinstance(problem, InvalidArgument) and len(rows) > 1:
                    # One invalid row failed the whole batch. Bisect, to put the rows before it.
                    await self._put(client, rows[: len(rows) // 2])
                    await self._put(client, rows[len(rows) // 2 :])
                    return
                failed = {rows[0].key: problem}
            self.done += len(rows) - len(failed)
            self._advance(self.done)
            is_stuck = is_retry and len(failed) == len(rows)
            rows, is_retry = [row for row in rows if row.key in failed], True
            for row in rows:
                reason = failed[row.key]
                if is_stuck or not isinstance(reason, OutcomeUnknown):
                    location = f"{self._origin} {row.line}, " if row.line else ""
                    advice = "; to wait longer, raise --timeout" if is_stuck else ""
                    raise type(reason)(f"{location}key {shortened(row.key)}: {reason}{advice}")
