"""The runbooks of standby.md work one after the other, with TLS and users, and lose no write."""

from __future__ import annotations

import os
import signal
from contextlib import closing, suppress
from pathlib import Path

import pytest

from tests.docs.console import Operator

pytestmark = [pytest.mark.process, pytest.mark.timeout(900)]


def follow_runbook(operator: Operator, heading: str) -> None:
    while heading in operator.unread:
        operator.follow(heading)


def test_the_runbooks_work_as_documented(tmp_path: Path) -> None:
    with closing(Operator("operate/standby.md", tmp_path)) as operator:
        operator.serve_securely("n1", "10.0.0.1:7001", "main")
        operator.serve_securely("n2", "10.0.1.1:7001", "standby")
        operator.add_admin("n1", "10.0.0.1:7001", "main")
        operator.follow("Set it up")
        operator.type("kvstore put greeting hello $main && kvstore put other key $main")
        try:
            follow_runbook(operator, "Set it up")
            assert "is a standby of" in operator.type("kvstore put a b $standby", exit_code=5)
            follow_runbook(operator, "Rehearse")

            operator.type("kill -9 $(cat mirror.pid) && kvstore put unmirrored write $main")
            operator.stop("n1", signal.SIGKILL)
            follow_runbook(operator, "The site is lost")
            operator.restart("n1")
            follow_runbook(operator, "Fail back")

            operator.serve_securely("n3", "10.0.2.1:7001", "new", 4)
            follow_runbook(operator, "A planned move")
            assert operator.type("kvstore scan $new").splitlines() == [
                "greeting\thello again",
                "moved\tyes",
                "other\tkey",
                "rehearsal\tpassed",
                "unmirrored\twrite",
            ]
            assert not operator.unread
        finally:
            with suppress(FileNotFoundError, ProcessLookupError):
                os.kill(int((tmp_path / "mirror.pid").read_text()), signal.SIGKILL)
