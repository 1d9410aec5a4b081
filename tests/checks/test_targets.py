"""The tests that CI leaves out are reached by a target of the Makefile."""

import re
import subprocess
import sys
from pathlib import Path
from unittest.mock import Mock

import pytest

from tests.support import nightly_tests
from tools import campaigns, check_test_imports

ROOT = Path(__file__).parents[2]


def test_every_file_with_chaos_tests_has_a_target() -> None:
    commands = (ROOT / "Makefile").read_text().replace("\\\n", " ").splitlines()
    commands += map(campaigns.command_of, campaigns.read_table().values())
    named = {
        ROOT / path
        for command in commands
        if "-m chaos" in command
        for path in re.findall(r"\btests/\S+", command)
    }
    assert [path for path in named if not path.exists()] == []
    files = (ROOT / "tests").rglob("test_*.py")
    marked = [file for file in files if re.search(r"mark\.chaos\b", file.read_text())]
    assert marked
    assert [file for file in marked if named.isdisjoint([file, *file.parents])] == []


def make(*targets: str) -> tuple[int, list[str]]:
    """Returns the exit code of `make`, and the targets that it has listed."""
    done = subprocess.run(["make", *targets], cwd=ROOT, capture_output=True, text=True, check=False)
    return done.returncode, re.findall(r"(?m)^make (\S+) ", done.stdout)


def test_make_lists_about_twenty_targets_and_the_others_on_request() -> None:
    everyday, listed, every = (make(each)[1] for each in ("help", "chaos-list", "help-all"))
    assert "test" in everyday
    assert len(everyday) <= 22
    assert {"chaos", "chaos-redis"} <= set(listed) - set(everyday)
    assert {*everyday, "chaos", "durations"} <= set(every)


def test_an_unknown_campaign_fails_and_lists_the_others() -> None:
    names = list(campaigns.read_table())
    assert make("chaos-list") == (0, names)
    assert make("chaos-rediss") == (2, names)


def test_a_campaign_installs_its_packages_and_fails_if_its_tests_do(tmp_path: Path) -> None:
    for program, script in (("make", 'echo "made $2"'), ("python", 'echo "$@"; exit 7')):
        (tmp_path / program).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / program).chmod(0o755)
    done = subprocess.run(
        [sys.executable, "tools/campaigns.py", "chaos-races"],
        cwd=ROOT,
        env={"PATH": str(tmp_path), "JOBS": "5"},
        capture_output=True,
        text=True,
        check=False,
    )
    made, *_, ran = done.stdout.splitlines()
    assert (done.returncode, made) == (7, "made environment")
    assert ran == "-m pytest tests/simulation/races -m chaos --dist worksteal --numprocesses 5"


def test_the_makefile_has_every_target_that_a_campaign_needs() -> None:
    for campaign in campaigns.read_table().values():
        assert f"\n{campaign.get('needs', 'environment')}: " in (ROOT / "Makefile").read_text()


@pytest.mark.parametrize(
    ("line", "is_found"),
    [
        ("from tests.replica.test_reads import World", True),
        ("    from tests.replica import test_reads", True),
        ("import tests.test_layout", True),
        ("from tests.support import slow_tests", False),
    ],
)
def test_an_import_from_a_test_file_is_recognized(line: str, is_found: bool) -> None:
    assert check_test_imports.imports_a_test(f"import os\n{line}\n") is is_found


def test_every_nightly_campaign_exists() -> None:
    for campaign in nightly_tests.campaigns():
        file, function = campaign.split("::")
        assert f"def {function}(" in (ROOT / file).read_text(), campaign


def test_a_campaign_without_a_case_for_ci_is_an_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(nightly_tests, "LIST", tmp_path / "nightly.toml")
    nightly_tests.LIST.write_text("f.a = [0]\nf.b = []")
    with pytest.raises(pytest.UsageError, match=r"nightly\.toml lists no case of f::b,"):
        nightly_tests.mark_nightly([])


@pytest.mark.parametrize(("listed", "nightly"), [("[0]", ["f::a[1]"]), ("['gone']", [])])
def test_the_unlisted_cases_of_a_campaign_are_nightly_unless_its_list_is_outdated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, listed: str, nightly: list[str]
) -> None:
    monkeypatch.setattr(nightly_tests, "LIST", tmp_path / "nightly.toml")
    nightly_tests.LIST.write_text(f"f.a = {listed}")
    items = [Mock(nodeid=each) for each in ("f::a[0]", "f::a[1]", "f::b[1]")]
    nightly_tests.mark_nightly(items)
    assert [item.nodeid for item in items if item.add_marker.called] == nightly
