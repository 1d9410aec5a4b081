"""A release and the current code continue and restore each other's continuous backups.

`make test-upgrade` installs the release and runs this.
"""

import subprocess
import sys

import pytest

from kvstore import Client, LocalCluster
from tests.compat.released import RELEASED
from tests.datatools.archive.conftest import TIMEOUT_S, at, await_mark, backing_up
from tests.datatools.archive.test_users import users_at
from tests.support.waiting import block_until

pytestmark = [
    pytest.mark.chaos,
    pytest.mark.process,
]


@pytest.mark.parametrize("first", ["released", "current"])
def test_each_version_restores_a_backup_that_both_have_written(command, tmp_path, first):
    assert RELEASED, "run this by `make test-upgrade`"
    pythons = (RELEASED, sys.executable) if first == "released" else (sys.executable, RELEASED)
    folder = tmp_path / "archive"
    with (
        LocalCluster(nodes=1, partitions=2) as cluster,
        Client(cluster.endpoints, timeout_s=TIMEOUT_S) as kv,
    ):
        kv.put_many({"kept": "1", "deleted/0": "1", "deleted/1": "1"})
        for turn, python in enumerate(pythons):
            with backing_up(folder, *at(cluster), python=python) as backup:
                if python == sys.executable:
                    assert command("user", "add", "ada", *at(cluster)).code == 0
                    block_until(lambda: users_at(folder, None, tmp_path / "state")[0] == ["ada"])
                kv.put(f"added/{turn}", "2")
                kv.delete(f"deleted/{turn}")
                await_mark(folder, kv)
            assert backup.returncode == 0
        assert len(list(folder.glob("bases/*"))) == 1

        expected = dict(kv.scan())
        for python in pythons:
            kv.delete_range(start="")
            restore = "-P", "-m", "kvstore", "restore", str(folder), "--verify", *at(cluster)
            subprocess.run((python, *restore), check=True)
            assert dict(kv.scan()) == expected
