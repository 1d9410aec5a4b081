"""The catalogue, and a copy of the sources with one mistake in it."""

from __future__ import annotations

import os
import shutil
import tomllib
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[2]
_CATALOGUE: Final = Path(__file__).parent / "catalogue"


class PlantingError(Exception):
    """A mistake that is unknown, or does not fit the sources."""


@dataclass(frozen=True, slots=True)
class Mutant:
    """One mistake that a good engineer could make."""

    name: str
    mistake: str
    old: str
    new: str
    tests: tuple[str, ...]
    """Where the tests are that have to find it."""


def read_catalogue() -> dict[str, Mutant]:
    """All mistakes by name. Each file begins with the tests for the mistakes in it."""
    mutants = {}
    for path in sorted(_CATALOGUE.glob("*.toml")):
        tables = tomllib.loads(path.read_text())
        tests = tuple(tables.pop("tests"))
        for name, fields in tables.items():
            if name in mutants:
                raise PlantingError(f"two mistakes are called {name}")
            mutants[name] = Mutant(name=name, tests=tests, **fields)
    return mutants


def read_sources(tree: Path = ROOT) -> dict[Path, str]:
    """The modules of the product; generated ones have no mistakes of ours."""
    return {
        path: path.read_text()
        for package in ("cluster", "kvstore")
        for path in sorted((tree / package).rglob("*.py"))
        if "generated" not in path.parts and not path.is_relative_to(tree / "kvstore" / "cluster")
    }


def mutate(mutant: Mutant, sources: Mapping[Path, str]) -> tuple[Path, str]:
    """The module that changes, and its text with the mistake."""
    places = [path for path, text in sources.items() for _ in range(text.count(mutant.old))]
    if len(places) != 1:
        raise PlantingError(
            f"{mutant.name}: this code has to stand once in the sources, and stands there"
            f" {len(places)} times; mend it in tools/mutants/catalogue:\n{mutant.old}"
        )
    return places[0], sources[places[0]].replace(mutant.old, mutant.new)


def tests_for(mutant: Mutant) -> tuple[list[str], list[str]]:
    """Its test files: first those that import the changed module or bear its name."""
    path, _text = mutate(mutant, read_sources())
    module = path.relative_to(ROOT).with_suffix("").as_posix().replace("/", ".")
    near: list[str] = []
    others: list[str] = []
    for tests in mutant.tests:
        place = ROOT / tests
        for file in sorted(place.rglob("test_*.py")) if place.is_dir() else [place]:
            is_near = path.stem in file.stem or module in file.read_text()
            (near if is_near else others).append(str(file.relative_to(ROOT)))
    return near, others


@contextmanager
def planted(mutant: Mutant) -> Iterator[Path]:
    """A copy of the checkout with the mistake in it, for as long as the context lasts."""
    with TemporaryDirectory(prefix=f"{mutant.name}-") as folder:
        tree = Path(folder) / "kvstore"
        skipped = shutil.ignore_patterns(".*", "build", "dist")
        shutil.copytree(ROOT, tree, symlinks=True, ignore=skipped)
        path, text = mutate(mutant, read_sources(tree))
        path.write_text(text)
        yield tree


def environment(tree: Path) -> dict[str, str]:
    """Makes a program, and all that it starts, import the product from `tree`."""
    return {**os.environ, "PYTHONPATH": str(tree), "PYTHONSAFEPATH": "1"}
