"""A continuous backup and a mirror exit if a new cluster appears at the addresses of theirs."""

import subprocess
import sys

import pytest

from kvstore import Client, LocalCluster
from tests.datatools.archive.conftest import TIMEOUT_S, backing_up
from tests.support.waiting import block_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]


def test_a_backup_and_a_mirror_exit_and_history_names_the_other_cluster(command, tmp_path):
    with (
        LocalCluster(1, partitions=1, data_dir=tmp_path / "old") as old,
        LocalCluster(1, partitions=1) as standby,
        Client(standby.endpoints, timeout_s=TIMEOUT_S) as copy,
    ):
        at, archive = f"--endpoints={old.endpoints}", tmp_path / "archive"
        patient, port = f"--timeout={TIMEOUT_S}", int(old.endpoints.rpartition(":")[2])
        assert command("put", "greeting", "hello", at, patient).code == 0
        words = [sys.executable, "-m", "kvstore", "mirror", "--to", standby.endpoints, at]
        with (
            backing_up(archive, at, stderr=subprocess.PIPE) as backup,
            subprocess.Popen(words, stderr=subprocess.PIPE) as mirror,
        ):
            try:
                block_until(lambda: copy.get("greeting"))
                old.kill("n1")
                with LocalCluster(1, partitions=1, base_port=port):
                    for job in (backup, mirror):
                        assert b"replaced" in job.communicate(timeout=TIMEOUT_S)[1]
                    listed = command("history", "greeting", f"--backup={archive}", at, patient)
            finally:
                mirror.kill()
    assert (backup.returncode, "backup of another cluster" in listed.err) == (2, True)
