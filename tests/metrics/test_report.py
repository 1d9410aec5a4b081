"""A report leaves the event loop to others again and again."""

from __future__ import annotations

import asyncio
from itertools import count
from types import SimpleNamespace
from typing import Any

import pytest

from kvstore.metrics import report
from kvstore.metrics.families import MetricFamily
from kvstore.system.exposition import MetricKind

PARTITIONS = 1000
LINE_S = 0.0001
"""Each line takes so long, as the fake clock has it."""


async def test_rounds_go_on_while_a_long_report_is_written(monkeypatch: pytest.MonkeyPatch) -> None:
    figures: Any = {(str(partition),): 1 for partition in range(PARTITIONS)}
    family = MetricFamily("f", MetricKind.GAUGE, "Help.", lambda _: figures, ("partition",))
    monkeypatch.setattr(report, "FAMILIES", {"topic": (family,)})
    clock = count()
    host = SimpleNamespace(monotonic_s=lambda: next(clock) * LINE_S)
    sources: Any = SimpleNamespace(view=SimpleNamespace(host=host))
    written = asyncio.create_task(report.render_metrics(sources))
    turns = 0
    while not written.done():
        await asyncio.sleep(0)
        turns += 1
    assert (await written).count("\n") == PARTITIONS + 2
    # A millisecond at a time, and what one line takes more.
    assert turns >= PARTITIONS * LINE_S / 0.0012
