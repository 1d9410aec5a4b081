"""Marks the cases of the campaigns in `tests/nightly.toml` that `make test-slow` leaves out.

Unlike chaos tests, these cases run under plain `pytest`.
"""

import tomllib
from collections import defaultdict
from collections.abc import Iterable
from pathlib import Path

import pytest

LIST = Path(__file__).parents[1] / "nightly.toml"


def campaigns() -> dict[str, set[str]]:
    """Returns the ids of the cases that run for every change, by test function."""
    listed = {
        f"{file}::{function}": {f"{file}::{function}[{case}]" for case in cases}
        for file, functions in tomllib.loads(LIST.read_text()).items()
        for function, cases in functions.items()
    }
    if empty := [function for function, cases in listed.items() if not cases]:
        raise pytest.UsageError(
            f"{LIST.name} lists no case of {', '.join(empty)}, so CI would never run it. List a"
            " short case, or remove the entry to run all cases."
        )
    return listed


def mark_nightly(items: Iterable[pytest.Item]) -> None:
    """Adds the marker `nightly`. Skips a campaign that lacks one of its listed cases, so that
    renaming cases cannot remove a whole test from `make test-slow`."""
    collected: defaultdict[str, dict[str, pytest.Item]] = defaultdict(dict)
    for item in items:
        collected[item.nodeid.partition("[")[0]][item.nodeid] = item
    for function, listed in campaigns().items():
        cases = collected[function]
        if listed <= cases.keys():
            for case in cases.keys() - listed:
                cases[case].add_marker("nightly")
                cases[case].add_marker("slow")  # or `make test` would run it
