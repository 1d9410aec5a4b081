"""`python -m benchmarks` runs every benchmark, and the docs give the figures of each."""

import re
from pathlib import Path

import pytest

from benchmarks.__main__ import BENCHMARKS, main
from benchmarks.support import conditions, report
from kvstore.proof.bench.outcome import LoadResult

ROOT = Path(__file__).parents[2]


def help_of(arguments: list[str], capsys: pytest.CaptureFixture[str]) -> str:
    with pytest.raises(SystemExit, match=r"^0$"):
        main([*arguments, "--help"])
    return capsys.readouterr().out


@pytest.mark.slow  # some benchmarks import large packages
@pytest.mark.parametrize("name", BENCHMARKS)
def test_a_benchmark_is_listed_and_has_its_own_help(
    name: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert f"\n  {name} " in help_of([], capsys)
    assert f"python -m benchmarks {name}" in help_of([name], capsys)


def test_the_docs_name_exactly_the_benchmarks_that_exist() -> None:
    pages = [ROOT / "benchmarks" / "README.md", *(ROOT / "docs").rglob("*.md")]
    text = "".join(page.read_text(encoding="utf-8") for page in pages)
    named = re.findall(r"(?:python -m benchmarks |make bench-|make (?=soak))([a-z][a-z-]*)", text)
    assert set(named) == set(BENCHMARKS)


@pytest.mark.parametrize(("others_s", "is_busy"), [(0, "no"), (1e6, "YES")])
def test_a_result_is_one_page_with_the_facts_of_its_run(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, others_s: float, is_busy: str
) -> None:
    monkeypatch.setattr(report, "RESULTS", tmp_path)
    monkeypatch.setattr(conditions, "cpu_seconds_of_others", iter([0, others_s]).__next__)
    monkeypatch.setattr(report, "CONDITIONS", conditions.Conditions())
    outcome = LoadResult((), 1)
    outcome.failures["Unavailable"], outcome.overdue = 3, 5
    report.CONDITIONS.count(outcome)
    report.write_report("costs", "Costs", {"cores": 2}, "the tables\n")
    (page,) = tmp_path.iterdir()
    assert page.name == "costs.md"
    assert page.read_text().startswith(
        "# Costs\n\n|  |  |\n| --- | --- |\n| cores | 2 |\n| failed calls | 3 |\n"
        f"| unsent calls | 5 |\n| machine busy | {is_busy}: "
    )
    assert page.read_text().endswith(" |\n\nthe tables\n")
