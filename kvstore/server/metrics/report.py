"""Renders all metrics of a node in short slices, so that Raft work can run in between."""

import asyncio
from itertools import chain
from typing import Final

from kvstore.server.metrics.catalogue import FAMILIES
from kvstore.server.metrics.sources import MetricSources

_SLICE_S: Final = 0.001
"""Rendering yields to the event loop after this time."""


async def render_metrics(sources: MetricSources) -> str:
    """Returns all metrics of a node in the Prometheus text format."""
    now_s = sources.this_node.host.monotonic_s
    lines: list[str] = []
    ends_s = now_s() + _SLICE_S
    for family in chain.from_iterable(FAMILIES.values()):
        for line in family.lines(sources):
            lines.append(line)
            if now_s() > ends_s:
                await asyncio.sleep(0)
                ends_s = now_s() + _SLICE_S
    return "\n".join(lines) + "\n"
