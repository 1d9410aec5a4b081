"""Polls a cluster for `kvstore top`, and prints the results when there is no live view."""

from __future__ import annotations

import asyncio
import os
import sys
from datetime import UTC, datetime
from typing import Final

from kvstore.cli.admin.hot import key_record
from kvstore.cli.keys.ranges import write_patiently
from kvstore.cli.options import as_record
from kvstore.cli.printing import json_line
from kvstore.cli.top.top_figures import Look, look_of
from kvstore.cli.top.top_picture import LINES_BESIDE_ROWS, picture
from kvstore.client import AsyncClient
from kvstore.client.admin.hot_keys import LIMIT_MAX, HotBy
from kvstore.dashboard.observer import Observer
from kvstore.errors import PermissionDenied, Unavailable

_PRINTED_COLUMNS: Final = 200
"""The width to use for a file or a pipe."""
_PRINTED_ROWS: Final = 20


class Looks:
    """Polls a cluster, and returns the data for each refresh of `kvstore top`."""

    def __init__(self, client: AsyncClient, hot_by: HotBy) -> None:
        self._client = client
        self._observer = Observer(client, hot_by=hot_by, hot_limit=LIMIT_MAX)

    async def first(self) -> Look:
        """Polls for the first time. Raises the client's error if the cluster is unreachable."""
        await self._client.cluster_map()
        return await self.next(self._observer.hot_by)

    async def next(self, hot_by: HotBy) -> Look:
        """Polls the cluster, ranking hot keys by `hot_by`, and returns what to show.

        Once a poll has succeeded, later failures are not raised but set the result's `problem`.
        """
        observer = self._observer
        observer.hot_by = hot_by
        before = observer.moments[-1] if observer.moments else None
        view = await observer.look()
        if view.status is None:
            raise (PermissionDenied if view.is_refused else Unavailable)(str(view.problem))
        latest = observer.moments[-1] if observer.moments else None
        return look_of(view, view.status, None if latest is before else latest, hot_by)


async def print_looks(
    client: AsyncClient, hot_by: HotBy, interval_s: float, *, is_once: bool, is_json: bool
) -> None:
    """Prints the cluster's activity every `interval_s` as text or JSON; once with `is_once`."""
    looks = Looks(client, hot_by)
    await looks.first()
    columns = os.get_terminal_size(1).columns if sys.stdout.isatty() else 0
    while True:
        await asyncio.sleep(interval_s)
        look = await looks.next(hot_by)
        data = json_line(_record(look)) if is_json else _text(look, columns or _PRINTED_COLUMNS)
        await write_patiently(bytearray(data))
        if is_once:
            return
        if not is_json:
            await write_patiently(bytearray(b"\n"))


def _text(look: Look, columns: int) -> bytes:
    """Renders a poll as plain text, tall enough for all nodes."""
    lines = picture(look, columns, LINES_BESIDE_ROWS + 2 * len(look.nodes) + _PRINTED_ROWS)
    text = "\n".join(line.text.rstrip() for line in lines)
    return f"{text.rstrip()}\n".encode()


def _record(look: Look) -> dict[str, object]:
    paces = {"reads": look.reads, "writes": look.writes, "scans": look.scans}
    return {
        "at": datetime.fromtimestamp(look.at_s, UTC).isoformat(timespec="milliseconds"),
        "problem": look.problem,
        "healthy": look.is_healthy,
        "mood": look.verdict.mood,
        "state": look.verdict.sentence,
        "notes": list(look.verdict.more),
        "security": as_record(look.security),
        **{name: pace and as_record(pace) for name, pace in paces.items()},
        "refused_per_s": look.refused_per_s,
        "nodes": [as_record(node) for node in look.nodes],
        "partitions": [as_record(partition) for partition in look.partitions],
        "hot_by": look.hot_by,
        "hot_keys": [key_record(key) for key in look.hot_keys],
        "hot_keys_problem": look.hot_keys_problem,
    }
