"""Generates the tables in docs/reference/metrics.md, or verifies them with --check."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Final

from kvstore.metrics.catalogue import FAMILIES
from kvstore.metrics.services import BackupMetrics, MirrorMetrics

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
        for family in families:
            labels = ", ".join(f"`{label}`" for label in family.labels)
            kind = f"{family.kind}: {labels}" if labels else str(family.kind)
            parts.append(f"| `{family.name}` | {kind} | {family.help} | {family.alert_when} |\n")
    parts.append(_HEADING.format("Mirror and continuous backup"))
    for service in (MirrorMetrics, BackupMetrics):
        for name, metric_kind, help_text, alert_when in service.descriptions().values():
            parts.append(f"| `{name}` | {metric_kind} | {help_text} | {alert_when} |\n")
    return "".join(parts)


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
