"""Waits until all replicas have caught up, so that a rolling restart may stop the next node."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from kvstore.client.admin.status import ClusterStatus
from kvstore.errors import Unavailable

INTERVAL_S: Final = 1.0
"""The time between two statuses. A replica has this long to apply what was committed."""


async def wait_caught_up(
    status: Callable[[], Awaitable[ClusterStatus]], report: Callable[[str], None]
) -> ClusterStatus:
    """Polls `status` until `lag_reason` finds nothing, and calls `report` with each new reason."""
    before: ClusterStatus | None = None
    reported = ""
    while True:
        try:
            now = await status()
        except Unavailable:
            before, reason = None, "no node responds"
        else:
            reason = lag_reason(before or now, now)
            if not reason:
                return now
            if before is None and now.is_healthy:
                reason = reported  # followers of a busy leader always lag within one status
            before = now if now.is_healthy else None
        if reason != reported:
            report(reported := reason)
        await asyncio.sleep(INTERVAL_S)


def lag_reason(before: ClusterStatus, now: ClusterStatus) -> str:
    """Returns why some replica lacks entries that were committed `before`; "" if none does."""
    if silent := [node.node_id for node in now.nodes if not node.is_reachable]:
        return f"no response from {', '.join(silent)}"
    if not now.is_healthy:
        return "a partition has no leader"
    pairs = zip((before.meta, *before.partitions), (now.meta, *now.partitions), strict=True)
    behind = {
        node: None
        for earlier, group in pairs
        for node in group.replicas
        if (group.applied or {}).get(node, 0) < (earlier.commit_index or 0)
    }
    return f"catching up: {', '.join(sorted(behind))}" if behind else ""
