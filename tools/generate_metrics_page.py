"""Generates the tables in docs/reference/metrics.md, or verifies them with --check."""

import sys
from pathlib import Path
from typing import Final

from kvstore.server.metrics.catalogue import FAMILIES
from kvstore.server.metrics.families import MetricFamily
from kvstore.server.metrics.services import BackupMetrics, Description, MirrorMetrics

TARGET: Final = Path(__file__).resolve().parent.parent / "docs" / "reference" / "metrics.md"
MARK: Final = "<!-- from here on written by tools/generate_metrics_page.py -->\n"
_HEADING: Final = (
    "\n## {}\n\n| metric | type, labels | meaning | worry when |\n| --- | --- | --- | --- |\n"
)


def render() -> str:
    """Returns a table of metrics for each topic."""
    parts = [MARK]
    for topic, families in FAMILIES.items():
        parts.append(_HEADING.format(topic))
        parts.extend(map(_row, families))
    parts.append(_HEADING.format("Mirror and continuous backup"))
    for service in (MirrorMetrics, BackupMetrics):
        parts.extend(map(_row, service.descriptions().values()))
    return "".join(parts)


def _row(metric: MetricFamily | Description) -> str:
    labels = ", ".join(f"`{label}`" for label in metric.labels)
    kind = f"{metric.kind}: {labels}" if labels else str(metric.kind)
    return f"| `{metric.name}` | {kind} | {metric.help} | {metric.alert_when} |\n"


def main() -> None:
    """Writes the tables, or with --check verifies that they are up to date."""
    page = TARGET.read_text()
    text = page.partition(MARK)[0] + render()
    if "--check" not in sys.argv[1:]:
        TARGET.write_text(text)
    elif page != text:
        sys.exit("docs/reference/metrics.md is out of date: run `make docs` and commit the result")


if __name__ == "__main__":
    main()
