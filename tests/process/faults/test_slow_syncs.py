"""What slow and hung disks do to writes, snapshots, the backup, the status and `ok-to-stop`."""

import asyncio
import os
import signal
import sys
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from itertools import count
from math import inf

import pytest

from kvstore import AsyncClient, KVStoreError, LocalCluster
from tests.support.waiting import until

pytestmark = [pytest.mark.process, pytest.mark.timeout(240)]

SLOW_SYNCS = """
import os, pathlib, sys, time

def delayed(sync, setting):
    def call(file):
        began_s = time.monotonic()
        while setting.exists() and time.monotonic() - began_s < float(setting.read_text() or 0):
            time.sleep(0.005)
        sync(file)
    return call

for word in sys.argv:
    if (node := word.removeprefix("--node-id=")) in ("n1", "n2", "n3"):
        setting = pathlib.Path(__file__).with_name(node)
        os.fsync, os.fdatasync = delayed(os.fsync, setting), delayed(os.fdatasync, setting)
"""
TIMEOUT_S = 15


def row(*syncs_ms, blames="", marks=pytest.mark.chaos):
    return pytest.param(syncs_ms, blames, id="-".join(map(str, syncs_ms)), marks=marks)


TABLE = [
    row(0, 0, 5),
    row(0, 0, 200, blames="its disk is slow"),
    row(0, 0, 900, blames="its disk is slow", marks=()),
    row(0, 0, inf, blames="the disk does not answer"),
    row(20, 20, 20),
    row(200, 200, 200),
]


@pytest.fixture
def nodes(tmp_path, monkeypatch, cold_nodes):
    """Three nodes. A file in `tmp_path` with a node's name holds the seconds of its syncs."""
    (tmp_path / "sitecustomize.py").write_text(SLOW_SYNCS)
    with monkeypatch.context() as patch:
        patch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
        cluster = LocalCluster(data_dir=tmp_path / "data")
        cluster.up()
    monkeypatch.setenv("KVSTORE_ENDPOINTS", cluster.endpoints)
    yield cluster
    cluster.kill_all()


async def start(*words):
    pipes = {"stdout": asyncio.subprocess.PIPE, "stderr": asyncio.subprocess.STDOUT}
    return await asyncio.create_subprocess_exec(sys.executable, "-m", "kvstore", *words, **pipes)


async def run(*words):
    process = await start(*words)
    output, _ = await process.communicate()
    return process.returncode, output.decode()


@asynccontextmanager
async def a_continuous_backup(folder):
    async def has_a_base():
        return "restorable" in (await run("restore", "--list", folder))[1]

    backup = await start("backup", "--continuous", folder)
    try:
        await until(has_a_base, within_s=60)
        yield
    finally:
        backup.send_signal(signal.SIGTERM)
        await backup.communicate()


@asynccontextmanager
async def steady_writes(endpoints):
    """Four clients put keys and commit transactions. A write that fails ends the test."""

    async def put_two(name, txn):
        txn.put(f"{name}/order", "x")
        txn.put(f"{name}/index", "x")

    async def write(kv, name):
        for number in count():
            await kv.put(f"{name}/put/{number}", "x")
            await kv.run(partial(put_two, f"{name}/{number}"))
            await asyncio.sleep(0.2)

    async with AsyncExitStack() as stack, asyncio.TaskGroup() as group:
        writers = []
        for name in "abcd":
            kv = await stack.enter_async_context(AsyncClient(endpoints, timeout_s=TIMEOUT_S))
            writers.append(group.create_task(write(kv, name)))
        yield
        for writer in writers:
            writer.cancel()


async def leaders(kv):
    return [each.leader for each in (await kv.status()).partitions]


async def accepts_writes(kv):
    with suppress(KVStoreError):
        await kv.put_many({f"key/{number}": "x" for number in range(100)})
        return True


@pytest.mark.parametrize(("syncs_ms", "blames"), TABLE)
async def test_slow_disks_do_no_further_harm(nodes, tmp_path, syncs_ms, blames):
    async def has_reacted():
        status = await kv.status()
        if blames:
            return {each.leader for each in status.partitions} <= {"n1", "n2"}
        return all(each.leader == each.replicas[0] for each in status.partitions)

    async with AsyncClient(nodes.endpoints, timeout_s=TIMEOUT_S) as kv:
        async with steady_writes(nodes.endpoints):
            for name, sync_ms in zip(nodes.node_ids, syncs_ms, strict=True):
                (tmp_path / name).write_text(str(sync_ms / 1000))
            await until(has_reacted, within_s=60, every_s=0.5)
            before = await leaders(kv)
            for _ in range(3):
                async with kv.snapshot():
                    await asyncio.sleep(1)
            async with a_continuous_backup(tmp_path / "backup"):
                await asyncio.sleep(12)  # a backup that stalls for 10 s records a gap
            code, said = await run("status", "--check")
        assert "gap" not in (await run("restore", "--list", tmp_path / "backup"))[1]
        if blames:
            assert (code, "n3 should not lead" in said, blames in said) == (1, True, True), said
        else:
            assert (code, await leaders(kv)) == (0, before), said

        is_hung = inf in syncs_ms
        code, said = await run("node", "ok-to-stop", "n1", *([] if is_hung else ["--wait"]))
        assert code == is_hung, said
        await asyncio.to_thread(nodes.stop, "n1")
        if is_hung:
            assert not await accepts_writes(kv)
        else:
            await until(lambda: accepts_writes(kv), within_s=60)
