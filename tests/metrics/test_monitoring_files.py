"""The files for Prometheus and Grafana name metrics that exist, and every alert is explained."""

import json
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from kvstore.server.metrics.catalogue import FAMILIES
from kvstore.server.metrics.families import MetricFamily
from kvstore.server.metrics.services import BackupMetrics, MirrorMetrics
from kvstore.system.exposition import MetricKind

ROOT = Path(__file__).parents[2]
FILES = ROOT / "monitoring"
RULES = (FILES / "alerts.yml").read_text()
ALERTS = re.findall(r"- alert: (\w+)", RULES)
METRIC = re.compile(r"\b(?:kvstore|process)_[a-z0-9_]+")


def names_of(family: MetricFamily) -> set[str]:
    """The names under which Prometheus stores a family."""
    if family.kind is not MetricKind.HISTOGRAM:
        return {family.name}
    return {f"{family.name}_{part}" for part in ("bucket", "sum", "count")}


KNOWN = {name for each in FAMILIES.values() for family in each for name in names_of(family)}
KNOWN |= {
    each.name for kind in (MirrorMetrics, BackupMetrics) for each in kind.descriptions().values()
}


@pytest.mark.parametrize("file", ["alerts.yml", "grafana-dashboard.json"])
def test_alerts_and_the_dashboard_use_only_existing_metrics(file: str) -> None:
    asked = set(METRIC.findall((FILES / file).read_text()))
    assert asked
    assert asked <= KNOWN


def test_the_metrics_docs_use_only_existing_metrics() -> None:
    reference = (ROOT / "docs" / "reference" / "metrics.md").read_text().partition("<!--")[0]
    page = (ROOT / "docs" / "operate" / "monitoring.md").read_text() + reference
    families = {family.name for each in FAMILIES.values() for family in each}
    assert set(METRIC.findall(page)) <= KNOWN | families


@pytest.mark.parametrize("alert", ALERTS)
def test_every_alert_has_a_section_in_the_manual(alert: str) -> None:
    page = (ROOT / "docs" / "operate" / "monitoring.md").read_text()
    assert re.search(rf"^### {alert}\n\n\S", page, re.MULTILINE)


def test_dashboard_panels_do_not_overlap_and_have_descriptions() -> None:
    panels = json.loads((FILES / "grafana-dashboard.json").read_text())["panels"]
    taken: set[tuple[int, int]] = set()
    for panel in panels:
        place = panel["gridPos"]
        cells = {
            (x, y)
            for x in range(place["x"], place["x"] + place["w"])
            for y in range(place["y"], place["y"] + place["h"])
        }
        assert not cells & taken, panel["title"]
        assert max(x for x, _y in cells) < 24
        taken |= cells
        assert panel["type"] == "row" or panel["description"]


@pytest.mark.skipif(not shutil.which("promtool"), reason="needs Debian's prometheus")
@pytest.mark.parametrize(
    ("task", "file"),
    [
        ("check config", FILES / "prometheus.yml"),
        ("check rules", FILES / "alerts.yml"),
        ("test rules", Path(__file__).with_name("alerts_test.yml")),
    ],
)
def test_promtool_accepts_the_monitoring_files(task: str, file: Path) -> None:
    done = subprocess.run(
        ["promtool", *task.split(), file], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
