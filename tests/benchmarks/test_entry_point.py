"""`python -m benchmarks` runs every benchmark, and the docs give the figures of each."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from benchmarks.__main__ import BENCHMARKS, main
from benchmarks.support import report

DOCS = Path(__file__).parents[2] / "docs"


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
    text = "".join(page.read_text(encoding="utf-8") for page in DOCS.rglob("*.md"))
    named = re.findall(r"(?:python -m benchmarks |make bench-|make (?=soak))([a-z][a-z-]*)", text)
    assert set(named) == set(BENCHMARKS)


def test_a_result_is_one_page_with_the_facts_of_its_run(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(report, "RESULTS", tmp_path)
    report.write_report("costs", "Costs", {"cores": 2}, "the tables\n")
    (page,) = tmp_path.iterdir()
    assert page.name == "costs.md"
    assert page.read_text() == "# Costs\n\n|  |  |\n| --- | --- |\n| cores | 2 |\n\nthe tables\n"
