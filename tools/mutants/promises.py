"""The promises of the manual, each with a mutant that breaks it and a test that finds it."""

import re
import tomllib
from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tools.mutants.planting import ROOT, PlantingError

PROMISES: Final = ROOT / "tests/docs/promises.toml"


@dataclass(frozen=True, slots=True)
class Promise:
    """One entry of `promises.toml`."""

    page: str
    """The page's path in `docs/`."""
    words: str
    test: str
    """The test's id, as pytest takes it."""
    mutant: str


def read_promises(path: Path = PROMISES, tree: Path = ROOT) -> list[Promise]:
    """Returns the entries of the file at `path`, and looks their tests up in `tree`."""
    ids_by_name = _test_ids(tree)
    promises = []
    for page, entries in tomllib.loads(path.read_text()).items():
        for words, entry in entries.items():
            if not isinstance(entry, dict) or entry.keys() != {"test", "mutant"}:
                raise PlantingError(f'{page}: write "{words}" = {{ test = "…", mutant = "…" }}')
            test = entry["test"]
            ids = [test] if "::" in test else ids_by_name[test]
            if len(ids) != 1:
                advice = f"write one of {', '.join(ids)}" if ids else "no test has this name"
                raise PlantingError(f"{page}: {test}: {advice}")
            promises.append(Promise(page, words, ids[0], entry["mutant"]))
    return promises


def promised_tests(promises: list[Promise]) -> dict[str, list[str]]:
    """Returns, for each mutant that the promises name, the tests that must all find it."""
    tests: dict[str, dict[str, None]] = defaultdict(dict)
    for promise in promises:
        tests[promise.mutant][promise.test] = None
    return {mutant: list(each) for mutant, each in tests.items()}


def _test_ids(tree: Path) -> dict[str, list[str]]:
    ids = defaultdict(list)
    for file in sorted((tree / "tests").rglob("test_*.py")):
        for name in re.findall(r"^(?:async )?def (test_\w+)", file.read_text(), re.MULTILINE):
            ids[name].append(f"{file.relative_to(tree).as_posix()}::{name}")
    return ids
