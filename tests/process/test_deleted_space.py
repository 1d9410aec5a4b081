"""A running node reclaims the disk space of deleted keys."""

import os
import time
from contextlib import suppress
from pathlib import Path

import pytest

from kvstore import Client, LocalCluster

pytestmark = pytest.mark.process

MIB = 1 << 20


def table_bytes(folder: Path) -> int:
    total = 0
    for file in folder.rglob("*.sst"):
        with suppress(FileNotFoundError):
            total += file.stat().st_size
    return total


@pytest.mark.timeout(120)
def test_90_percent_of_deleted_space_is_reclaimed_without_a_restart() -> None:
    with LocalCluster(nodes=1) as cluster, Client(cluster.endpoints, timeout_s=30) as kv:
        for number in range(48):
            kv.put(f"blob/{number}", os.urandom(MIB))
        while (before := table_bytes(cluster.data_dir)) < 24 * MIB:
            time.sleep(0.1)
        assert kv.delete_range(prefix="blob/") == 48
        while table_bytes(cluster.data_dir) > before // 10:
            time.sleep(0.1)
        assert kv.count() == 0
