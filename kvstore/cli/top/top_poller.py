"""Polls a cluster for `kvstore top`, and prints the results when there is no live view."""

import asyncio
import os
import sys
from datetime import UTC, datetime
from typing import Final

from kvstore import AsyncClient
from kvstore.cli.admin.hot import hot_key_record
from kvstore.cli.keys.ranges import write_nonblocking
from kvstore.cli.options import as_record
from kvstore.cli.top.top_figures import TopFrame, build_frame
from kvstore.cli.top.top_layout import FIXED_LINES, render_frame
from kvstore.client.admin.callers import LIMIT_MAX
from kvstore.client.admin.hot_keys import HotBy
from kvstore.console.printing import json_line
from kvstore.dashboard.observer import ClusterObserver
from kvstore.errors import PermissionDenied, Unavailable

_PRINTED_COLUMNS: Final = 200
"""The width to use for a file or a pipe."""
_PRINTED_ROWS: Final = 20


class TopPoller:
    """Polls a cluster, and returns the data for each refresh of `kvstore top`."""

    def __init__(self, client: AsyncClient, hot_by: HotBy) -> None:
        self._client = client
        self._observer = ClusterObserver(client, hot_by=hot_by, hot_limit=LIMIT_MAX)

    async def first(self) -> TopFrame:
        """Polls for the first time. Raises the client's error if the cluster is unreachable."""
        await self._client.cluster_map()
        return await self.next(self._observer.hot_by)

    async def next(self, hot_by: HotBy) -> TopFrame:
        """Polls the cluster, ranking hot keys by `hot_by`, and returns what to show.

        Once a poll has succeeded, later failures are not raised but set the result's `problem`.
        """
        observer = self._observer
        observer.hot_by = hot_by
        before = observer.intervals[-1] if observer.intervals else None
        view = await observer.poll()
        if view.status is None:
            raise (PermissionDenied if view.is_refused else Unavailable)(str(view.problem))
        latest = observer.intervals[-1] if observer.intervals else None
        return build_frame(view, view.status, None if latest is before else latest, hot_by)


async def print_frames(
    client: AsyncClient, hot_by: HotBy, interval_s: float, *, is_once: bool, is_json: bool
) -> None:
    """Prints the cluster's activity every `interval_s` as text or JSON; once with `is_once`."""
    poller = TopPoller(client, hot_by)
    await poller.first()
    columns = os.get_terminal_size(1).columns if sys.stdout.isatty() else 0
    while True:
        await asyncio.sleep(interval_s)
        frame = await poller.next(hot_by)
        data = json_line(_record(frame)) if is_json else _text(frame, columns or _PRINTED_COLUMNS)
        await write_nonblocking(bytearray(data))
        if is_once:
            return
        if not is_json:
            await write_nonblocking(bytearray(b"\n"))


def _text(frame: TopFrame, columns: int) -> bytes:
    """Renders a poll as plain text, tall enough for all nodes."""
    lines = render_frame(frame, columns, FIXED_LINES + 2 * len(frame.nodes) + _PRINTED_ROWS)
    text = "\n".join(line.text.rstrip() for line in lines)
    return f"{text.rstrip()}\n".encode()


def _record(frame: TopFrame) -> dict[str, object]:
    rates = {"reads": frame.reads, "writes": frame.writes, "scans": frame.scans}
    return {
        "at": datetime.fromtimestamp(frame.at_s, UTC).isoformat(timespec="milliseconds"),
        "problem": frame.problem,
        "healthy": frame.is_healthy,
        "mood": frame.verdict.mood,
        "state": frame.verdict.sentence,
        "notes": list(frame.verdict.more),
        "security": as_record(frame.security),
        **{name: rate and as_record(rate) for name, rate in rates.items()},
        "refused_per_s": frame.refused_per_s,
        "nodes": [as_record(node) for node in frame.nodes],
        "partitions": [as_record(partition) for partition in frame.partitions],
        "hot_by": frame.hot_by,
        "hot_keys": [hot_key_record(key) for key in frame.hot_keys],
        "hot_keys_problem": frame.hot_keys_problem,
        "callers": [as_record(caller) for caller in frame.callers],
        "callers_problem": frame.callers_problem,
    }
