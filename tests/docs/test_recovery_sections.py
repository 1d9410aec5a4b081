"""The commands of disasters.md for a lost majority and a rollback do what it shows."""

from __future__ import annotations

import shutil
import signal
from contextlib import closing
from pathlib import Path

import pytest

from tests.docs.application import Application
from tests.docs.console import Operator

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]

LOST = "A majority is lost for good"
ROLLED_BACK = "All volumes were rolled back"


def test_the_commands_recover_from_a_lost_majority_and_from_a_rollback(tmp_path: Path) -> None:
    with closing(Operator("operate/disasters.md", tmp_path)) as operator:
        operator.type(
            "kvstore serve --node-id n1 --listen 10.0.0.1:7001 --data-dir /var/lib/kvstore"
            " --initial-nodes n1=10.0.0.1:7001,n2=10.0.0.2:7001,n3=10.0.0.3:7001 --partitions 4"
        )
        operator.start_like("n1", "n2")
        operator.start_like("n1", "n3")
        operator.type("export KVSTORE_ENDPOINTS=10.0.0.1:7001")
        operator.type("until kvstore scrub; do sleep 0.2; done")  # n1 has all partitions
        operator.stop("n3", signal.SIGKILL)
        operator.type("kvstore put greeting hello")  # which therefore reaches n1
        application = Application(operator, "10.0.0.1:7001")
        application.work("kept")
        kept = application.state()
        operator.stop("n2", signal.SIGKILL)
        operator.type("until kvstore status | grep 'majority is missing'; do sleep 0.2; done")
        for _block in range(3):
            operator.follow(LOST)

        nodes = ("n1", "n4", "n5")
        for node in nodes:
            operator.stop(node, signal.SIGKILL)
        for node in nodes:
            shutil.copytree(tmp_path / node, tmp_path / "copies" / node)
            operator.restart(node)
        application.work("lost")
        lost_revision = int(operator.type("kvstore put greeting lost").split()[-1])
        for node in nodes:
            operator.stop(node, signal.SIGKILL)
        for node in nodes:
            shutil.rmtree(tmp_path / node)
            shutil.move(tmp_path / "copies" / node, tmp_path / node)
            operator.restart(node)
        operator.follow(ROLLED_BACK)

        assert operator.type("kvstore get greeting").strip() == "hello"
        assert int(operator.type("kvstore put greeting again").split()[-1]) > lost_revision
        assert application.state() == kept
        assert not {LOST, ROLLED_BACK} & operator.unread.keys()
