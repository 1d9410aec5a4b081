"""The tutorial's commands and its program do what it shows, on free ports, and for a user who
has the settings of another cluster."""

import re
import shlex
from contextlib import closing
from pathlib import Path

import pytest

from tests.docs.console import ROOT, Operator
from tests.support.surroundings import settings_of_another_cluster

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]

PAGE = "start/tutorial.md"
ENDPOINTS = "127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003"
CHAOS = "Let kvstore test itself"


def follow_with_a_cluster(operator: Operator) -> None:
    (program,) = re.findall(r"```python\n(.*?)```", (ROOT / "docs" / PAGE).read_text(), re.DOTALL)
    (start,) = operator.unread["Start a cluster"]
    advice = "kvstore local up --base-port 0 --partitions 4 2>&1 | sed -n 's/.*commands: //p'"
    up = f'eval "$({advice})"'
    operator.unread["Start a cluster"] = [start.replace("kvstore local up", up)]
    before, outage, *after = operator.unread["Kill a node"]
    operator.unread["Kill a node"] = [before, outage.replace(" ||", " --timeout 1 ||"), *after]
    del operator.unread[CHAOS]
    try:
        operator.follow("Start a cluster")
        program = program.replace(ENDPOINTS, operator.type("echo $KVSTORE_ENDPOINTS").strip())
        (operator.folder / "transfer.py").write_text(
            program.replace('") as', '", timeout_s=60) as')
        )
        for heading in ("Store some keys", "Store some keys", "Run a transaction"):
            operator.follow(heading)
        for _block in range(3):
            operator.follow("Kill a node")
        balances = operator.type("kvstore get account/ada account/alan").split()
        assert balances == ["account/ada", "40", "account/alan", "60"]
    except BaseException:
        operator.type("kvstore local down --delete-data")
        raise
    operator.follow("Kill a node")
    assert not operator.unread


@pytest.mark.parametrize("part", ["cluster", "chaos"])
def test_the_tutorial_works_as_documented(part: str, tmp_path: Path) -> None:
    with (
        settings_of_another_cluster(tmp_path) as variables,
        closing(Operator(PAGE, tmp_path)) as operator,
    ):
        variables["XDG_STATE_HOME"] = str(tmp_path)
        operator.type(shlex.join(["export", *map("=".join, variables.items())]))
        if part == "cluster":
            follow_with_a_cluster(operator)
        else:
            operator.follow(CHAOS)
            assert (tmp_path / "first-run/report.html").exists()
