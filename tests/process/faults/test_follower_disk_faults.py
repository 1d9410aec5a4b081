"""A leader keeps its leadership and serves reads while its followers' disks stall or are full."""

import asyncio
import contextlib
import os
import shutil
import subprocess
from collections.abc import AsyncIterator, Iterator
from itertools import count
from pathlib import Path

import pytest

from kvstore import AsyncClient, KVStoreError, LocalCluster
from kvstore.client.admin.status import GroupStatus

DISK_BYTES = 96 << 20
SETTINGS = {"commit_log_segment_bytes": 8 << 20, "disk_reserve_bytes": 16 << 20}
HANG_S = 1.25
HANGS = 3
FULL_S = 5.0
PUT_INTERVAL_S = 0.02
"""The interval between puts, short enough that every tick has a request."""
PUTS_PER_GET = 50
"""More gets would hide a bug: confirming a read counts as contact, even with a stalled disk."""
TIMEOUT_S = 5.0
CLIENTS = 64
"""A single client would hold back its puts while the earlier ones wait."""


def why_loop_mounts_unavailable() -> str | None:
    """Returns why loop devices cannot be mounted here, or None if they can."""
    if os.geteuid() != 0:
        return "only root may mount disks and make them hang"
    if any(shutil.which(tool) is None for tool in ("mkfs.ext4", "fsfreeze", "mount")):
        return "mkfs.ext4, fsfreeze or mount is missing"
    return None if Path("/dev/loop-control").exists() else "there are no loop devices"


pytestmark = [
    pytest.mark.process,
    pytest.mark.chaos,  # tests/replica/faults has a quick in-memory version
    pytest.mark.timeout(120),
    pytest.mark.skipif(
        why_loop_mounts_unavailable() is not None, reason=str(why_loop_mounts_unavailable())
    ),
]


class Disks:
    """A loop-mounted file system for each node of a stopped cluster."""

    def __init__(self, cluster: LocalCluster) -> None:
        self.cluster = cluster
        self._folders: dict[str, Path] = {}

    def mount(self) -> None:
        for node in self.cluster.node_ids:
            folder = self.cluster.data_dir / node
            aside = folder.rename(folder.with_name(f"{node}-aside"))
            folder.mkdir()
            image = folder.with_name(f"{node}-disk")
            image.touch()
            os.truncate(image, DISK_BYTES)
            run("mkfs.ext4", "-q", "-F", str(image))
            run("mount", "-o", "loop", str(image), str(folder))
            self._folders[node] = folder
            shutil.copytree(aside, folder, dirs_exist_ok=True)

    async def stall(self, nodes: list[str]) -> None:
        """Blocks writes to the disks of `nodes` for `HANG_S`. Reads still work."""
        try:
            for node in nodes:
                run("fsfreeze", "--freeze", str(self._folders[node]))
            await asyncio.sleep(HANG_S)
        finally:
            for node in nodes:
                run("fsfreeze", "--unfreeze", str(self._folders[node]))

    def fill(self, node: str) -> None:
        """Uses up all remaining space, as another program might."""
        folder = self._folders[node]
        found = os.statvfs(folder)
        with (folder / "stuffing").open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, found.f_bavail * found.f_frsize)

    def unmount(self) -> None:
        for folder in self._folders.values():
            run("umount", "--lazy", str(folder))


def run(*command: str) -> None:
    subprocess.run(command, check=True, timeout=30)


class Load:
    """An open-loop workload: puts at a steady rate, with an occasional get."""

    def __init__(self, clients: list[AsyncClient]) -> None:
        self._clients = clients
        self.is_over = False
        self.refused_reads: list[KVStoreError] = []

    async def run(self) -> None:
        """Sends requests until it is stopped, and then waits for their responses."""
        async with asyncio.TaskGroup() as requests:
            for number in count():
                if self.is_over:
                    break
                client = self._clients[number % len(self._clients)]
                requests.create_task(self._put(client, b"%d" % (number % 100)))
                if number % PUTS_PER_GET == 0:
                    requests.create_task(self._get(client, b"%d" % (number % 100)))
                await asyncio.sleep(PUT_INTERVAL_S)

    async def _put(self, client: AsyncClient, key: bytes) -> None:
        with contextlib.suppress(KVStoreError):  # refused if a majority is out of space
            await client.put(key, b"value", timeout_s=TIMEOUT_S)

    async def _get(self, client: AsyncClient, key: bytes) -> None:
        try:
            await client.get(key, timeout_s=TIMEOUT_S)
        except KVStoreError as problem:
            self.refused_reads.append(problem)


@pytest.fixture
def disks(tmp_path: Path) -> Iterator[Disks]:
    cluster = LocalCluster(data_dir=tmp_path / "cluster", partitions=1, settings=SETTINGS)
    cluster.up()
    cluster.down()
    disks = Disks(cluster)
    try:
        disks.mount()
        with cluster:
            yield disks
    finally:
        disks.unmount()


async def partition_of(client: AsyncClient) -> GroupStatus:
    """Returns the status of the cluster's only partition."""
    (partition,) = (await client.status()).partitions
    return partition


@contextlib.asynccontextmanager
async def steady_load(disks: Disks) -> AsyncIterator[AsyncClient]:
    """Runs the workload, then asserts that leader and term are unchanged and no read failed."""
    async with contextlib.AsyncExitStack() as stack:
        clients = [
            await stack.enter_async_context(AsyncClient(disks.cluster.endpoints))
            for _ in range(CLIENTS)
        ]
        load = Load(clients)
        running = asyncio.create_task(load.run())
        await asyncio.sleep(1)
        before = await partition_of(clients[0])
        yield clients[0]
        after = await partition_of(clients[0])
        assert (after.leader, after.term) == (before.leader, before.term)
        load.is_over = True
        await running
        assert load.refused_reads == []


async def followers(client: AsyncClient) -> list[str]:
    partition = await partition_of(client)
    return [node for node in partition.replicas if node != partition.leader]


async def test_a_leader_keeps_leading_while_its_followers_disks_stall(disks: Disks) -> None:
    async with steady_load(disks) as client:
        for _ in range(HANGS):
            await disks.stall(await followers(client))
            await asyncio.sleep(0.5)


async def test_a_leader_keeps_leading_while_its_followers_disks_are_full(disks: Disks) -> None:
    async with steady_load(disks) as client:
        for node in await followers(client):
            disks.fill(node)
        await asyncio.sleep(FULL_S)
        assert sum(bool(node.short_of_space) for node in (await client.status()).nodes) == 2
