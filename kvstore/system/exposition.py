"""Writes metrics in the Prometheus text format, for both nodes and clients.

The format: https://prometheus.io/docs/instrumenting/exposition_formats/
"""

from collections.abc import Iterator, Mapping
from enum import StrEnum, unique

from kvstore.system.histogram import BOUNDS_S, Histogram

MetricValue = float | Histogram
Labels = tuple[str, ...]
"""Label values, in the order of the metric's label names."""


@unique
class MetricKind(StrEnum):
    """The type of a Prometheus metric."""

    COUNTER = "counter"
    """Only grows."""
    GAUGE = "gauge"
    """Goes up and down."""
    HISTOGRAM = "histogram"
    """Counts by buckets."""


def metric_lines(
    name: str,
    kind: MetricKind,
    help_text: str,
    label_names: tuple[str, ...],
    samples: Mapping[Labels, MetricValue],
) -> Iterator[str]:
    """Yields one metric in the Prometheus text format, line by line and without line endings.

    `samples` maps the values of the labels `label_names` to the metric's value.
    """
    yield f"# HELP {name} {help_text}"
    yield f"# TYPE {name} {kind}"
    for values, sample in samples.items():
        pairs = zip(label_names, values, strict=True)
        labels = [f'{label}="{_escaped(value)}"' for label, value in pairs]
        if isinstance(sample, Histogram):
            yield from _buckets(name, labels, sample)
        else:
            yield f"{name}{_in_braces(labels)} {sample}"


def _buckets(name: str, labels: list[str], histogram: Histogram) -> Iterator[str]:
    # Work on a copy, because another thread may still be writing.
    counts, total = list(histogram.counts), 0
    for bound, count in zip((*BOUNDS_S, "+Inf"), counts, strict=True):
        total += count
        within = _in_braces([*labels, f'le="{bound}"'])
        yield f"{name}_bucket{within} {total}"
    yield f"{name}_sum{_in_braces(labels)} {histogram.sum_s}"
    yield f"{name}_count{_in_braces(labels)} {total}"


def _in_braces(labels: list[str]) -> str:
    return f"{{{','.join(labels)}}}" if labels else ""


def _escaped(value: str) -> str:
    return value.replace("\\", r"\\").replace('"', r"\"").replace("\n", r"\n")
