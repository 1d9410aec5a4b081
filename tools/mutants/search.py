"""Searches for a test that fails with a mutant planted, and passes without it."""

import asyncio
import os
import re
import signal
import sys
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from tools.mutants.planting import ROOT, Mutant, PlantingError, environment, planted, tests_for

IN_CI: Final = "not nightly and not chaos"
"""The marker expression for the cases that `.ci/run` runs. Only these count as finders."""
TEST_S_MAX: Final = 60
SET_ASIDE_MAX: Final = 3
"""The search gives up after this many tests that hang, or that also fail without the mutant."""
_TEST: Final = re.compile(
    r"^(tests/\S*?::.*?) ?(?:(?<= )(FAILED|ERROR|PASSED|SKIPPED|\++ Timeout)\b.*)?$", re.MULTILINE
)


@dataclass(frozen=True, slots=True)
class Stop:
    """The test at which pytest stopped."""

    test: str
    has_failed: bool
    """False if it never ended: it timed out, or was killed for lack of memory."""


@dataclass(slots=True)
class Outcome:
    """The test that found a mutant, if any, and the tests that stopped but prove nothing."""

    finder: str | None = None
    timed_out: list[str] = field(default_factory=list)
    broken: list[str] = field(default_factory=list)
    """Tests that also fail without the mutant."""
    blind: list[str] = field(default_factory=list)
    """Tests of a promise that pass with the mutant."""

    @property
    def set_aside(self) -> list[str]:
        """The tests that the search leaves out from now on."""
        return self.timed_out + self.broken


async def search(mutant: Mutant, recorded: str | None, sound: set[str]) -> Outcome:
    """Tries the `recorded` test, and then all tests of the mutant.

    `sound` collects the tests that pass without a mutant, so that each is checked only once.
    """
    outcome = Outcome()

    async def try_tests(tests: list[str]) -> None:
        while tests and outcome.finder is None and len(outcome.set_aside) < SET_ASIDE_MAX:
            stop = await first_stop(tree, tests, outcome.set_aside)
            if stop is None:
                return
            if await _is_proof(stop, outcome, sound):
                outcome.finder = stop.test
            file = stop.test.partition("::")[0]
            tests = tests[tests.index(file) :] if file in tests else []

    with planted(mutant) as tree:
        if recorded is not None:
            with suppress(PlantingError):  # the test no longer exists
                await try_tests([recorded])
        if outcome.finder is None:
            for files in tests_for(mutant):
                await try_tests(files)
    return outcome


async def try_each(mutant: Mutant, tests: Sequence[str], sound: set[str]) -> Outcome:
    """Runs each of `tests` on its own. The outcome has a finder only if all find the mutant."""
    outcome, finders = Outcome(), []
    with planted(mutant) as tree:
        for test in tests:
            stop = await first_stop(tree, [test])
            if stop is None:
                outcome.blind.append(test)
            elif await _is_proof(stop, outcome, sound):
                finders.append(stop.test)
    if len(finders) == len(tests):
        outcome.finder = finders[0]
    return outcome


async def _is_proof(stop: Stop, outcome: Outcome, sound: set[str]) -> bool:
    """Whether the test failed because of the mutant. If not, `outcome` gets the reason."""
    if not stop.has_failed:
        outcome.timed_out.append(stop.test)
    elif stop.test in sound or await first_stop(ROOT, [stop.test]) is None:
        sound.add(stop.test)
        return True
    else:
        outcome.broken.append(stop.test)
    return False


async def first_stop(tree: Path, tests: Sequence[str], without: Sequence[str] = ()) -> Stop | None:
    """Runs `tests` on the sources in `tree`, until one fails or hangs."""
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "pytest", "-x", "-vv", "-p", "no:cacheprovider"),
        # Exit on a timeout: Hypothesis would treat an exception as just another failing example.
        *(f"--timeout={TEST_S_MAX}", "--timeout-method=thread", *tests),
        *("-m", IN_CI),
        # With all their parameters, which would most likely hang too.
        *(f"--deselect={test.partition('[')[0]}" for test in without),
        cwd=tree,
        # With CI set, Hypothesis tries the same examples each time.
        env={**environment(tree), "CI": "1"},
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
        start_new_session=True,
    )
    try:
        output = (await process.communicate())[0].decode(errors="replace")
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)  # includes hung tests and their children
    if process.returncode in (0, 5):  # 5: all tests were deselected
        return None
    begun = _TEST.findall(output)
    if process.returncode not in (1, -signal.SIGKILL) or not begun:
        raise PlantingError(f"pytest ended with {process.returncode}:\n{output[-3000:]}")
    failed = [test for test, result in begun if result in ("FAILED", "ERROR")]
    return Stop(failed[0] if failed else begun[-1][0], has_failed=bool(failed))
