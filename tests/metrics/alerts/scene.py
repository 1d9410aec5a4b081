"""Turns the metrics of real processes, and a story of how they change, into a test for promtool."""

import json
import re
import subprocess
from collections.abc import Callable, Iterable
from pathlib import Path

RULES = Path(__file__).parents[3] / "monitoring" / "alerts.yml"
USED = frozenset(re.findall(r"\b(?:kvstore|process)_\w+", RULES.read_text()))
NODES = ("n1", "n2", "n3")
HEALTHY_S = 600
"""How long everything is healthy before a story begins."""

Page = dict[str, float]
"""The values of a target's metrics, by name and labels."""


def parse_page(lines: Iterable[str]) -> Page:
    """Returns the samples that the rules use."""
    samples = (line.rpartition(" ") for line in lines if not line.startswith("#"))
    return {name: float(value) for name, _, value in samples if name.partition("{")[0] in USED}


class Scene:
    """What the targets would respond `s` seconds after a story has begun."""

    def __init__(self, recordings: dict[str, dict[str, Page]], s: int, *, has_pods: bool) -> None:
        self.s = s
        self._recordings, self._has_pods = recordings, has_pods
        self.pages: dict[str, Page | None] = {}
        """None for a target that does not respond."""
        self._addresses: dict[str, str] = {}
        self.play("healthy")

    def play(self, recording: str) -> None:
        """Makes the targets in a recording respond as they did then."""
        self.pages |= {name: dict(page) for name, page in self._recordings[recording].items()}

    def set(self, target: str, series: str, value: float) -> None:
        """Changes a series that the target really has."""
        if (page := self.pages.get(target)) is not None:
            assert series in page, f"{target} has no series {series}"
            page[series] = value

    def add(self, target: str, lines: Iterable[str]) -> None:
        """Adds series that exist only during a fault."""
        if (page := self.pages.get(target)) is not None:
            page.update(parse_page(lines))

    def stop(self, *targets: str) -> None:
        """Ends processes, whose targets stay."""
        self.pages |= dict.fromkeys(targets)

    def delete(self, *targets: str) -> None:
        """Ends processes. Unless they are configured by hand, their targets vanish too."""
        self.stop(*targets)
        if self._has_pods:
            self.pages = {name: page for name, page in self.pages.items() if name not in targets}

    def note_restart(self, target: str, at_s: int) -> None:
        """Gives a target the start time `at_s`, and a pod a new address."""
        if target in NODES:
            self.set(target, "process_start_time_seconds", HEALTHY_S + at_s)
        if self._has_pods:
            self._addresses[target] = f"{target}-{at_s}"

    def samples(self) -> Page:
        """Returns what Prometheus stores."""
        found = {}
        for target, page in self.pages.items():
            job = f"kvstore-{target}" if target in ("mirror", "backup") else "kvstore"
            own = f'job="{job}",instance="{self._addresses.get(target, target)}"'
            if self._has_pods:
                own += f',namespace="{"other" if "other" in target else "shop"}",service="{job}"'
            for series, value in {**(page or {}), "up": int(page is not None)}.items():
                name, _, labels = series.removesuffix("}").partition("{")
                found[f"{name}{{{own}{',' if labels else ''}{labels}}}"] = value
        return found


def check_alerts(
    scene_at: Callable[[int], Scene],
    minutes: int,
    expected: Iterable[str],
    folder: Path,
    labels: dict[str, str],
) -> None:
    """Asserts that only the `expected` alerts ever fire, and all of them with `labels` throughout
    the last five minutes. Each scrape falls between two evaluations."""
    every_s = 15 if minutes <= 60 else 60
    end_s = HEALTHY_S + 60 * minutes
    scrapes = [scene_at(s - HEALTHY_S).samples() for s in range(every_s // 3, end_s, every_s)]
    series = []
    for name in {name: None for each in scrapes for name in each}:
        values = (
            each.get(name, "stale" if name in before else "_")
            for before, each in zip([{}, *scrapes], scrapes, strict=False)
        )
        series.append({"series": name, "values": " ".join(f"_ {each} _" for each in values)})
    selector = "".join(f',{name}="{value}"' for name, value in labels.items())
    firing = f'group by (alertname) (ALERTS{{alertstate="firing"{selector}}})'
    queries = (
        f'group by (alertname) (count_over_time(ALERTS{{alertstate="firing"}}[{end_s}s]))',
        f"group by (alertname) (count_over_time({firing}[5m:{every_s}s]) >= {300 // every_s})",
    )
    samples = [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in expected]
    test = {
        "interval": f"{every_s // 3}s",
        "input_series": series,
        "promql_expr_test": [
            {"expr": query, "eval_time": f"{end_s}s", "exp_samples": samples} for query in queries
        ],
    }
    file = folder / "test.yml"
    contents = {"rule_files": [str(RULES)], "evaluation_interval": f"{every_s}s", "tests": [test]}
    file.write_text(json.dumps(contents))
    done = subprocess.run(
        ["promtool", "test", "rules", file], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
