"""A command line that has worked in a release still works, and gives cron nothing new to mail.

`make test-upgrade` runs `everyday/script.txt` with the last release and with the checkout.
"""

import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from kvstore.cli.commands import COMMANDS, find_command, is_group
from tests.compat.everyday.running import LAST_LINE, LINES, Result, Step, run_script
from tests.compat.released import RELEASED

FAILS, PRINTS_MORE = "fails", "prints more"
REASONS = {
    ("undo", PRINTS_MORE): "in every release, its advice depends on the times of the writes",
}
"""Why a line with this beginning may now fail, or print more lines to standard error."""

NOT_IN_THE_SCRIPT = {
    # These only read.
    *("get", "ttl", "scan", "count", "watch", "history", "status", "top", "hot", "locate", "nodes"),
    *("du", "explain", "health", "inspect", "node ok-to-stop", "rebalance status", "user list"),
    *("role list", "local logs", "locks"),
    # These run until they are stopped.
    *("serve", "redis", "http", "dashboard", "mirror", "shell"),
    # These test kvstore itself.
    *("simulate", "chaos"),
    # The last release lacks these.
    *("local prepare", "copy", "edit"),
}


def regressions(before: dict[Step, Result], now: dict[Step, Result]) -> list[str]:
    """Describes each step that has succeeded before, and has got worse without a reason."""
    found = []
    for step, old in before.items():
        new = now[step]
        if old.code or (not new.code and new.errors.count("\n") <= old.errors.count("\n")):
            continue
        change = FAILS if new.code else PRINTS_MORE
        if not any(step.line.startswith(line) and change == kind for line, kind in REASONS):
            found.append(f"{step} {change}: {new.errors!r} instead of {old.errors!r}")
    return found


def test_the_script_has_each_command_that_changes_something():
    scripted = {find_command(line.split())[0] for line in (*LINES, LAST_LINE)}
    commands = {name for name in COMMANDS if not is_group(name) and not name.startswith("bench ")}
    assert commands - scripted == NOT_IN_THE_SCRIPT


@pytest.mark.parametrize(
    ("line", "old", "new", "is_regression"),
    [
        ("put k v", (0, ""), (5, ""), True),
        ("put k v", (0, "done\n"), (0, "note\ndone\n"), True),
        ("put k v", (0, "done\n"), (0, "nothing was changed\n"), False),
        ("put k v", (5, ""), (2, "refused\n"), False),
        ("undo a", (0, ""), (0, "note\n"), False),
        ("undo a", (0, ""), (2, "refused\n"), True),
    ],
)
def test_a_new_failure_or_message_needs_its_reason(line, old, new, is_regression):
    step = Step(line, "options", is_repeated=False)
    before, now = ({step: Result(code, "", errors)} for code, errors in (old, new))
    assert bool(regressions(before, now)) == is_regression


@pytest.mark.chaos
@pytest.mark.process
@pytest.mark.timeout(1200)
def test_everyday_scripts_work_as_in_the_last_release(tmp_path_factory):
    assert RELEASED, "run this by `make test-upgrade`"
    pythons = RELEASED, sys.executable
    folders = [tmp_path_factory.mktemp("everyday") for _ in pythons]
    with ThreadPoolExecutor(len(pythons)) as pool:
        before, now = pool.map(run_script, pythons, folders)

    first_runs = {step: each for step, each in before.items() if not step.is_repeated}
    assert {step: each.errors for step, each in first_runs.items() if each.code} == {}
    found = regressions(before, now)
    assert not found, "\n".join(found)
