"""The tables of the comparison with etcd: a row for each case, and a column for each store."""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from statistics import geometric_mean
from typing import Any, Final

from benchmarks.etcd.cases import CASES, ETCDS, GROUPS, PEERS, Case
from benchmarks.etcd.variants import DEFAULT
from benchmarks.support.report import Pairs, markdown_table, median_or_zero

Runs = dict[str, list[dict[str, Any]]]
"""The summaries of a case's runs, by store, with one for each round."""

_INTRODUCTION: Final = (
    "Medians of the runs. A ratio is the median of the rounds' ratios, with their range. A case"
    " that names no callers has eight processes with one `Client` each. The callers of `etcd` and"
    " `valkey` are goroutines of one Go process. `etcd-python` is etcd with a Python client in each"
    " process, and runs only the cases of `Client`. Valkey skips batches, and cases with fewer than"
    " 16 callers. The *bare* times above are those of single steps on this machine, without a"
    " cluster.\n"
)
_CURRENT_BUILDS: Final = (DEFAULT.name, "interpreted")
"""The stores that are compared with all others. `make bench-etcd` adds the second."""
_RATE: Final = "operations_per_second"
_MEDIANS: Final = (
    ("Operations per second", _RATE, 1, ",.0f"),
    ("Median latency in ms", "p50_ms", 1, ".2f"),
    ("99th percentile in ms", "p99_ms", 1, ".1f"),
    ("CPU time of the servers per operation, in µs", "server_cpu_s_per_1000", 1000, ",.0f"),
    ("CPU time of the clients per operation, in µs", "client_cpu_s_per_1000", 1000, ",.0f"),
)
"""The title of each table, its field of a run's summary, a factor and a format."""


def page(found: Mapping[Case, Runs]) -> str:
    """Returns the tables of the result file."""

    def table(
        title: str, columns: Sequence[str], cell: Callable[[Runs, str], str], *last: Sequence[str]
    ) -> str:
        rows = [
            (
                f"`{case.name}`: {case.what}",
                *(cell(runs, store) if store in runs else "" for store in columns),
            )
            for case, runs in found.items()
        ]
        return f"## {title}\n\n{markdown_table(('', *columns), [*rows, *last])}"

    def ratios(title: str, pairs: Mapping[str, tuple[str, str]]) -> str:
        means = [
            (f"**geometric mean of {what}**", *(_mean(group, *pair) for pair in pairs.values()))
            for what, group in _complete_groups(found).items()
        ]
        return table(title, list(pairs), lambda runs, column: _ratio(runs, *pairs[column]), *means)

    stores = list(dict.fromkeys(store for runs in found.values() for store in runs))
    parts = [_INTRODUCTION]
    for etcd, title in ETCDS.items():
        if etcd in stores:
            ours = {store: (store, etcd) for store in stores if store not in PEERS}
            parts.append(ratios(f"Throughput: each column ÷ {title}", ours))
    for build in _CURRENT_BUILDS:
        bases = [store for store in stores if store not in (build, DEFAULT.name, *ETCDS)]
        if build in stores and bases:
            title = f"Throughput: {build} ÷ each column"
            parts.append(ratios(title, {base: (build, base) for base in bases}))
    for title, field, factor, style in _MEDIANS:
        parts.append(table(title, stores, partial(_median, field, factor, style)))
    parts.append(table("Failed operations in all runs", stores, _failures))
    parts.append(table("Operations per second in each round", stores, _rates))
    return "\n".join(parts)


def _complete_groups(found: Mapping[Case, Runs]) -> dict[str, list[Runs]]:
    """Returns the runs of each group whose cases have all run, by the group's description."""
    groups = {
        what: [each for each in CASES if name in each.groups] for name, what in GROUPS.items()
    }
    return {
        what: [found[case] for case in cases]
        for what, cases in groups.items()
        if all(case in found for case in cases)
    }


def _mean(group: Sequence[Runs], store: str, base: str) -> str:
    if any(base not in runs for runs in group):
        return ""
    medians = [median_or_zero(Pairs(runs[store], runs[base]).ratios(_RATE)) for runs in group]
    return f"{geometric_mean(medians):.2f}" if all(medians) else ""


def _rates(runs: Runs, store: str) -> str:
    return " ".join(str(run[_RATE]) for run in runs[store])


def _ratio(runs: Runs, store: str, base: str) -> str:
    ratios = Pairs(runs[store], runs[base]).ratios(_RATE) if base in runs else []
    if not ratios:
        return ""
    return f"{median_or_zero(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"


def _median(field: str, factor: int, style: str, runs: Runs, store: str) -> str:
    return format(factor * median_or_zero([run[field] for run in runs[store]]), style)


def _failures(runs: Runs, store: str) -> str:
    return f"{sum(run['failures'] for run in runs[store]):,}"
