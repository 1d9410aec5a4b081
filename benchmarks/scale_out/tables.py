"""The tables of the result: rates, their ratios within each round, and what limited the runs."""

from collections.abc import Collection, Iterator, Sequence
from itertools import combinations
from statistics import median

from benchmarks.scale_out.cases import CALLS, LAYOUTS, Layout, Setting
from benchmarks.scale_out.clusters import Result
from benchmarks.support.report import markdown_table

Results = dict[tuple[Layout, Setting, str], dict[int, Result]]
"""For each cluster, setting and call, the results by round. A failure leaves a gap."""
_Row = tuple[Layout, Setting]


def rates(results: Results, row: _Row, call: str) -> dict[int, float]:
    """Returns the calls a second by round; nothing if that case was not measured."""
    if row[0].store == "etcd" and call == "list-tagged":
        call = "list-10"
    return {number: each.per_s for number, each in results.get((*row, call), {}).items()}


def page(results: Results) -> str:
    """Returns all tables, with their headings."""
    measured = {(layout, setting) for layout, setting, _ in results}
    rows = [
        (each, setting) for each in LAYOUTS for setting in Setting if (each, setting) in measured
    ]
    by_rate = [
        (_name(row), *(_spread(rates(results, row, call).values(), ",.0f") for call in CALLS))
        for row in rows
    ]
    by_ratio = [
        (_name(one), _name(other), *(_ratio(results, one, other, call) for call in CALLS))
        for one, other in _comparisons(rows)
    ]
    limits = [
        (_name(row), call, *_limits(results[*row, call].values()))
        for row in rows
        for call in row[0].calls(row[1])
        if (*row, call) in results
    ]
    columns = ("p50, ms", "busiest node, of its quota", "load, of a core", "host, of all cores")
    return (
        "## Calls a second: median and range\n\n"
        + markdown_table(("cluster", *CALLS.values()), by_rate)
        + "\n## Ratios within each round: median and range\n\n"
        + markdown_table(("cluster", "relative to", *CALLS.values()), by_ratio)
        + "\n## Latency and CPU time: medians\n\n"
        + markdown_table(("cluster", "call", *columns), limits)
    )


def _comparisons(rows: Sequence[_Row]) -> Iterator[tuple[_Row, _Row]]:
    """Compares each row with its store's smallest cluster, more replicas with fewer, and kvstore's
    smallest and largest cluster with the other rows that have no throttled node."""
    for store in ("kvstore", "etcd"):
        own = [row for row in rows if row[0].store == store]
        yield from ((row, own[0]) for row in own[1:])
    ours = [row for row in rows if row[0].store == "kvstore" and row[1] is Setting.USUAL]
    for fewer, more in combinations(ours, 2):
        if fewer[0].nodes == more[0].nodes and fewer[0].replicas < more[0].replicas:
            yield more, fewer
    others = [row for row in rows if row not in ours and not row[1].is_throttled]
    for one in dict.fromkeys([*ours[:1], *sorted(ours, key=lambda row: row[0].nodes)[-1:]]):
        yield from ((one, other) for other in others if other[0] != one[0])


def _name(row: _Row) -> str:
    return ", ".join(filter(None, (row[0].name, row[1].value)))


def _ratio(results: Results, one: _Row, other: _Row, call: str) -> str:
    first, second = rates(results, one, call), rates(results, other, call)
    return _spread([first[at] / second[at] for at in first if second.get(at)], ".2f")


def _spread(values: Collection[float], form: str) -> str:
    if not values:
        return ""
    return f"{median(values):{form}} ({min(values):{form}} to {max(values):{form}})"


def _limits(runs: Collection[Result]) -> list[str]:
    shares = zip(*((each.busiest, each.load_cores, each.host_share) for each in runs), strict=True)
    return [f"{median(each.p50_ms for each in runs):.0f}", *(f"{median(s):.0%}" for s in shares)]
