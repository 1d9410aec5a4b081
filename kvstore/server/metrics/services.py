"""The metrics of `kvstore mirror` and `kvstore backup --continuous`.

Each field is a metric. After a change, run `make docs` to regenerate docs/reference/metrics.md.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, fields
from typing import Any, ClassVar, NamedTuple

from kvstore.system.exposition import Labels, MetricKind, metric_lines


class Description(NamedTuple):
    """What Prometheus and the docs say about a metric."""

    name: str
    kind: MetricKind
    help: str
    alert_when: str
    labels: tuple[str, ...]


def _metric(help_text: str, alert_when: str = "", labels: tuple[str, ...] = ()) -> Any:
    return field(metadata={"help_text": help_text, "alert_when": alert_when, "labels": labels})


@dataclass(frozen=True, kw_only=True)
class ServiceMetrics:
    """The current values of a service's metrics. An age is None while it is unknown."""

    prefix: ClassVar[str]

    @classmethod
    def descriptions(cls) -> dict[str, Description]:
        """Returns the description of each metric, by the name of its field."""
        return {
            each.name: Description(
                cls.prefix + each.name,
                MetricKind.COUNTER if each.name.endswith("_total") else MetricKind.GAUGE,
                each.metadata["help_text"],
                each.metadata["alert_when"],
                each.metadata["labels"],
            )
            for each in fields(cls)
        }

    def lines(self, uptime_s: float) -> Iterator[str]:
        """Yields the metrics in the Prometheus text format.

        An unknown age is reported as `uptime_s`, so that a service which never makes progress
        triggers the same alert as one that has stalled.
        """
        for attribute, (name, kind, help_text, _, labels) in self.descriptions().items():
            value = getattr(self, attribute)
            samples = value if labels else {(): uptime_s if value is None else float(value)}
            yield from metric_lines(name, kind, help_text, labels, samples)


@dataclass(frozen=True, kw_only=True)
class MirrorMetrics(ServiceMetrics):
    """The metrics of `kvstore mirror`."""

    prefix = "kvstore_mirror_"

    lag_seconds: float | None = _metric(
        "The standby has every write that is older. While that is unknown, the mirror's uptime.",
        "It exceeds the span of writes that you can afford to lose.",
    )
    changes_total: int = _metric("Keys that were written or deleted in the standby.")
    failures_total: int = _metric(
        "Errors after which the mirror tried again.", "It rises for minutes: see the mirror's log."
    )
    consistent: bool = _metric(
        "1 if the standby can be promoted to a state that the source had; 0 during a full copy.",
        "0 for longer than a full copy takes.",
    )
    follows_users: bool = _metric(
        "0 if the mirror of all keys fails to carry changes of users and roles to the standby.",
        "0 for minutes: see the mirror's log.",
    )


@dataclass(frozen=True, kw_only=True)
class BackupMetrics(ServiceMetrics):
    """The metrics of `kvstore backup --continuous`."""

    prefix = "kvstore_backup_"

    age_seconds: float | None = _metric(
        "The backup has every write that is older. Before its first base, the time since it began.",
        "It exceeds the span of writes that you can afford to lose.",
    )
    base_age_seconds: float | None = _metric(
        "The age of the newest base. While there is none, the process's uptime."
    )
    interval_seconds: float = _metric("The time between two records of changes (`--interval`).")
    failing: Mapping[Labels, int] = _metric(
        "1 for each task whose last attempt has failed, with the cause.",
        "It lasts for minutes: see the backup's log.",
        ("task", "cause"),
    )
    failures_total: int = _metric(
        "Errors after which the backup tried again.", "It rises for minutes: see the backup's log."
    )
    written_bytes_total: int = _metric("Bytes of bases and increments that were written.")
