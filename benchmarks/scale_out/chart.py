"""Draws throughput against nodes as SVG text, with one panel for each call. Does no I/O."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from benchmarks.scale_out.cases import CALLS, LAYOUTS, Setting
from benchmarks.scale_out.tables import Results, rates
from benchmarks.support.chart import Panel, image

_PANELS: Final = ("put", "get", "transfer", "list-10")
_NODES: Final = (3, 5, 6, 9)


def chart(results: Results, share: float, callers: int) -> str:
    """Returns an image of the medians, with a bar for the range of the rounds."""
    note = f"Calls a second, with {share:.0%} of a core for each node and {callers} callers"
    return image(note, [_panel(results, call) for call in _PANELS])


def _panel(results: Results, call: str) -> Panel:
    lines = {store: _series(results, store, call) for store in ("kvstore", "etcd")}
    return Panel(CALLS[call], "nodes", _NODES, lines)


def _series(results: Results, store: str, call: str) -> Mapping[float, Sequence[float]]:
    """Returns for each number of nodes the rate in each round."""
    layouts = [each for each in LAYOUTS if each.store == store and each.partitions > 1]
    found = {each.nodes: rates(results, (each, Setting.USUAL), call) for each in layouts}
    return {nodes: runs for nodes, runs in found.items() if runs}
