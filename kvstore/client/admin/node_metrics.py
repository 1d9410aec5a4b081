"""Fetches and parses the metrics of nodes (docs/reference/metrics.md)."""

import asyncio
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Final

from kvstore.client.transport.connection import ConnectionPool
from kvstore.client.transport.retry import classify_error
from kvstore.cluster.ids import NodeId
from kvstore.cluster.partition.map import ClusterMap, NodeInfo
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.net.methods import Method
from kvstore.net.status import CallFailed
from kvstore.system.histogram import BOUNDS_S, Histogram

METRICS: Final = Method(pb.MetricsRequest, pb.MetricsResponse)
_LINE: Final = re.compile(r"([a-z0-9_]+)(?:\{(.*)\})? (\S+)")
_LABEL: Final = re.compile(r'([a-z]+)="((?:[^"\\]|\\.)*)"')
_ESCAPED: Final = re.compile(r"\\(.)")

Labels = frozenset[tuple[str, str]]
"""Pairs of label name and value."""


@dataclass(frozen=True, slots=True)
class NodeMetrics:
    """The metrics of one node at one point in time."""

    node_id: NodeId
    problem: str | None
    """Why the node did not respond, or None if it did."""
    figures: Mapping[str, Mapping[Labels, float]]
    """The samples by metric name, and then by their set of (label, value) pairs."""

    def total(self, name: str, **labels: str) -> float:
        """Returns the sum of the samples of metric `name` that match `labels`, or 0."""
        return sum(figure for _, figure in self._matching(name, labels))

    def by(self, label: str, name: str, **labels: str) -> dict[str, float]:
        """Returns the sums of the samples of `name` that match `labels`, grouped by `label`."""
        found: dict[str, float] = {}
        for series_labels, figure in self._matching(name, labels):
            value = dict(series_labels)[label]
            found[value] = found.get(value, 0.0) + figure
        return found

    def histogram(self, name: str, **labels: str) -> Histogram:
        """Returns the histogram `name`, merged over all series that match `labels`."""
        merged = Histogram()
        up_to = self.by("le", f"{name}_bucket", **labels)
        before = 0.0
        for bucket, bound in enumerate((*BOUNDS_S, "+Inf")):
            seen = up_to.get(str(bound), before)
            merged.counts[bucket] = round(seen - before)
            before = seen
        merged.sum_s = self.total(f"{name}_sum", **labels)
        return merged

    def _matching(self, name: str, labels: Mapping[str, str]) -> Iterator[tuple[Labels, float]]:
        wanted = labels.items()
        for series_labels, figure in self.figures.get(name, {}).items():
            if wanted <= series_labels:
                yield series_labels, figure


async def fetch_metrics(
    connections: ConnectionPool, cluster_map: ClusterMap, timeout_s: float
) -> tuple[NodeMetrics, ...]:
    """Collects the metrics of every node. Unreachable nodes are reported, and raise no error."""

    async def fetch(node: NodeInfo) -> NodeMetrics:
        try:
            response = await connections.to(node.address).call(
                METRICS, pb.MetricsRequest(), timeout_s
            )
        except CallFailed as error:
            return NodeMetrics(node.node_id, classify_error(error).detail, {})
        return NodeMetrics(node.node_id, None, parse_metrics(response.text))

    return tuple(await asyncio.gather(*map(fetch, cluster_map.nodes)))


def parse_metrics(text: str) -> dict[str, dict[Labels, float]]:
    """Parses the Prometheus text that system/exposition.py writes."""
    figures: dict[str, dict[Labels, float]] = {}
    for line in text.splitlines():
        found = _LINE.fullmatch(line)
        if found is not None:
            name, label_text, figure = found.groups()
            labels = frozenset(
                (label, _ESCAPED.sub(_unescaped, value))
                for label, value in _LABEL.findall(label_text or "")
            )
            figures.setdefault(name, {})[labels] = float(figure)
    return figures


def _unescaped(found: re.Match[str]) -> str:
    return "\n" if found[1] == "n" else found[1]
