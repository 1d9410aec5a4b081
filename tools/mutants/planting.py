"""Reads the catalogue of mutants, and plants a mutant in a copy of the sources."""

import os
import shutil
import tomllib
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[2]
CATALOGUE: Final = Path(__file__).parent / "catalogue"
_SOURCES: Final = (
    "cluster/**/*.py",
    "kvstore/**/*.py",
    "monitoring/alerts.yml",
    "deploy/helm/kvstore/templates/*.*",
    "docker-compose.yml",
)


class PlantingError(Exception):
    """A mutant is unknown, does not match the sources, or could not be found by a test."""


@dataclass(frozen=True, slots=True)
class Mutant:
    """One plausible bug, as a replacement of `old` by `new` in the sources."""

    name: str
    mistake: str
    old: str
    new: str
    tests: tuple[str, ...]
    """The files and directories of the tests that must find the bug."""


def read_catalogue() -> dict[str, Mutant]:
    """Returns all mutants by name. Each catalogue file begins with the tests for its mutants."""
    mutants = {}
    for path in sorted(CATALOGUE.glob("*.toml")):
        tables = tomllib.loads(path.read_text())
        tests = tuple(tables.pop("tests"))
        for name, fields in tables.items():
            if name in mutants:
                raise PlantingError(f"two mutants are called {name}")
            mutants[name] = Mutant(name=name, tests=tests, **fields)
    return mutants


def read_sources(tree: Path = ROOT) -> dict[Path, str]:
    """Returns the text of the product's files by path, without generated modules."""
    return {
        path: path.read_text()
        for pattern in _SOURCES
        for path in sorted(tree.glob(pattern))
        if "generated" not in path.parts and not path.is_relative_to(tree / "kvstore" / "cluster")
    }


def mutate(mutant: Mutant, sources: Mapping[Path, str]) -> tuple[Path, str]:
    """Returns the path of the module that the mutant changes, and its mutated text."""
    places = [path for path, text in sources.items() for _ in range(text.count(mutant.old))]
    if len(places) != 1:
        raise PlantingError(_describe_mismatch(mutant, len(places)))
    return places[0], sources[places[0]].replace(mutant.old, mutant.new)


def check_all_apply(mutants: Iterable[Mutant], sources: Mapping[Path, str]) -> None:
    """Raises PlantingError that names every mutant whose code does not occur exactly once."""
    everything = "\0".join(sources.values()).encode()
    counts = {mutant: everything.count(mutant.old.encode()) for mutant in mutants}
    problems = [_describe_mismatch(mutant, count) for mutant, count in counts.items() if count != 1]
    if problems:
        raise PlantingError("\n".join(problems))


def _describe_mismatch(mutant: Mutant, count: int) -> str:
    return (
        f"{mutant.name}: this code must occur exactly once in the sources, but occurs"
        f" {count} times; fix it in tools/mutants/catalogue:\n{mutant.old}"
    )


def tests_for(mutant: Mutant) -> tuple[list[str], list[str]]:
    """Returns the mutant's test files as two lists: those that import the changed module or are
    named after it, and the rest."""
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
    """Yields a temporary copy of the checkout with the mutant planted."""
    with TemporaryDirectory(prefix=f"{mutant.name}-") as folder:
        tree = Path(folder) / "kvstore"
        # *.pyc.* is bytecode that another process is writing, and is about to rename.
        skipped = shutil.ignore_patterns(".*", "build", "dist", "*.pyc.*")
        shutil.copytree(ROOT, tree, symlinks=True, ignore=skipped)
        (tree / "build").symlink_to(ROOT / "build")  # programs without which some tests skip
        path, text = mutate(mutant, read_sources(tree))
        path.write_text(text)
        yield tree


def environment(tree: Path) -> dict[str, str]:
    """Returns an environment in which a program and its children import kvstore from `tree`."""
    return {**os.environ, "PYTHONPATH": str(tree), "PYTHONSAFEPATH": "1"}
