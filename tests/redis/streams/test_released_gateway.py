"""A gateway of release 0.3.0, run from that release's source, meets streams with groups."""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from kvstore import AsyncClient, LocalCluster
from kvstore.local.plan import HOST
from kvstore.redis.server.gateway import GatewaySettings, RedisGateway
from kvstore.redis.tree.layout import RESERVED
from tests.compat.released import V0_3
from tests.redis.processes import connected
from tests.redis.server.conftest import Peer

pytestmark = pytest.mark.process

PREFIX = "released-groups/"


@pytest.fixture
def source(tmp_path: Path) -> Path:
    command = ["git", "-C", str(Path(__file__).parents[3]), "archive", V0_3.commit]
    archive = subprocess.run([*command, "kvstore", "cluster"], capture_output=True, check=False)
    if archive.returncode:
        pytest.skip(f"needs commit {V0_3.commit}: git fetch --unshallow")
    subprocess.run(["tar", "-x", "-C", str(tmp_path)], input=archive.stdout, check=True)
    return tmp_path


@contextmanager
def released_gateway(source: Path, cluster: LocalCluster) -> Iterator[int]:
    command = [sys.executable, "-m", "kvstore", "redis", "--log-json", "--timeout=60"]
    command += [f"--endpoints={cluster.endpoints}", f"--listen={HOST}:0", f"--prefix={PREFIX}"]
    environment = os.environ | {"PYTHONPATH": str(source)}
    with subprocess.Popen(command, cwd=source, env=environment, stderr=subprocess.PIPE) as process:
        try:
            events = map(json.loads, process.stderr)
            yield next(e["port"] for e in events if e["event"] == "the gateway serves")
        finally:
            process.kill()


async def test_the_release_refuses_a_stream_with_groups_and_deletes_nothing(
    source: Path, cluster: LocalCluster
) -> None:
    def connect(_token: str | None = None) -> AsyncClient:
        return AsyncClient(cluster.endpoints, timeout_s=60)

    async def run(*requests: str) -> list[object]:
        async with RedisGateway(connect, GatewaySettings(PREFIX.encode(), 60)) as gateway:
            return await Peer(gateway).pipeline(*requests)

    database = f"{PREFIX}0/".encode()
    await run(
        *(f"XADD {key} {n} f {n:0100}" for key in ("grouped", "unused") for n in range(1, 301)),
        "XGROUP CREATE grouped g 0",
        "XREADGROUP GROUP g a STREAMS grouped >",
        "XADD plain 1 f v",
    )
    async with connect() as kv:
        await kv.delete(database + b"unused")
        kept = {key: value async for key, value in kv.scan(prefix=database) if b"unused" not in key}
        assert sum(RESERVED in key for key in kept) > 10
        with released_gateway(source, cluster) as port, connected(port) as released:
            assert released("XLEN plain") == ":1"
            assert released("TYPE grouped") == "+stream"
            for request in (
                *("XLEN grouped", "XADD grouped * f v", "XTRIM grouped MAXLEN 0", "XDEL grouped 1"),
                *("RENAME grouped other", "COPY grouped other", "MOVE grouped 1"),
            ):
                assert "format version 2; upgrade this gateway" in released(request), request
            # The sweeper goes in key order, so it has passed `grouped` once `unused` is gone.
            while await kv.count(prefix=database) > len(kept):
                await asyncio.sleep(0.1)
        assert {key: value async for key, value in kv.scan(prefix=database)} == kept
    assert await run("XACK grouped g 1 150 300", "FLUSHDB") == [3, "OK"]
