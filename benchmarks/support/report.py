"""Summarizes pairs of runs, and writes results as Markdown tables."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from typing import Any, Final

from benchmarks.support.conditions import CONDITIONS

RESULTS: Final = Path(__file__).parents[1] / "results"


@dataclass(frozen=True, slots=True)
class Pairs:
    """The figures of alternating runs of two alternatives."""

    first: Sequence[Mapping[str, Any]]
    second: Sequence[Mapping[str, Any]]

    def ratios(self, field: str) -> list[float]:
        """Returns first / second for each pair, skipping pairs in which the second is 0."""
        pairs = zip(self.first, self.second, strict=True)
        return [round(one[field] / two[field], 4) for one, two in pairs if two[field]]

    def summary(self, fields: Sequence[str]) -> dict[str, dict[str, Any]]:
        """Returns for each field both medians, the ratios, and their median and range."""
        return {field: self._of(field) for field in fields}

    def _of(self, field: str) -> dict[str, Any]:
        ratios = self.ratios(field)
        return {
            "first": median_or_zero([run[field] for run in self.first]),
            "second": median_or_zero([run[field] for run in self.second]),
            "ratios": ratios,
            "ratio": median_or_zero(ratios),
            "ratio_min": min(ratios, default=0.0),
            "ratio_max": max(ratios, default=0.0),
        }


def median_or_zero(values: Sequence[float]) -> float:
    """Returns the median, or 0 if there are no values."""
    return round(median(values), 4) if values else 0.0


def markdown_table(columns: Sequence[str], rows: Sequence[Sequence[object]]) -> str:
    """Returns a Markdown table."""
    lines = [f"| {' | '.join(columns)} |", f"| {' | '.join('---' for _ in columns)} |"]
    lines += [f"| {' | '.join(map(str, row))} |" for row in rows]
    return "\n".join(lines) + "\n"


def write_report(name: str, title: str, about: Mapping[str, object], tables: str) -> None:
    """Prints `tables`, and saves them in results/NAME.md, after the facts `about` the run."""
    page = RESULTS / f"{name.removesuffix('.md')}.md"
    conditions = CONDITIONS.facts()
    facts = markdown_table(("", ""), [*about.items(), *conditions.items()])
    page.write_text(f"# {title}\n\n{facts}\n{tables}", encoding="utf-8")
    print(tables, *(f"{fact}: {value}" for fact, value in conditions.items()), sep="\n")
    print(f"Saved in {page}")
