"""Clusters to back up and to restore into, and a continuous backup in a process of its own."""

import asyncio
import json
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import asynccontextmanager, contextmanager
from functools import cache, partial
from pathlib import Path

import pytest

from kvstore import AsyncClient, Client, LocalCluster
from kvstore.backup.reader import BackupReader
from kvstore.cli.backups.backup_jobs import write_backup
from kvstore.codec.record import record_value
from kvstore.datatools.archive.locations import open_store
from kvstore.datatools.archive.names import format_time, parse_increment
from kvstore.datatools.archive.rebuild import rebuild
from kvstore.datatools.archive.recorder import Recorder, Schedule
from kvstore.datatools.archive.store import Store
from kvstore.datatools.archive.timeline import Period, Timeline
from tests.conftest import Command
from tests.support.waiting import block_until
from tests.support.warm_commands import start_command

TIMEOUT_S = 120


@pytest.fixture(scope="package")
def clusters() -> Iterator[tuple[LocalCluster, LocalCluster]]:
    with (
        LocalCluster(nodes=1, partitions=4) as source,
        LocalCluster(nodes=1, partitions=3) as target,
    ):
        yield source, target


@pytest.fixture
def source(clusters) -> Iterator[Client]:
    """A client of an empty cluster."""
    with Client(clusters[0].endpoints, timeout_s=TIMEOUT_S) as kv:
        kv.delete_range(start="")
        yield kv


@pytest.fixture
def target(clusters) -> Iterator[Client]:
    """A client of another empty cluster."""
    with Client(clusters[1].endpoints, timeout_s=TIMEOUT_S) as kv:
        kv.delete_range(start="")
        yield kv


@pytest.fixture
def at_source(clusters, source) -> tuple[str, ...]:
    return at(clusters[0])


@pytest.fixture
def at_target(clusters, target) -> tuple[str, ...]:
    return at(clusters[1])


def at(cluster: LocalCluster) -> tuple[str, ...]:
    return f"--endpoints={cluster.endpoints}", f"--timeout={TIMEOUT_S}"


def now_ms() -> int:
    return time.time_ns() // 1_000_000


@contextmanager
def backing_up(
    location: Path | str, *flags: str, stderr=None, python: str = sys.executable
) -> Iterator[subprocess.Popen]:
    """Runs `kvstore backup --continuous`, from the moment at which it can restore the present."""
    words = ["backup", "--continuous", str(location), "--interval=100ms", *flags]
    if python == sys.executable:
        process = start_command(*words, stderr=stderr)
    else:
        process = subprocess.Popen([python, "-P", "-m", "kvstore", *words], stderr=stderr)
    with process:
        try:
            began_ms = now_ms()
            block_until(lambda: process.poll() is not None or end_ms(location) > began_ms)
            yield process
        finally:
            process.terminate()


@asynccontextmanager
async def recording_into(
    cluster: LocalCluster, store: Store, clock=now_ms, *, keep_s=3600, **login
):
    """Runs a recorder in this process, and closes `store`. Yields a client and the recorder."""

    def has_begun() -> bool:
        return task.done() or any(isinstance(each, Period) for each in Timeline(store).spans())

    async with AsyncClient(cluster.endpoints, timeout_s=TIMEOUT_S, **login) as kv:
        with store:
            write_base = partial(write_backup, with_clocks=True)
            recorder = Recorder(kv, store, Schedule(0.05, keep_s), write_base, print, clock)
            task = asyncio.create_task(recorder.run())
            try:
                await eventually(has_begun)
                yield kv, recorder
                assert not task.done()
            finally:
                task.cancel()
                await asyncio.wait([task])


async def eventually(condition) -> None:
    await asyncio.to_thread(block_until, condition)


def increments_in(folder: Path) -> list[Path]:
    return sorted(folder.glob("increments/*/*.increment"))


def time_of(increment: Path) -> int:
    return parse_increment("/".join(increment.parts[-3:])).time_ms


_store_for_polling = cache(open_store)  # boto3 takes long to create a client


def spans_of(location: Path | str) -> list:
    return list(Timeline(_store_for_polling(location)).spans())


def end_ms(location: Path | str) -> int:
    """The newest time that can be restored."""
    return max((each.end_ms for each in spans_of(location) if isinstance(each, Period)), default=0)


def state_at(location: Path | str, at_ms: int | None, scratch: Path) -> dict[bytes, bytes]:
    with open_store(location) as store:
        rebuild(Timeline(store), at_ms, scratch)
    with BackupReader.open(scratch) as reader:
        return {key: record_value(record) for chunk in reader.chunks() for key, record in chunk}


def await_mark(location: Path | str, kv: Client) -> str:
    """Waits until the backup has all writes so far, and returns a time with that state."""
    kv.put("tick", "")
    began_ms = now_ms()
    # A mark is taken before its time, but after the time of the mark before it.
    for _ in range(2):
        kv.put("tick", "")
        block_until(lambda since_ms=began_ms: end_ms(location) > since_ms)
        began_ms = end_ms(location)
    return format_time(began_ms)


def listed(command: Command, location: Path | str) -> list[dict]:
    finished = command("restore", str(location), "--list", "--output=json")
    assert finished.code == 0, finished.err
    return [json.loads(line) for line in finished.out.splitlines()]
