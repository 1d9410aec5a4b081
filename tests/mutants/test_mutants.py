"""Mutants apply to the current sources, and the tool reports which test kills each of them."""

import ast
import asyncio
import json
import subprocess
import sys
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path

import pytest
import yaml

from tools.mutants.__main__ import find_all
from tools.mutants.finders import FINDERS, read_finders
from tools.mutants.planting import (
    ROOT,
    Mutant,
    PlantingError,
    check_all_apply,
    mutate,
    read_catalogue,
    read_sources,
)
from tools.mutants.promises import promised_tests, read_promises
from tools.mutants.search import IN_CI

CATALOGUE = read_catalogue()


@pytest.fixture(scope="module", name="sources")
def _sources() -> dict:
    return read_sources()


@pytest.mark.parametrize("mutant", CATALOGUE.values(), ids=CATALOGUE)
def test_a_mutant_applies_to_the_sources_and_changes_the_code(
    mutant: Mutant, sources: dict
) -> None:
    path, text = mutate(mutant, sources)
    if path.suffix == ".py":
        assert not ast.compare(ast.parse(text), ast.parse(sources[path]))
    else:
        parse = yaml.safe_load if path.suffix == ".yml" else str.split  # or one of Helm's templates
        assert parse(text) != parse(sources[path])
    assert all((ROOT / tests).exists() for tests in mutant.tests)


def test_ci_runs_the_finder_of_every_mutant() -> None:
    """For a mutant that breaks promises, the finders are the tests that the promises name."""
    finders = {name: [test] for name, test in read_finders(FINDERS).items()}
    finders |= promised_tests(read_promises())
    files = {test.partition("::")[0] for tests in finders.values() for test in tests}
    command = [sys.executable, "-m", "pytest", "--collect-only", "-m", IN_CI]
    command += sorted(file for file in files if (ROOT / file).exists())
    cases = subprocess.check_output(command, cwd=ROOT, text=True).splitlines()
    in_ci = {*cases, *(case.partition("[")[0] for case in cases)}
    left_out = {
        name: finders.get(name)
        for name in CATALOGUE
        if not in_ci.issuperset(finders.get(name, [None]))
    }
    assert not left_out, (
        "list each finder's case in tests/nightly.toml, or record another finder:"
        f" python -m tools.mutants --record {' '.join(left_out)}"
    )


def lint(mutants: Iterable[Mutant], sources: dict, folder: Path) -> str:
    """The linter's findings in the changed modules, without those about style or unused code."""
    for mutant in mutants:
        path, text = mutate(mutant, sources)
        (folder / f"{mutant.name}{path.suffix}").write_text(text)
    rules = ("--select", "F,PLE", "--ignore", "F401,F841")
    command = [sys.executable, "-m", "ruff", "check", "--isolated", "--no-cache", "--quiet", *rules]
    command += ["--target-version", "py314", "--output-format", "concise"]
    linted = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    return linted.stdout + linted.stderr


def test_every_mutant_passes_the_linter(sources: dict, tmp_path: Path) -> None:
    """Any test detects a NameError, whether or not it checks the rule that the mutant breaks."""
    assert lint(CATALOGUE.values(), sources, tmp_path) == ""


def test_the_linter_finds_an_undefined_name(sources: dict, tmp_path: Path) -> None:
    mutant = replace(CATALOGUE["unavailable-sent-again"], new="if nowhere:")
    assert "F821 Undefined name `nowhere`" in lint([mutant], sources, tmp_path)


def test_the_check_names_every_mutant_that_no_longer_applies() -> None:
    sources = {Path("a.py"): "once twice", Path("b.py"): "twice"}
    once, twice, never = (Mutant(code, "", code, "", ()) for code in ("once", "twice", "never"))
    check_all_apply([once], sources)
    with pytest.raises(PlantingError, match=r"(?s)^twice: .* 2 times.*\nnever: .* 0 times"):
        check_all_apply([once, twice, never], sources)


def test_a_mutant_that_matches_several_places_is_refused(sources: dict) -> None:
    mutant = Mutant("vague", "It could be anywhere.", "return None", "pass", ())
    with pytest.raises(PlantingError, match="vague: this code must occur exactly once"):
        mutate(mutant, sources)


def run(*arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "tools.mutants", *arguments]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)


def test_the_tool_names_the_test_that_kills_a_mutant_or_fails(
    capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    one_file = ("tests/security/test_access.py",)  # a quick one
    names = ("token-by-its-id", "epoch-stays")
    tried = [replace(CATALOGUE[name], tests=one_file) for name in names]
    finders = tmp_path / "finders.json"
    finders.write_text(json.dumps({"token-by-its-id": f"{one_file[0]}::test_renamed_since"}))
    assert asyncio.run(find_all(tried, jobs=2, finders=finders, promised={}, record=True)) == 1
    output = capsys.readouterr().out
    (finder,) = read_finders(finders).values()
    assert f": {finder}\n" in output
    assert ": tests/security/test_access.py::" in output
    assert "renamed" not in finder
    assert "NOT FOUND: A new map has the epoch of the old one" in output
    assert output.endswith("1 of 2 found\n  not: epoch-stays\n")


def test_a_given_command_imports_the_mutated_product(sources: dict) -> None:
    mutant = CATALOGUE["retry-applied-again"]
    path, text = mutate(mutant, sources)
    program = """
import kvstore, pathlib, sys
tree = pathlib.Path(kvstore.__file__).parents[1]
print(tree)
print((tree / sys.argv[1]).read_text())
"""
    command = [sys.executable, "-c", program, str(path.relative_to(ROOT))]
    tree, _, imported = run(mutant.name, "--", *command).stdout.partition("\n")
    assert tree != str(ROOT)
    assert imported.strip() == text.strip()


@pytest.mark.parametrize(
    "arguments",
    [
        ["nobody"],
        ["--", "true"],
        ["--shard", "0/7"],
        ["--shard", "8/7"],
        ["--shard", "3"],
        ["--since", "no-such-commit"],
        ["--jobs", "0"],
    ],
)
def test_wrong_usage_is_a_one_line_error(arguments: list[str]) -> None:
    refused = run(*arguments)
    assert refused.returncode == 2
    assert refused.stderr.startswith("mutants: ")
    assert refused.stderr.count("\n") == 1
