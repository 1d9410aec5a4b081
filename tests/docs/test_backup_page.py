"""The commands of backup-and-recovery.md for backups and standbys do what the page shows."""

from __future__ import annotations

import os
import shutil
import signal
from contextlib import closing, suppress
from pathlib import Path

import pytest

from tests.docs.console import Operator

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]


def serve(operator: Operator, node: str, address: str, certs: str, partitions: int) -> None:
    """Starts a cluster of one node that requires users."""
    files = operator.folder / certs
    operator.type(
        f"kvstore serve --node-id {node} --listen {address} --data-dir /var/lib/kvstore"
        f" --initial-nodes {node}={address} --partitions {partitions} --auth on"
        f" --tls-ca {files}/ca.pem --tls-cert {files}/{node}.pem --tls-key {files}/{node}.key"
    )


def bootstrap(operator: Operator, node: str, address: str, certs: str, token: str) -> None:
    """Starts a cluster with its own CA and an admin, whose token goes into the file `token`."""
    operator.type(f"kvstore certs create {certs} --nodes {node}")
    serve(operator, node, address, certs, 4)
    at = f"--endpoints {address} --tls-ca {certs}/ca.pem"
    at += f" --tls-cert {certs}/{node}.pem --tls-key {certs}/{node}.key"
    script = r"role set root --read '' --write '' --admin\nuser add ada\nuser grant ada root"
    operator.type(f'printf "{script}\\n" | kvstore shell {at}')
    operator.type(f"kvstore user token ada {at} > {token}")


@pytest.mark.slow
def test_the_backup_and_standby_commands_work_as_documented(tmp_path: Path) -> None:
    with closing(Operator("operate/backup-and-recovery.md", tmp_path)) as operator:
        bootstrap(operator, "n1", "10.0.0.1:7001", "certs", "ada.token")
        bootstrap(operator, "n2", "10.0.1.1:7001", "standby", "standby/mirror.token")
        bootstrap(operator, "n3", "10.0.2.1:7001", "new", "new/admin.token")
        operator.type(
            "export KVSTORE_ENDPOINTS=10.0.0.1:7001 KVSTORE_TLS_CA=certs/ca.pem"
            " KVSTORE_TOKEN_FILE=ada.token && kvstore put greeting hello && kvstore put other key"
        )
        operator.follow("Back up")

        operator.stop("n1", signal.SIGKILL)
        shutil.rmtree(tmp_path / "n1")
        serve(operator, "n1", "10.0.0.1:7001", "certs", 2)
        operator.follow("All data are lost")
        operator.follow("All data are lost")

        try:
            operator.follow("A standby at another site")
            operator.stop("n1", signal.SIGKILL)
            operator.follow("The site is lost")
            operator.follow("Switch over, or move to more partitions")
        finally:
            with suppress(FileNotFoundError, ProcessLookupError):
                os.kill(int((tmp_path / "mirror.pid").read_text()), signal.SIGKILL)
