"""Backups of a running bank, while nodes are killed and partitions move.

Each backup that succeeds must restore to a state that the bank had.
"""

import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from random import Random

import pytest

from kvstore import Client, KVStoreError, LocalCluster
from tests.support.bank import check, running_bank

BACKUPS = 30
ATTEMPTS_MAX = 2 * BACKUPS
BALLAST = {b"ballast/%d" % number: bytes(10_000) for number in range(1000)}
"""Makes a backup last long enough for faults to hit it."""

pytestmark = [pytest.mark.chaos, pytest.mark.process, pytest.mark.timeout(1800)]


def kvstore(cluster: LocalCluster, *words: str | Path) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "kvstore", *words, "--endpoints", cluster.endpoints]
    return subprocess.run(command, capture_output=True, text=True, timeout=300, check=False)


def disturb(cluster: LocalCluster, kv: Client, stop: threading.Event) -> tuple[int, int]:
    """Kills nodes, and drains and refills one in turn. Returns how often it did each."""
    random, kills, reshapes = Random(1), 0, 0
    drained: str | None = None
    while not stop.wait(random.uniform(2, 5)):
        with suppress(KVStoreError):  # a drain is refused while a partition has no leader
            node = drained or random.choice(cluster.node_ids)
            kv.reshape("undrain" if drained else "drain", node)
            drained, reshapes = None if drained else node, reshapes + 1
        stop.wait(random.uniform(0, 3))
        victim = random.choice(cluster.node_ids)
        cluster.kill(victim)
        kills += 1
        stop.wait(random.uniform(0, 2))
        cluster.start(victim)
    return kills, reshapes


def test_every_backup_restores_to_a_state_that_the_bank_had(tmp_path: Path) -> None:
    backups: dict[Path, dict[bytes, int]] = {}
    stop, restarts = threading.Event(), 0
    with (
        LocalCluster(4, data_dir=tmp_path / "source") as source,
        Client(source.endpoints, timeout_s=30) as kv,
        running_bank(kv.prefixed("bank/")) as done,
        ThreadPoolExecutor(1) as pool,
    ):
        kv.put_many(BALLAST)
        faults = pool.submit(disturb, source, kv, stop)
        try:
            for attempt in range(ATTEMPTS_MAX):
                file, before = tmp_path / f"{attempt}.backup", dict(done)
                backup = kvstore(source, "backup", file, "--compress")
                restarts += backup.stderr.count("starts over")
                if backup.returncode:
                    print(f"a backup failed: {backup.stderr}")
                    assert not file.exists()
                else:
                    backups[file] = before
                if len(backups) == BACKUPS:
                    break
        finally:
            stop.set()
        kills, reshapes = faults.result()
    print(f"{attempt + 1} attempts, {restarts} restarts, {kills} kills, {reshapes} reshapes")
    print(f"{sum(done.values())} transfers")
    assert len(backups) == BACKUPS
    assert min(kills, reshapes, *done.values()) > 0

    with LocalCluster(1, data_dir=tmp_path / "target") as target, Client(target.endpoints) as kv:
        for file, before in backups.items():
            restore = kvstore(target, "restore", file)
            assert restore.returncode == 0, restore.stderr
            check(dict(kv.prefixed("bank/").scan()), before)
            assert kv.count(prefix="ballast/") == len(BALLAST)
            kv.delete_range(start=b"")
