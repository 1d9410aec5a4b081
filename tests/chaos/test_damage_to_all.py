"""Damage to the data of most or all nodes: the cluster reports it and never serves wrong data.

If the undamaged nodes are still a majority, the cluster keeps serving the values that were written.
"""

import asyncio
import json
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from random import Random

import pytest

from kvstore import AsyncClient, KVStoreError, LocalCluster, Unavailable
from kvstore.local.processes import ProcessState
from kvstore.server.node.datadir.damage_mark import DAMAGED_NAME
from tests.support.agreement import wait_until_all_agree
from tests.support.damage import DamageKind, DamageTarget, damage, files_by_target, last_batch

pytestmark = [pytest.mark.chaos, pytest.mark.process, pytest.mark.timeout(600)]

VALUES = {b"key/%03d" % number: Random(number).randbytes(32 << 10) for number in range(400)}
SETTINGS = {"commit_log_segment_bytes": 8 << 20, "commit_log_kept_segments": 1}
TIMEOUT_S = 6.0

Undo = Callable[[], None]


def data_of(cluster: LocalCluster, node: str) -> Path:
    return cluster.data_dir / node / "data"


async def filled(cluster: LocalCluster) -> None:
    async with AsyncClient(cluster.endpoints) as client:
        await asyncio.gather(
            *(client.put(key, value, timeout_s=60.0) for key, value in VALUES.items())
        )
        await wait_until_all_agree(client, cluster.addresses)


def damage_with_undo(
    path: Path, kind: DamageKind, random: Random, within: tuple[int, int] | None = None
) -> Undo:
    before = path.read_bytes()
    damage(path, kind, random, within)
    return lambda: void(path.write_bytes(before))


def void(_result: object) -> None:
    """Discards a result."""


def old_log(data: Path, random: Random) -> Undo:
    path = files_by_target(data)[DamageTarget.OLD_SEGMENT][-1]
    return damage_with_undo(path, DamageKind.FLIPS, random, (0, path.stat().st_size // 2))


def log_end(data: Path, random: Random) -> Undo:
    _batch, begins, ends = last_batch(data)
    return damage_with_undo(
        files_by_target(data)[DamageTarget.LAST_SEGMENT][0],
        DamageKind.FLIPS,
        random,
        (begins, ends),
    )


def manifest(data: Path, random: Random) -> Undo:
    return damage_with_undo(
        files_by_target(data)[DamageTarget.MANIFEST][0], DamageKind.FLIPS, random
    )


def identity(data: Path, random: Random) -> Undo:
    return damage_with_undo(
        files_by_target(data)[DamageTarget.IDENTITY][0], DamageKind.DELETED, random
    )


async def starts(cluster: LocalCluster, node: str) -> bool:
    """Starts a node, and returns whether it becomes ready in time."""
    try:
        await asyncio.to_thread(cluster.start, node)
    except Unavailable:
        return False
    return True


async def count_readable_values(endpoints: str) -> int:
    """Reads a sample of the keys, checks their values, and returns how many were readable."""
    count = 0
    async with AsyncClient(endpoints) as client:
        for key, value in list(VALUES.items())[::40]:
            try:
                found = await client.get(key, timeout_s=1.0)
            except KVStoreError:
                continue
            assert found == value, f"{key!r} is not what was written"
            count += 1
    return count


async def command(cluster: LocalCluster, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Runs a `kvstore` command against the cluster."""
    line = [sys.executable, "-m", "kvstore", *arguments]
    line += ["--endpoints", cluster.endpoints, "--timeout", "3"]
    return await asyncio.to_thread(
        subprocess.run, line, capture_output=True, text=True, timeout=60, check=False
    )


@pytest.mark.parametrize("harmed", [3, 2])
@pytest.mark.parametrize("how", [old_log, log_end, manifest, identity])
async def test_damaged_nodes_without_a_healthy_majority_wait_and_keep_their_data(
    tmp_path: Path, how: Callable[[Path, Random], Undo], harmed: int
) -> None:
    """One healthy node is not a majority. Once the files are restored, all data is readable."""
    folder = tmp_path / "cluster"
    random = Random(harmed)
    with LocalCluster(partitions=2, data_dir=folder, settings=SETTINGS) as cluster:
        await filled(cluster)
        for node in cluster.node_ids:
            cluster.kill(node)
        victims = cluster.node_ids[:harmed]
        undo = [how(data_of(cluster, node), random) for node in victims]
        hasty = LocalCluster(data_dir=folder, ready_timeout_s=TIMEOUT_S / 3)
        served = [await starts(hasty, node) for node in cluster.node_ids]
        # Starting the first node does not wait for it to serve, because no majority runs yet.
        assert served[1:] == [False, False]
        assert await count_readable_values(cluster.endpoints) == 0
        for node in victims:
            log = cluster.logs(node)
            assert "this node's data are damaged and will not be used" in log
            assert "waiting for the cluster to assign a replica id" in log
            assert (data_of(cluster, node) / DAMAGED_NAME).exists()
            assert "a new incarnation begins" not in log
        got = await command(cluster, "get", "key/000")
        assert got.returncode == 3, got.stderr
        assert all(each.state is ProcessState.RUNNING for each in cluster.status())
        for node in cluster.node_ids:
            cluster.stop(node)

        for node, repair in zip(victims, undo, strict=True):
            repair()
            (data_of(cluster, node) / DAMAGED_NAME).unlink()
        await asyncio.to_thread(cluster.up)
        assert await count_readable_values(cluster.endpoints) == 10
        async with AsyncClient(cluster.endpoints) as client:
            await wait_until_all_agree(client, cluster.addresses)


async def test_sstables_damaged_on_all_nodes_never_yield_wrong_values(
    tmp_path: Path,
) -> None:
    """Each node detects the damage when it reads the tables.

    The first may get a new replica id, but has no healthy peer to rebuild from. The others are not
    a majority, or keep the data that is still readable.
    """
    folder = tmp_path / "cluster"
    random = Random(5)
    with LocalCluster(partitions=2, data_dir=folder, settings=SETTINGS) as cluster:
        await filled(cluster)
        for node in cluster.node_ids:
            cluster.stop(node)
        for node in cluster.node_ids:
            for path in files_by_target(data_of(cluster, node))[DamageTarget.TABLE]:
                damage(path, DamageKind.FLIPS, random)
                damage(path, DamageKind.FLIPS, random)
        hasty = LocalCluster(data_dir=folder, ready_timeout_s=TIMEOUT_S / 2)
        await asyncio.gather(*(starts(hasty, node) for node in cluster.node_ids))
        for _ in range(4):
            await count_readable_values(cluster.endpoints)
        scrubbed = await command(cluster, "scrub", "--output", "json")
        assert scrubbed.returncode != 0
        if scrubbed.stdout:
            assert not json.loads(scrubbed.stdout)["agreed"]
        await count_readable_values(cluster.endpoints)
        log = "".join(cluster.logs(node) for node in cluster.node_ids)
        assert "this node's data are damaged and will not be used" in log


async def test_two_nodes_that_are_damaged_one_after_the_other_both_rebuild(
    tmp_path: Path,
) -> None:
    """A node gets a new replica id only if the other nodes have all the data that it had."""
    folder = tmp_path / "cluster"
    random = Random(6)
    with LocalCluster(partitions=2, data_dir=folder, settings=SETTINGS) as cluster:
        await filled(cluster)
        for node in ("n2", "n3"):
            cluster.stop(node)
            manifest(data_of(cluster, node), random)
            await asyncio.to_thread(cluster.start, node)
            async with AsyncClient(cluster.endpoints) as client:
                await wait_until_all_agree(client, cluster.addresses)
        assert await count_readable_values(cluster.endpoints) == 10
