"""Draws throughput against nodes as SVG text, with one panel for each call. Does no I/O."""

from typing import Final

from benchmarks.scale_out.cases import CALLS, LAYOUTS, LISTING_DIVISOR, Setting
from benchmarks.scale_out.tables import Results, rates
from benchmarks.support.chart import FIVE_REPLICAS, Panel, image

_PANELS: Final = ("put", "get", "transfer", "list-10")
_NODES: Final = sorted({each.nodes for each in LAYOUTS})


def chart(results: Results, share: float, callers: int) -> str:
    """Returns an image of the medians, with a bar for the range of the rounds."""
    note = f"Calls a second, with {share:.0%} of a core for each node and {callers} callers"
    note += f" ({callers // LISTING_DIVISOR} for listings)"
    return image(note, [_panel(results, call) for call in _PANELS])


def _panel(results: Results, call: str) -> Panel:
    lines: dict[str, dict[float, list[float]]] = {}
    for layout in LAYOUTS:
        by_round = rates(results, (layout, Setting.USUAL), call)
        if by_round and not layout.partitions:
            name = FIVE_REPLICAS if layout.replicas == 5 else layout.store
            lines.setdefault(name, {})[layout.nodes] = list(by_round.values())
    return Panel(CALLS[call], "nodes", _NODES, lines)
