"""Rendering the metrics yields to the event loop regularly."""

import asyncio
from itertools import count
from types import SimpleNamespace
from typing import Any

import pytest

from kvstore.server.metrics import report
from kvstore.server.metrics.families import gauge

PARTITIONS = 1000
LINE_S = 0.0001
"""The time that each line takes on the fake clock."""


async def test_rendering_a_long_report_yields_to_the_event_loop(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    figures: Any = {(str(partition),): 1 for partition in range(PARTITIONS)}
    family = gauge("f", "Help.", lambda _: figures, ("partition",))
    monkeypatch.setattr(report, "FAMILIES", {"topic": (family,)})
    clock = count()
    host = SimpleNamespace(monotonic_s=lambda: next(clock) * LINE_S)
    sources: Any = SimpleNamespace(this_node=SimpleNamespace(host=host))
    written = asyncio.create_task(report.render_metrics(sources))
    turns = 0
    while not written.done():
        await asyncio.sleep(0)
        turns += 1
    assert (await written).count("\n") == PARTITIONS + 2
    # Each slice takes a millisecond, plus at most one line.
    assert turns >= PARTITIONS * LINE_S / 0.0012
