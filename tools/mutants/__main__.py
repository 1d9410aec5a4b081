"""The command line of `python -m tools.mutants`, which plants mutants and runs their tests."""

import argparse
import asyncio
import re
import signal
import subprocess
import sys
import time
import tomllib
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from tools.changes import GitError, changed_since, fork_point, git
from tools.mutants.finders import FINDERS, read_finders, record_finder
from tools.mutants.planting import (
    ROOT,
    Mutant,
    PlantingError,
    check_all_apply,
    environment,
    mutate,
    planted,
    read_catalogue,
    read_sources,
)
from tools.mutants.promises import PROMISES, promised_tests, read_promises
from tools.mutants.search import Outcome, search, try_each


def main(arguments: Sequence[str]) -> int:
    """Returns the exit code: 1 if a mutant is not found, 2 for a usage error."""
    names, command = list(arguments), []
    if "--" in names:
        place = names.index("--")
        names, command = names[:place], names[place + 1 :]
    options = _parser().parse_args(names)
    # The tests run in sessions of their own, and would outlive this process.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        promised = promised_tests(read_promises(options.promises or PROMISES))
        mutants = select(options, read_finders(FINDERS), promised)
        if options.check:
            check_all_apply(mutants, read_sources())
            return 0
        if command:
            return run_with(mutants, command)
        if options.jobs < 1:
            raise PlantingError("--jobs must be at least 1")
        return asyncio.run(
            find_all(mutants, options.jobs, FINDERS, promised, record=options.record)
        )
    except (PlantingError, GitError, OSError) as problem:
        print(f"mutants: {problem}", file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        print("\nmutants: interrupted", file=sys.stderr)
        return 130


def select(
    options: argparse.Namespace, finders: Mapping[str, str], promised: Mapping[str, Sequence[str]]
) -> list[Mutant]:
    """Returns the mutants that the options ask for. `promised` has the tests of the promises."""
    catalogue = read_catalogue()
    unknown = [name for name in (*options.names, *promised) if name not in catalogue]
    if unknown:
        raise PlantingError(f"no mutant is called {unknown[0]}; see tools/mutants/catalogue")
    shard = re.fullmatch(r"(\d+)/(\d+)", options.shard)
    if shard is None or not 1 <= int(shard[1]) <= int(shard[2]):
        raise PlantingError(f"--shard takes I/N, with I from 1 to N, not {options.shard}")
    # Before the filters, so that a mutant stays in its shard while others are being recorded.
    names = list(options.names or (promised if options.promises else catalogue))
    names = names[int(shard[1]) - 1 :: int(shard[2])]
    tests = {**{name: [test] for name, test in finders.items()}, **promised}
    mutants = [catalogue[name] for name in names if not (options.missing and name in tests)]
    return touched_since(options.since, mutants, tests) if options.since else mutants


def touched_since(
    revision: str, mutants: Sequence[Mutant], tests: Mapping[str, Sequence[str]], tree: Path = ROOT
) -> list[Mutant]:
    """Returns the mutants whose module or replacement has changed, or a file of their `tests`."""
    changed, sources = changed_since(tree, revision), read_sources(tree)
    base = fork_point(tree, revision)
    before: dict[str, Any] = {}
    for path in git(tree, "ls-tree", "--name-only", base, "tools/mutants/catalogue/").split():
        if path.endswith(".toml"):
            before |= tomllib.loads(git(tree, "show", f"{base}:{path}"))

    def is_touched(mutant: Mutant) -> bool:
        entry = before.get(mutant.name, {})
        return (
            (entry.get("old"), entry.get("new")) != (mutant.old, mutant.new)
            or any(test.partition("::")[0] in changed for test in tests.get(mutant.name, ()))
            or mutate(mutant, sources)[0].relative_to(tree).as_posix() in changed
        )

    return [mutant for mutant in mutants if is_touched(mutant)]


def run_with(mutants: Sequence[Mutant], command: Sequence[str]) -> int:
    """Runs `command` with one mutant planted, and returns its exit code."""
    if len(mutants) != 1:
        raise PlantingError("a command needs exactly one mutant: NAME -- COMMAND")
    # The command also receives Ctrl-C, and decides when to exit.
    signal.signal(signal.SIGINT, lambda _signal, _frame: None)
    with planted(mutants[0]) as tree:
        return subprocess.run(command, env=environment(tree), check=False).returncode


async def find_all(
    mutants: Sequence[Mutant],
    jobs: int,
    finders: Path,
    promised: Mapping[str, Sequence[str]],
    *,
    record: bool,
) -> int:
    """Prints which test finds each mutant as soon as it is known, and records it if asked.

    A mutant in `promised` counts as found only if all of its tests there find it.
    """
    free = asyncio.Semaphore(jobs)
    recorded = read_finders(finders)
    sound: set[str] = set()
    missed: list[str] = []

    async def find(mutant: Mutant) -> str:
        async with free:
            started_s = time.monotonic()
            try:
                if mutant.name in promised:
                    outcome = await try_each(mutant, promised[mutant.name], sound)
                else:
                    outcome = await search(mutant, recorded.get(mutant.name), sound)
            except PlantingError as problem:
                missed.append(f"error: {mutant.name}")
                report = f"ERROR: {problem}"
            else:
                if record:
                    record_finder(finders, mutant.name, outcome.finder)
                if outcome.finder is None:
                    missed.append(f"{'timeout' if outcome.timed_out else 'not'}: {mutant.name}")
                report = _describe(mutant, outcome)
            return f"{mutant.name} ({time.monotonic() - started_s:.0f} s): {report}"

    tasks = [asyncio.create_task(find(each)) for each in mutants]
    for count, line in enumerate(asyncio.as_completed(tasks), 1):
        print(f"[{count}/{len(mutants)}] {await line}", flush=True)
    print(f"{len(mutants) - len(missed)} of {len(mutants)} found", *sorted(missed), sep="\n  ")
    return 1 if missed else 0


def _describe(mutant: Mutant, outcome: Outcome) -> str:
    verdict = "TIMEOUT" if outcome.timed_out else "NOT FOUND"
    lines = [outcome.finder or f"{verdict}: {mutant.mistake}"]
    lines += [f"passes although its promise is broken: {test}" for test in outcome.blind]
    lines += [f"did not end: {test}" for test in outcome.timed_out]
    lines += [f"fails without any mutant: {test}" for test in outcome.broken]
    return "\n    ".join(lines)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m tools.mutants",
        usage="%(prog)s [OPTION …] [NAME …] [-- COMMAND …]",
        description="Plant known bugs, one at a time, and report which test finds each.",
        epilog="Example: %(prog)s retry-applied-again -- kvstore chaos --duration 45",
    )
    add = parser.add_argument
    add("names", nargs="*", metavar="NAME", help="mutants to plant (default: all)")
    add("--jobs", type=int, default=2, help="mutants to test in parallel")
    add("--since", metavar="REV", help="only mutants whose module, entry or recorded test changed")
    add("--shard", metavar="I/N", default="1/1", help="only every Nth mutant, from the Ith on")
    add("--check", action="store_true", help="only check that each mutant applies to the sources")
    add("--missing", action="store_true", help="only mutants without a recorded test")
    add(
        "--promises",
        nargs="?",
        const=PROMISES,
        type=Path,
        metavar="FILE",
        help="only mutants that break a promise of FILE (default: tests/docs/promises.toml)",
    )
    add("--record", action="store_true", help="write each result to the catalogue's finders.json")
    return parser


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
