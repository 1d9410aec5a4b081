"""The command line of `python -m tools.mutants`, which plants mutants and runs their tests."""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from tools.mutants.planting import (
    ROOT,
    Mutant,
    PlantingError,
    environment,
    planted,
    read_catalogue,
    tests_for,
)

TEST_S_MAX: Final = 60
FINDERS: Final = ROOT / "build" / "mutants.json"
"""The test that found each mutant last time. The next run tries that test first."""
_TEST: Final = re.compile(r"^(tests/.*?::.*?)(?: (?:FAILED|ERROR|\++ Timeout)\b.*)?$", re.MULTILINE)


def main(arguments: Sequence[str]) -> int:
    """Returns the exit code: 1 if a mutant survives, 2 for a usage error."""
    names, command = list(arguments), []
    if "--" in names:
        place = names.index("--")
        names, command = names[:place], names[place + 1 :]
    options = _parser().parse_args(names)
    try:
        catalogue = read_catalogue()
        unknown = [name for name in options.names if name not in catalogue]
        if unknown:
            raise PlantingError(f"no mutant is called {unknown[0]}; see tools/mutants/catalogue")
        mutants = [catalogue[name] for name in options.names or catalogue]
        if command:
            return run_with(mutants, command)
        return asyncio.run(find_all(mutants, options.jobs, FINDERS))
    except PlantingError as problem:
        print(f"mutants: {problem}", file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        print("\nmutants: interrupted", file=sys.stderr)
        return 130


def run_with(mutants: Sequence[Mutant], command: Sequence[str]) -> int:
    """Runs `command` with one mutant planted, and returns its exit code."""
    if len(mutants) != 1:
        raise PlantingError("a command needs exactly one mutant: NAME -- COMMAND")
    # The command also receives Ctrl-C, and decides when to exit.
    signal.signal(signal.SIGINT, lambda _signal, _frame: None)
    with planted(mutants[0]) as tree:
        return subprocess.run(command, env=environment(tree), check=False).returncode


async def find_all(mutants: Sequence[Mutant], jobs: int, cache: Path) -> int:
    """Prints which test finds each mutant as soon as it is known, and stores that in `cache`."""
    free = asyncio.Semaphore(jobs)
    cached = _load_finders(cache)
    missed = []
    finders: dict[str, str] = {}

    async def find(mutant: Mutant) -> str:
        async with free:
            started_s = time.monotonic()
            try:
                outcome = finders[mutant.name] = await finder_of(mutant, cached.get(mutant.name))
                _store_finders(cache, cached | finders)
            except PlantingError as problem:
                missed.append(mutant.name)
                outcome = f"NOT FOUND: {problem}"
            return f"{mutant.name} ({time.monotonic() - started_s:.0f} s): {outcome}"

    for count, line in enumerate(asyncio.as_completed([find(each) for each in mutants]), 1):
        print(f"[{count}/{len(mutants)}] {await line}", flush=True)
    for test in await failing_without_mutant(sorted(set(finders.values()))):
        print(f"NOT FOUND: {test} fails without any mutant")
        missed += [name for name, finder in finders.items() if finder == test]
    print(f"{len(mutants) - len(missed)} of {len(mutants)} found", *missed, sep="\n  not: ")
    return 1 if missed else 0


def _load_finders(cache: Path) -> dict[str, str]:
    return dict(json.loads(cache.read_text())) if cache.exists() else {}


def _store_finders(cache: Path, finders: dict[str, str]) -> None:
    cache.parent.mkdir(exist_ok=True)
    cache.write_text(json.dumps(finders, indent=1))


async def finder_of(mutant: Mutant, likely: str | None) -> str:
    """Returns the first test that fails with the mutant planted, trying `likely` first.

    Raises PlantingError if no test fails.
    """
    with planted(mutant) as tree:
        with suppress(PlantingError):  # the test may have been renamed
            if likely is not None and (test := await first_failure(tree, [likely])):
                return test
        near, others = tests_for(mutant)
        test = await first_failure(tree, near) or await first_failure(tree, others)
    if test is None:
        raise PlantingError(mutant.mistake)
    return test


async def failing_without_mutant(tests: list[str]) -> list[str]:
    """Runs `tests` on the unchanged sources, in as few processes as possible. Returns failures."""
    failing = []
    while (test := await first_failure(ROOT, tests)) is not None:
        if test not in tests:
            raise PlantingError(f"{test} fails without any mutant")
        failing.append(test)
        tests = [each for each in tests if each != test]
    return failing


async def first_failure(tree: Path, tests: Sequence[str]) -> str | None:
    """Runs `tests` on the sources in `tree`, and returns the first that fails or hangs, if any."""
    if not tests:
        return None
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "pytest", "-x", "-vv", "-p", "no:cacheprovider"),
        # Exit on a timeout: Hypothesis would treat an exception as just another failing example.
        *(f"--timeout={TEST_S_MAX}", "--timeout-method=thread", *tests),
        cwd=tree,
        # With CI set, Hypothesis tries the same examples each time.
        env={**environment(tree), "CI": "1"},
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
        start_new_session=True,
    )
    try:
        output = (await process.communicate())[0].decode()
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)  # includes hung tests and their children
    if process.returncode == 0:
        return None
    begun = _TEST.findall(output)
    # The kernel kills a test if the mutant makes it run out of memory.
    if process.returncode not in (1, -signal.SIGKILL) or not begun:
        raise PlantingError(f"pytest ended with {process.returncode}:\n{output[-3000:]}")
    return str(begun[-1])


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m tools.mutants",
        usage="%(prog)s [--jobs N] [NAME …] [-- COMMAND …]",
        description="Plant known bugs, one at a time, and report which test finds each.",
        epilog="Example: %(prog)s retry-applied-again -- kvstore chaos --duration 45",
    )
    parser.add_argument("names", nargs="*", metavar="NAME", help="mutants to plant (default: all)")
    parser.add_argument("--jobs", type=int, default=2, help="mutants to test in parallel")
    return parser


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
