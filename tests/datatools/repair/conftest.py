"""A cluster that loses writes, and the commands that repair it."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from kvstore import AsyncClient, Client, LocalCluster
from tests.conftest import Command, Finished
from tests.datatools.mirror.test_command import mirroring
from tests.datatools.mirror.test_redis_data import send

ALL = "0-3"


class Scene:
    """A cluster of one node and four partitions. Commands go there by default."""

    def __init__(self, cluster: LocalCluster, command: Command) -> None:
        self.cluster, self.command = cluster, command
        self.kv = Client(cluster.endpoints, timeout_s=60)

    def run(self, *words: str) -> Finished:
        finished = self.command(*words)
        assert finished.code == 0, finished.err
        return finished

    def recover(self) -> None:
        """Recovers the cluster. A file cannot tell the keys deleted until now from lost ones."""
        self.run("recover", "--rolled-back", "--yes")

    def repair(self, source: str, partitions: str = ALL) -> str:
        """Returns all output of a repair that succeeds."""
        finished = self.run("restore", source, "--missing-in", partitions)
        return finished.err + finished.out.decode()

    def redis(self, *requests: str) -> list[Any]:
        """Sweeps database 0, and then sends `requests` to a new gateway."""

        async def run() -> list[Any]:
            return await send(AsyncClient(self.cluster.endpoints, timeout_s=60), list(requests))

        return asyncio.run(run())

    @contextmanager
    def rolled_back(self) -> Iterator[None]:
        """Loses the writes of the block."""
        volume = self.cluster.data_dir / "n1"
        self.cluster.stop("n1")
        shutil.copytree(volume, "volume")
        self.cluster.start("n1")
        yield
        self.cluster.kill("n1")
        shutil.rmtree(volume)
        shutil.move("volume", volume)
        self.cluster.start("n1")

    @contextmanager
    def kept_only_by_standby(self) -> Iterator[None]:
        """Loses the writes of the block, and recovers. They are in the file standby.backup."""
        with self.rolled_back():
            yield
            with LocalCluster(nodes=1, partitions=1) as standby:
                with mirroring("--endpoints", self.cluster.endpoints, "--to", standby.endpoints):
                    pass
                self.run("backup", "standby.backup", "--endpoints", standby.endpoints)
        self.recover()


@pytest.fixture(scope="package")
def one_node() -> Iterator[LocalCluster]:
    with LocalCluster(nodes=1, partitions=4) as cluster:
        yield cluster


@pytest.fixture
def scene(
    one_node: LocalCluster, command: Command, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Scene]:
    """An empty cluster. The current directory is a temporary one."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    monkeypatch.setenv("KVSTORE_ENDPOINTS", one_node.endpoints)
    monkeypatch.setenv("KVSTORE_TIMEOUT", "60")
    scene = Scene(one_node, command)
    with scene.kv:
        scene.kv.delete_range(start="")
        yield scene
