"""Prints the tests for what has changed since a commit: `python -m tools.changed_tests BASE`.

A package's tests are in the folder of the same name. Tests of the packages that use it are left
to `make test`.
"""

import sys
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final

from tools.changes import GitError, changed_since

ROOT: Final = Path(__file__).resolve().parents[1]
ALL: Final = "tests"
_BY_PREFIX: Final = {
    ".ci/": "tests/checks",
    ".github/": "tests/checks",
    "Makefile": "tests/checks",
    "hatch.toml": "tests/test_compiled_classes.py",
    "tests/campaigns.toml": "tests/checks",
    "tools/campaigns.py": "tests/checks",
    "tools/create_venv.sh": "tests/checks",
    "tools/change": "tests/checks",
    "tools/mutants/": "tests/mutants",
    "benchmarks/": "tests/benchmarks",
    "cluster/": "tests/cluster",
    "deploy/": "tests/deploy",
    "kvstore/datatools/files/": "tests/cli/files",
    "kvstore/datatools/from_redis/": "tests/cli/from_redis",
    "docs/": "tests/docs",
    "examples/": "tests/docs",
    "README.md": "tests/docs",
    "CONTRIBUTING.md": "tests/docs",
    "monitoring/": "tests/metrics",
    "proto/": "tests/compat",
    "kvstore/generated/": "tests/compat",
    "pyproject.toml": ALL,
}


def select(changed: Iterable[str]) -> list[str]:
    """Returns the test files and folders for the changed files, none of them inside another."""
    places = {Path(place) for path in changed if (place := _tests_of(path))}
    return sorted(str(place) for place in places if places.isdisjoint(place.parents))


def _tests_of(path: str) -> str | None:
    top, _, rest = path.partition("/")
    if top == "tests" and Path(path).match("test_*.py"):
        return path if (ROOT / path).exists() else None
    for prefix, tests in _BY_PREFIX.items():
        if path.startswith(prefix):
            return tests
    if top in ("kvstore", "tests"):
        # The tests have no folders for these two groups of packages.
        rest = rest.removeprefix("server/").removeprefix("gateways/")
        folder = f"tests/{rest.partition('/')[0]}"
        # Code without tests of its own, such as errors.py or tests/support, is used everywhere.
        return folder if any((ROOT / folder).rglob("test_*.py")) else ALL
    return None


def main(arguments: Sequence[str]) -> int:
    """Returns the exit code: 2 for a usage error."""
    if len(arguments) != 1:
        print("usage: python -m tools.changed_tests BASE", file=sys.stderr)
        return 2
    try:
        print(*select(changed_since(ROOT, arguments[0])))
    except GitError as problem:
        print(f"changed_tests: {problem}", file=sys.stderr)
        return 2
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
