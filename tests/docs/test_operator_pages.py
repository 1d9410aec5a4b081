"""The commands of security.md and operating.md do what the pages show.

The tests add only the steps that the pages give in prose, such as starting the other nodes.
"""

import shutil
import signal
from contextlib import closing
from pathlib import Path

import pytest

from tests.docs.console import Operator

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]


@pytest.mark.skipif(not shutil.which("openssl"), reason="the page uses the openssl command")
def test_the_commands_of_the_security_page_work_as_documented(tmp_path: Path) -> None:
    with closing(Operator("operate/security.md", tmp_path)) as operator:
        operator.follow("Set it up")
        operator.follow("Set it up")
        operator.start_like("n1", "n2")
        operator.start_like("n1", "n3")
        operator.follow("Create the first admin")
        operator.follow("Users and roles")
        operator.wait_until_healthy()
        operator.follow("Tokens")
        operator.follow("If no admin can log in")
        assert operator.type("kvstore get greeting").strip() == "hello"
        operator.follow("Certificates")
        operator.follow("Replace certificates")
        operator.follow("Add a node")
        assert not operator.unread


def test_the_commands_of_the_operating_page_work_as_documented(tmp_path: Path) -> None:
    with closing(Operator("operate/operating.md", tmp_path)) as operator:
        operator.type(
            "kvstore serve --node-id n1 --listen 10.0.0.1:7001 --data-dir /var/lib/kvstore"
            " --initial-nodes n1=10.0.0.1:7001,n2=10.0.0.2:7001,n3=10.0.0.3:7001 --partitions 4"
        )
        operator.start_like("n1", "n2")
        operator.start_like("n1", "n3")
        operator.type("export KVSTORE_ENDPOINTS=10.0.0.1:7001,10.0.0.2:7001,10.0.0.3:7001")
        operator.type("kvstore put greeting hello")
        for heading in ("Grow", "Grow", "Change settings", "Zones and weights", "Shrink"):
            operator.follow(heading)
        operator.follow("Shrink", exit_code=5)
        operator.read("operate/upgrading.md")
        operator.follow("Restart")
        operator.follow("Upgrade the nodes")
        del operator.unread["With Compose"]  # see tests/docker/compose_check.sh
        operator.follow("Feature levels")

        operator.stop("n3", signal.SIGKILL)
        shutil.rmtree(tmp_path / "n3")
        operator.follow("Replace a disk")
        operator.wait_until_healthy()
        operator.follow("Change addresses")
        operator.wait_until_healthy()
        operator.stop("n3", signal.SIGKILL)
        operator.follow("Replace a machine")
        assert operator.type("kvstore get greeting").strip() == "hello"

        operator.type(
            "kvstore serve --node-id n9 --listen 10.0.3.1:7001 --data-dir /var/lib/kvstore"
            " --initial-nodes n9=10.0.3.1:7001 --partitions 1"
        )
        operator.follow("Make a staging cluster")
        assert operator.type("kvstore get greeting --endpoints 10.0.3.1:7001").strip() == "hello"
        assert not operator.unread
