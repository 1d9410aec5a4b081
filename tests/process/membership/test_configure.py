"""`kvstore configure` on real nodes, and the tools that must handle the larger values."""

import asyncio
import os
import subprocess
import sys

import pytest
from redis import Redis, ResponseError

from kvstore import AsyncClient, Client, LocalCluster, ScrubVerdict
from tests.redis.processes import gateway
from tests.support.registers import Workload
from tests.support.waiting import block_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]

MIB = 1 << 20
ADVICE = "kvstore configure --value-bytes-max"
SMALL_NODES = {"memory_bytes": "256MiB", "commit_log_segment_bytes": "8MiB"}


def at(cluster):
    return "--endpoints", cluster.endpoints, "--timeout", "60"


async def replicas_reach(kv, count):
    while True:
        status = await kv.status()
        sizes = {len(each.replicas) for each in status.partitions}
        if sizes == {count} and status.shape and not status.shape.moves:
            return
        await asyncio.sleep(0.2)


async def test_replicas_and_the_limit_change_under_load_while_nodes_fail():
    with LocalCluster(5, partitions=2, replicas=1, settings=SMALL_NODES) as cluster:
        async with AsyncClient(cluster.endpoints, timeout_s=120) as kv:
            load, large = Workload(kv, 8, timeout_s=120, pause_s=0.02), os.urandom(8 * MIB)
            load.start()
            await load.wait_for_acks(20)
            await kv.configure(replicas=3)
            await asyncio.to_thread(cluster.kill, "n1")
            await asyncio.to_thread(cluster.start, "n1")
            await replicas_reach(kv, 3)

            await asyncio.to_thread(cluster.kill, "n2")
            await kv.configure(replicas=5, value_bytes_max=8 * MIB)
            await kv.put("large", large)
            await asyncio.to_thread(cluster.start, "n2")
            await replicas_reach(kv, 5)
            await kv.configure(value_bytes_max=16 * MIB)
            await kv.put("largest", large * 2)

            await asyncio.to_thread(cluster.kill, "n3")
            await kv.configure(replicas=3)
            await replicas_reach(kv, 3)
            await asyncio.to_thread(cluster.start, "n3")
            await load.finish()
            await load.verify()
            assert (await kv.get("large"), await kv.get("largest")) == (large, large * 2)
            while (found := {each.verdict for each in await kv.scrub()}) != {ScrubVerdict.AGREED}:
                assert not found & {ScrubVerdict.DIVERGED, ScrubVerdict.UNDECIDED}


def test_running_programs_and_the_data_tools_handle_larger_values(command, tmp_path):
    large, backup = os.urandom(4 * MIB), str(tmp_path / "backup")
    with (
        LocalCluster(3, partitions=2) as cluster,
        LocalCluster(1, partitions=1) as standby,
        Client(cluster.endpoints, timeout_s=60) as kv,
        Client(standby.endpoints, timeout_s=60) as copy,
    ):
        with (
            gateway(*at(cluster), "--listen", "127.0.0.1:0") as (_, port),
            Redis("127.0.0.1", port, socket_timeout=60) as redis,
            kv.watch("large") as changes,
        ):
            with pytest.raises(ResponseError, match=ADVICE):
                redis.set("string", large)
            assert "Give --yes" in command("configure", "--replicas", "1", *at(cluster)).err
            changed = command("configure", "--value-bytes-max", "8MiB", *at(cluster))
            assert {b"replicas 3", b"value-bytes-max 8388608"} < {*changed.out.splitlines()}
            kv.put("large", large)
            assert next(changes).value == large
            assert redis.hset("hash", "field", large) == redis.set("string", large) == 1
            assert redis.hget("hash", "field") == redis.get("string") == large

        assert command("backup", backup, *at(cluster)).code == 0
        words = "mirror", "--prefix", "app/", "--to", standby.endpoints, *at(cluster)
        with subprocess.Popen((sys.executable, "-m", "kvstore", *words)) as mirror:
            try:
                kv.put("app/key", "small")
                block_until(lambda: copy.get("app/key"))
                copy.configure(value_bytes_max=8 * MIB)
                kv.put("app/key", large)
                block_until(lambda: copy.get("app/key") == large)
            finally:
                mirror.terminate()

        cluster.kill("n2")
        cluster.kill("n3")
        recovered = command("recover", "--lost", "n2,n3", "--yes", *at(cluster))
        assert recovered.code == 0, recovered.err
        assert kv.get("large") == large
        kv.put("larger", large * 2)

    with LocalCluster(1, partitions=1) as empty:
        assert ADVICE in command("restore", backup, *at(empty)).err
        assert command("configure", "--value-bytes-max", "8MiB", *at(empty)).code == 0
        restored = command("restore", backup, "--verify", *at(empty))
        assert restored.code == 0, restored.err
