"""The commands that back up a cluster and restore it do what the manual shows."""

import shutil
import signal
from contextlib import closing
from pathlib import Path

import pytest

from tests.docs.application import Application
from tests.docs.console import Operator

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]


def test_the_backup_commands_work_as_documented(tmp_path: Path) -> None:
    with closing(Operator("operate/backup.md", tmp_path)) as operator:
        operator.serve_securely("n1", "10.0.0.1:7001", "certs", 4)
        operator.add_admin("n1", "10.0.0.1:7001", "certs")
        operator.type(
            "export KVSTORE_ENDPOINTS=10.0.0.1:7001 KVSTORE_TLS_CA=certs/ca.pem"
            " KVSTORE_TOKEN_FILE=ada.token && kvstore put greeting hello && kvstore put other key"
        )
        application = Application(operator, "10.0.0.1:7001", "certs")
        application.work("saved")
        saved = application.state()
        operator.follow("Back up")

        operator.read("operate/disasters.md")
        operator.stop("n1", signal.SIGKILL)
        shutil.rmtree(tmp_path / "n1")
        operator.serve_securely("n1", "10.0.0.1:7001", "certs")
        operator.follow("All data are lost")
        operator.follow("All data are lost")
        assert application.state() == saved
