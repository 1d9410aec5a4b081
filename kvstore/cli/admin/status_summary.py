"""The short form of `kvstore status` for terminals, and the judgement of `status --check`."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Final

from kvstore.cli.suggestions import for_this_cluster
from kvstore.client.admin.health import (
    Severity,
    describe_faulty_links,
    node_state,
    summarize_health,
    unreachable_state,
)
from kvstore.console.terminal import write_wide_table, write_wrapped

if TYPE_CHECKING:
    from kvstore.client.admin.status import ClusterStatus, NodeStatus

_COLUMNS: Final = ("node", "address", "state", "leads", "data", "disk free", "uptime")
_SIZE_UNITS: Final = ((1 << 40, "TiB"), (1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB"))
_TIME_UNITS: Final = ((86400, "d"), (3600, "h"), (60, "min"), (1, "s"))


def print_summary(status: ClusterStatus, notes: Iterable[str], args: Namespace) -> None:
    """Prints a summary of the cluster's health, a table of its nodes, and `notes`."""
    verdict = summarize_health(status)
    for line in (verdict.sentence, *verdict.more):
        write_wrapped(for_this_cluster(line, args))
    write_wide_table(_COLUMNS, (_cells(status, node) for node in status.nodes))
    for line in (*notes, "For all figures and partitions: kvstore status --output table"):
        write_wrapped(for_this_cluster(line, args))


def problems(status: ClusterStatus) -> Iterator[str]:
    """Yields what is wrong with the cluster. Uneven load and work in progress do not count."""
    verdict = summarize_health(status)
    if verdict.mood.is_worse_than(Severity.NOTICE):
        yield verdict.sentence
    if links := describe_faulty_links(status):
        yield links
    if status.meta.leader is None:
        yield "the meta group has no leader"
    for node in status.nodes:
        for sentence in node.warnings or ():
            yield f"{node.node_id}: {sentence}"
        if node.rebuilds:
            yield f"{node.node_id} has replaced damaged data"


def health_state(node: NodeStatus) -> str:
    """Returns the node's state for scripts: "full", "up", or why it gave no status."""
    return unreachable_state(node) if node.problem else "full" if node.short_of_space else "up"


def describe_leads(status: ClusterStatus, node: NodeStatus) -> str:
    """Returns how many partitions the node leads, with the meta group apart, as in "5+meta"."""
    if node.leads and node.node_id == status.meta.leader:
        return f"{node.leads - 1}+meta"
    return "-" if node.leads is None else str(node.leads)


def _cells(status: ClusterStatus, node: NodeStatus) -> tuple[object, ...]:
    return (
        node.node_id,
        node.address or "-",
        node_state(status, node),
        describe_leads(status, node),
        _in_units(node.data_bytes, _SIZE_UNITS),
        _in_units(node.free_bytes or None, _SIZE_UNITS),
        _in_units(node.uptime_s, _TIME_UNITS),
    )


def _in_units(value: float | None, units: tuple[tuple[int, str], ...]) -> str:
    """Formats `value` in the largest of `units` that gives at least 10; a dash for None."""
    if value is None:
        return "-"
    size, name = next((unit for unit in units if value >= 10 * unit[0]), units[-1])
    return f"{value / size:.0f} {name}"
