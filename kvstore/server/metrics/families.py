"""The definition of a metric family."""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Final

from kvstore.server.metrics.sources import MetricSources
from kvstore.system.exposition import Labels, MetricKind, MetricValue, metric_lines


@dataclass(frozen=True, slots=True)
class MetricFamily:
    """A Prometheus metric family: its name, type, help text, and the function that reads it."""

    kind: MetricKind
    name: str
    help: str
    """One sentence that describes the metric."""
    read: Callable[[MetricSources], MetricValue | Mapping[Labels, MetricValue]]
    labels: tuple[str, ...] = ()
    alert_when: str = ""
    """The condition under which an operator should worry; empty if the metric only gives context
    for other metrics."""

    def lines(self, sources: MetricSources) -> Iterator[str]:
        """Reads the current values, and returns their lines in the Prometheus text format."""
        found = self.read(sources)
        figures: Mapping[Labels, MetricValue] = found if isinstance(found, Mapping) else {(): found}
        return metric_lines(self.name, self.kind, self.help, self.labels, figures)


counter: Final = partial(MetricFamily, MetricKind.COUNTER)
gauge: Final = partial(MetricFamily, MetricKind.GAUGE)
histogram: Final = partial(MetricFamily, MetricKind.HISTOGRAM)
