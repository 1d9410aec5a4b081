"""A cluster that loses writes, and the commands that repair it."""

from __future__ import annotations

import asyncio
import re
import shlex
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from kvstore import AsyncClient, Client, LocalCluster
from kvstore.backup.reader import BackupReader
from kvstore.redis.tree.layout import PAGES
from tests.conftest import Command, Finished
from tests.datatools.archive.conftest import at, await_mark, backing_up
from tests.datatools.mirror.test_command import mirroring
from tests.datatools.mirror.test_redis_data import send

ALL = "0-3"
FIELDS = 200
OLD_FIELD = b"x" * 100


def create(name: str) -> str:
    """Returns the Redis request for a hash of several pages."""
    return f"HSET {name} " + " ".join(f"f{each:03d} {OLD_FIELD.decode()}" for each in range(FIELDS))


def printed_command(output: str) -> list[str]:
    """Returns the arguments of the command that a repair has advised."""
    return shlex.split(re.search(r"run kvstore (.*)", output)[1])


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

    def repair(self, source: str, partitions: str = ALL, *flags: str) -> str:
        """Returns all output of a repair that succeeds."""
        finished = self.run("restore", source, "--missing-in", partitions, *flags)
        return finished.err + finished.out.decode()

    def record_present(self) -> None:
        """Runs the continuous backup `archive` until it has the present state."""
        with backing_up(archive := Path.cwd() / "archive", *at(self.cluster)):
            await_mark(archive, self.kv)

    def saved_keys(self, file: str) -> list[bytes]:
        with BackupReader.open(Path(file)) as reader:
            return [key for chunk in reader.chunks() for key, _record in chunk]

    def pages(self) -> list[bytes]:
        """Returns the keys of all pages of Redis database 0."""
        return list(self.kv.scan_keys(prefix=b"redis/0/" + PAGES))

    def name_in_other_partition(self, name: str, prefix: str = "redis/0/", start: str = "") -> str:
        partition = self.kv.locate(prefix + name).partition
        names = (f"{start}{name}{number}" for number in range(100))
        return next(each for each in names if self.kv.locate(prefix + each).partition != partition)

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
