"""Real nodes with lost or damaged data are refused, rejoin, and rebuild from their peers."""

import asyncio
import re
import shutil
from collections.abc import Callable
from pathlib import Path
from random import Random

import pytest

from kvstore import AsyncClient, LocalCluster, Unavailable
from kvstore.cluster.ids import NodeId
from kvstore.server.node.datadir.damage_mark import DAMAGED_NAME
from kvstore.server.node.datadir.directory_layout import SET_ASIDE_FOLDER
from tests.support.damage import last_batch
from tests.support.registers import Workload
from tests.support.waiting import until

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]

REGISTERS = 24
PAUSE_S = 0.05
FILLER_BYTES = 64 << 10


def data_of(cluster: LocalCluster, node: str) -> Path:
    return cluster.data_dir / node / "data"


async def replica_of(client: AsyncClient, node: str) -> int:
    status = await client.status()
    return next(each.replica for each in status.nodes if each.node_id == node)


async def all_incarnations_are_recorded(cluster: LocalCluster) -> None:
    """Waits until all nodes have persisted all incarnations.

    Until then, a wiped node cannot be detected (docs/reference/settings.md).
    """
    logged = re.compile(r"incarnations are on stable storage.*\[1, 2, 3\]")
    await until(
        lambda: all(logged.search(cluster.logs(node)) for node in cluster.node_ids),
        within_s=60,
        every_s=0.1,
    )


async def serves_without(cluster: LocalCluster, away: str, load: Workload) -> None:
    """Checks that the rebuilt node votes: writes must continue while the node `away` is down."""
    cluster.kill(away)
    await load.wait_for_acks(4 * REGISTERS)
    await asyncio.to_thread(cluster.start, away)


async def test_a_wiped_node_is_refused_and_then_rejoins_under_load(tmp_path: Path) -> None:
    with LocalCluster(data_dir=tmp_path / "cluster") as cluster:
        await all_incarnations_are_recorded(cluster)
        async with AsyncClient(cluster.endpoints) as client:
            load = Workload(client, REGISTERS, pause_s=PAUSE_S)
            load.start()
            await load.wait_for_acks(2 * REGISTERS)
            cluster.kill("n2")
            shutil.rmtree(data_of(cluster, "n2"))

            with pytest.raises(Unavailable, match="n2 is down"):
                await asyncio.to_thread(cluster.start, "n2")
            logged = cluster.logs("n2")
            assert "knows replica 2 by another incarnation" in logged
            assert "Start it with --rejoin" in logged
            await load.wait_for_acks(2 * REGISTERS)

            shutil.rmtree(data_of(cluster, "n2"))
            await asyncio.to_thread(lambda: cluster.start("n2", rejoin=True))
            assert await replica_of(client, "n2") == 4
            await serves_without(cluster, "n3", load)
            cluster.kill("n2")
            await asyncio.to_thread(cluster.start, "n2")  # later starts need no flag
            assert await replica_of(client, "n2") == 4
            await load.finish()
            await load.verify()


def flip_bits(path: Path, first: int, count: int = 64) -> None:
    random = Random(1)
    data = bytearray(path.read_bytes())
    for _ in range(count):
        data[random.randrange(first, len(data))] ^= 1 << random.randrange(8)
    path.write_bytes(data)


def flip_in_log(data: Path) -> None:
    """Corrupts the middle of the commit log, where damage cannot pass for a torn write."""
    segment = min((data / "log").glob("*.segment"))
    content = bytearray(segment.read_bytes())
    content[20_000] ^= 0xFF
    segment.write_bytes(content)


def flip_in_engine(data: Path) -> None:
    tables = sorted((data / "engine").glob("*.sst"), key=lambda path: path.stat().st_size)
    flip_bits(tables[-1], 0)


def flip_in_last_batch(data: Path) -> None:
    """Corrupts the last batch, where no later data distinguishes damage from a torn write."""
    _batch, begins, ends = last_batch(data)
    segment = max((data / "log").glob("*.segment"))
    content = bytearray(segment.read_bytes())
    content[(begins + ends) // 2 // 8 * 8] ^= 0xFF
    segment.write_bytes(content)


def lose_last_segment(data: Path) -> None:
    max((data / "log").glob("*.segment")).unlink()


def damage_identity(data: Path) -> None:
    flip_bits(data / "IDENTITY", 0)


def lose_identity(data: Path) -> None:
    (data / "IDENTITY").unlink()


DAMAGES = [
    flip_in_log,
    flip_in_last_batch,
    lose_last_segment,
    flip_in_engine,
    damage_identity,
    lose_identity,
]
DEFAULT_DAMAGE = flip_in_last_batch


@pytest.mark.parametrize(
    "damage",
    [
        # The other cases are as slow and take the same path, so make chaos-storage runs them.
        pytest.param(damage, marks=[] if damage is DEFAULT_DAMAGE else pytest.mark.chaos)
        for damage in DAMAGES
    ],
)
async def test_a_damaged_node_rebuilds_itself_and_nothing_is_lost(
    tmp_path: Path, damage: Callable[[Path], None]
) -> None:
    with LocalCluster(data_dir=tmp_path / "cluster") as cluster:
        await all_incarnations_are_recorded(cluster)
        async with AsyncClient(cluster.endpoints) as client:
            filler = {b"filler/%03d" % number: bytes(FILLER_BYTES) for number in range(50)}
            for key, value in filler.items():
                await client.put(key, value)
            load = Workload(client, REGISTERS, pause_s=PAUSE_S)
            load.start()
            await load.wait_for_acks(2 * REGISTERS)
            cluster.stop("n2")  # flushed, so that the engine has files
            data = data_of(cluster, "n2")
            damage(data)
            await asyncio.to_thread(cluster.start, "n2")
            for key, value in filler.items():
                assert await client.get(key) == value
            logged = cluster.logs("n2")
            assert "this node's data are damaged and will not be used" in logged
            await until(
                lambda: "a new incarnation begins" in cluster.logs("n2"), within_s=60, every_s=0.1
            )
            assert (data / SET_ASIDE_FOLDER / "log").exists()
            assert not (data / DAMAGED_NAME).exists()
            await asyncio.to_thread(cluster.wait_ready)
            await caught_up(client, "n2")
            assert await replica_of(client, "n2") == 4
            rebuilds = {each.node_id: each.rebuilds for each in (await client.status()).nodes}
            assert rebuilds == {"n1": 0, "n2": 1, "n3": 0}
            await serves_without(cluster, "n1", load)
            await load.finish()
            await load.verify()


async def caught_up(client: AsyncClient, node: str) -> None:
    """Waits until every leader reports that `node` lags by fewer than 100 entries."""
    async with asyncio.timeout(60):
        while True:
            status = await client.status()
            lags = [
                (group.lag or {}).get(NodeId(node), 0 if group.leader == node else None)
                for group in (status.meta, *status.partitions)
            ]
            if all(lag is not None and lag < 100 for lag in lags):
                return
            await asyncio.sleep(0.1)


async def test_a_damaged_node_with_the_last_copy_refuses_to_start_and_keeps_its_log(
    tmp_path: Path,
) -> None:
    with LocalCluster(nodes=1, data_dir=tmp_path / "cluster") as cluster:
        async with AsyncClient(cluster.endpoints) as client:
            for number in range(50):
                await client.put(b"filler/%03d" % number, bytes(FILLER_BYTES))
        cluster.stop("n1")
        data = data_of(cluster, "n1")
        flip_in_log(data)
        before = {path: path.read_bytes() for path in (data / "log").iterdir()}
        with pytest.raises(Unavailable, match="n1 is down"):
            await asyncio.to_thread(cluster.start, "n1")
        logged = cluster.logs("n1")
        assert "may be the last copy" in logged
        assert "kvstore inspect" in logged
        assert {path: path.read_bytes() for path in (data / "log").iterdir()} == before
        assert (data / DAMAGED_NAME).exists()


@pytest.mark.usefixtures("cold_nodes")  # the exit code of a warm node is unknown
async def test_a_repeatedly_damaged_node_refuses_to_start_after_rebuilds_max(
    tmp_path: Path,
) -> None:
    settings = {"rebuilds_max": 1}
    with LocalCluster(data_dir=tmp_path / "cluster", settings=settings) as cluster:
        await all_incarnations_are_recorded(cluster)
        async with AsyncClient(cluster.endpoints) as client:
            data = data_of(cluster, "n2")
            cluster.kill("n2")
            lose_identity(data)
            await asyncio.to_thread(cluster.start, "n2")
            assert await replica_of(client, "n2") == 4

            cluster.kill("n2")
            lose_last_segment(data)
            with pytest.raises(Unavailable, match=r"n2 is down \(exit code 2\)"):
                await asyncio.to_thread(cluster.start, "n2")
            logged = cluster.logs("n2", lines=1)
            assert "node n2 refuses to start" in logged
            assert "rebuilt 1 times before" in logged
            assert (data / DAMAGED_NAME).exists()

            shutil.rmtree(data)
            await asyncio.to_thread(lambda: cluster.start("n2", rejoin=True))
            assert await replica_of(client, "n2") == 5
