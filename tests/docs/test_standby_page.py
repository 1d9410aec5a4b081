"""The standby runbooks of disasters.md work in turn, with TLS and users, and lose no write."""

import json
import os
import signal
from contextlib import closing, suppress
from pathlib import Path

import pytest

from tests.docs.application import Application
from tests.docs.console import Operator
from tests.docs.test_recovery_sections import LOCAL, LOST, ONE_MOMENT, REFILL, ROLLED_BACK

pytestmark = [pytest.mark.process, pytest.mark.timeout(900)]

RESTORED = "All data are lost"  # see test_backup_page.py


def follow_runbook(operator: Operator, heading: str) -> None:
    while heading in operator.unread:
        operator.follow(heading)


def list_lost_writes(operator: Operator, expected: set[tuple[str, str]]) -> None:
    """Follows that runbook, and checks the listed changes of logins."""
    operator.follow("List the lost writes")
    count = "$(grep -c login/ lost.jsonl)"
    try:
        operator.type(
            f"until [[ {count} -ge {len(expected)} || -s watch.log ]]; do sleep 0.2; done"
        )
    finally:
        operator.type("cat watch.log && kill $(cat watch.pid)")
    lines = (operator.folder / "lost.jsonl").read_text().splitlines()
    rows = [json.loads(line) for line in lines if "login/" in line]
    assert {(row["kind"], row["key"]) for row in rows} == expected


def test_the_runbooks_work_as_documented(tmp_path: Path) -> None:
    with closing(Operator("operate/disasters.md", tmp_path)) as operator:
        operator.serve_securely("n1", "10.0.0.1:7001", "main")
        operator.serve_securely("n2", "10.0.1.1:7001", "standby")
        operator.add_admin("n1", "10.0.0.1:7001", "main")
        operator.follow("Set up a standby")
        operator.type("kvstore put greeting hello $main && kvstore put other key $main")
        main = Application(operator, "10.0.0.1:7001", "main")
        standby = Application(operator, "10.0.1.1:7001", "standby")
        main.work("mirrored")
        try:
            follow_runbook(operator, "Set up a standby")
            assert "is a standby of" in operator.type("kvstore put a b $standby", exit_code=5)
            follow_runbook(operator, "Rehearse")

            operator.type("kill -9 $(cat mirror.pid)")
            main.work("lost")
            operator.stop("n1", signal.SIGKILL)
            follow_runbook(operator, "The site is lost")
            standby.work("promoted")
            acknowledged = standby.state()
            operator.restart("n1")
            list_lost_writes(
                operator,
                {("delete", "login/by/mirrored"), ("put", "login/by/lost"), ("put", "login/last")},
            )
            follow_runbook(operator, "Fail back")
            assert main.state() == standby.state() == acknowledged

            operator.serve_securely("n3", "10.0.2.1:7001", "new", 4)
            follow_runbook(operator, "A planned move")
            assert Application(operator, "10.0.2.1:7001", "new").state() == acknowledged
            assert standby.state() == acknowledged
            for key, value in (("greeting", "hello again"), ("rehearsal", "passed")):
                assert operator.type(f"kvstore get {key} $new").strip() == value
            tested_elsewhere = {RESTORED, LOST, LOCAL, ROLLED_BACK, ONE_MOMENT, REFILL}
            assert operator.unread.keys() == tested_elsewhere
        finally:
            with suppress(FileNotFoundError, ProcessLookupError):
                os.kill(int((tmp_path / "mirror.pid").read_text()), signal.SIGKILL)


def test_a_failback_keeps_the_writes_of_programs_that_failed_over_early(tmp_path: Path) -> None:
    with closing(Operator("operate/disasters.md", tmp_path)) as operator:
        operator.serve_securely("n1", "10.0.0.1:7001", "main")
        operator.serve_securely("n2", "10.0.1.1:7001", "standby")
        operator.add_admin("n1", "10.0.0.1:7001", "main")
        main = Application(operator, "10.0.0.1:7001", "main")
        standby = Application(operator, "10.0.1.1:7001", "standby")
        main.work("mirrored")
        steps = operator.unread["Set up a standby"]
        steps[-1] = steps[-1].replace(" > mirror.log", " --writable > mirror.log")
        try:
            follow_runbook(operator, "Set up a standby")
            standby.work("stray")
            acknowledged = standby.state()
            operator.type("until grep 'Fail back' mirror.log; do sleep 0.2; done")
            main.work("lost")
            assert "differs from it" in operator.type("kvstore promote $standby")
            follow_runbook(operator, "Fail back")
            assert main.state() == standby.state() == acknowledged
        finally:
            with suppress(FileNotFoundError, ProcessLookupError):
                os.kill(int((tmp_path / "mirror.pid").read_text()), signal.SIGKILL)
