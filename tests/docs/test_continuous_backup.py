"""The commands of backup.md for continuous backups do what the page shows."""

import os
import signal
from contextlib import closing, suppress
from pathlib import Path

import pytest

from tests.docs.application import Application
from tests.docs.console import Operator

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]


def test_a_mistake_is_undone_as_documented(tmp_path: Path) -> None:
    with closing(Operator("operate/backup.md", tmp_path)) as operator:
        operator.serve_securely("n1", "10.0.0.1:7001", "certs", 4)
        operator.add_admin("n1", "10.0.0.1:7001", "certs")
        operator.type(
            "export KVSTORE_ENDPOINTS=10.0.0.1:7001 KVSTORE_TLS_CA=certs/ca.pem"
            " KVSTORE_TOKEN_FILE=ada.token && kvstore put greeting hello"
        )
        inside, outside = (Application(operator, "10.0.0.1:7001", "certs", p) for p in ("a/", "b/"))
        inside.work("early")
        early = inside.state()
        try:
            operator.follow("Back up continuously")
            operator.follow("Undo a mistake")
            operator.follow("Restore to a time")

            inside.work("mistake")
            outside.work("later")
            mistaken, later = inside.state(), outside.state()
            operator.type("kvstore backup mistake.backup")
            for backup, state in (('archive --at "$before"', early), ("mistake.backup", mistaken)):
                operator.type(f"kvstore restore {backup} --prefix a/ --replace --yes")
                # The locks of both runs stay as they are.
                locks = {key: each for key, each in mistaken[0].items() if b"/lock/" in key}
                assert (inside.state(), outside.state()) == ([state[0] | locks, *state[1:]], later)
        finally:
            with suppress(FileNotFoundError, ProcessLookupError):
                os.kill(int((tmp_path / "backup.pid").read_text()), signal.SIGKILL)
