"""The invariants of docs/internals/protocols.md name real code, checks and planted bugs."""

import ast
import re
from functools import cache
from pathlib import Path
from typing import NamedTuple

import pytest

from tools.mutants.finders import FINDERS, read_finders
from tools.mutants.planting import ROOT, read_catalogue, read_sources

PAGE = (ROOT / "docs/internals/protocols.md").read_text()
_NUMBER = r"[A-Z]\d+"
_INVARIANT = re.compile(rf"^\*\*({_NUMBER})\. ", re.MULTILINE)
_EVIDENCE = re.compile(
    r"^- Code: `([\w.]+)` in `([\w/.]+)`\. Check: `(\w+)`\. Planted bug: `([\w-]+)`\.$",
    re.MULTILINE,
)
_CITATION = re.compile(rf"\b[Ii]nvariants?\s+({_NUMBER}(?:(?:,|\s+and)\s+{_NUMBER})*)")
_, *_PARTS = _INVARIANT.split(PAGE)
NUMBERS, ARGUMENTS = _PARTS[::2], _PARTS[1::2]


class Evidence(NamedTuple):
    invariant: str
    function: str
    path: str
    check: str
    mutant: str


EVIDENCE = [
    Evidence(number, *found)
    for number, argument in zip(NUMBERS, ARGUMENTS, strict=True)
    for found in _EVIDENCE.findall(argument)
]
each_evidence = pytest.mark.parametrize("evidence", EVIDENCE, ids=lambda each: each.mutant)
catalogue = cache(read_catalogue)


def cited_in(text: str) -> set[str]:
    return {number for found in _CITATION.findall(text) for number in re.findall(_NUMBER, found)}


@cache
def source_of(path: Path, name: str) -> str:
    """Returns the lines of the function or class with the dotted `name`."""
    text = path.read_text()
    node: ast.Module | ast.stmt = ast.parse(text)
    for part in name.split("."):
        found = [each for each in node.body if getattr(each, "name", None) == part]
        assert found, f"{path} has no {name}"
        node = found[0]
    return "\n".join(text.splitlines()[node.lineno - 1 : node.end_lineno]) + "\n"


def test_each_invariant_has_its_own_number_and_names_its_evidence() -> None:
    assert len(NUMBERS) == len(set(NUMBERS))
    assert {each.invariant for each in EVIDENCE} == set(NUMBERS)
    assert len(EVIDENCE) == PAGE.count("Planted bug:")


@each_evidence
def test_the_code_cites_the_invariant_and_is_where_the_bug_is_planted(evidence: Evidence) -> None:
    source = source_of(ROOT / evidence.path, evidence.function)
    assert evidence.invariant in cited_in(source)
    assert catalogue()[evidence.mutant].old.strip().splitlines()[0] in source


@each_evidence
def test_the_check_exists_and_is_the_one_that_finds_the_bug(evidence: Evidence) -> None:
    path, _, test = read_finders(FINDERS)[evidence.mutant].partition("::")
    assert test.partition("[")[0] == evidence.check
    assert f"def {evidence.check}(" in (ROOT / path).read_text()


def test_the_code_and_the_page_cite_only_invariants_that_exist() -> None:
    cited = set(re.findall(rf"\b{_NUMBER}\b", PAGE))
    for text in read_sources().values():
        cited |= cited_in(text) if "nvariant" in text else set()
    assert cited == set(NUMBERS)
