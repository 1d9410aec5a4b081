"""Overwriting a constant reaches all the code that uses it, in the compiled build too."""

import ast
import re
from functools import cache
from pathlib import Path
from types import ModuleType

import pytest

from kvstore.client.txn.commit import two_phase
from kvstore.proof.simulation import limits
from tools.mutants.planting import ROOT, read_sources

OVERWRITTEN = [
    *((module, name) for module, name, _ in limits._LOWERED_LIMITS + limits._SLOW_READS_LIMITS),
    *((two_phase, name) for name in limits._DELAYED_RESOLUTION_LIMITS),
]


@cache
def sources() -> dict[Path, str]:
    return {path: text for path, text in read_sources().items() if path.suffix == ".py"}


def origin_of(name: str, path: Path) -> Path:
    """Returns the module that defines the constant which the module at `path` calls `name`."""
    for node in ast.parse(sources()[path]).body:
        if isinstance(node, ast.ImportFrom) and name in [each.name for each in node.names]:
            file = node.module.replace("kvstore.cluster", "cluster").replace(".", "/")
            return origin_of(name, ROOT / f"{file}.py")
    return path


def reads(name: str, path: Path) -> bool:
    """Returns whether the module at `path` reads its own global `name`."""
    return name in sources()[path] and any(
        isinstance(node, ast.Name) and node.id == name and isinstance(node.ctx, ast.Load)
        for node in ast.walk(ast.parse(sources()[path]))
    )


@pytest.mark.parametrize(("module", "name"), OVERWRITTEN, ids=[name for _, name in OVERWRITTEN])
def test_a_constant_is_not_final_and_no_other_module_reads_a_copy(
    module: ModuleType, name: str
) -> None:
    path = ROOT / f"{module.__name__.replace('.', '/')}.py"
    origin = origin_of(name, path)
    assert re.search(rf"^{name} = ", sources()[origin], re.MULTILINE)
    readers = [each for each in sources() if reads(name, each) and origin_of(name, each) == origin]
    assert readers == [path]
