"""Leaders leave a real node that is short of CPU, and stay where they are on a busy host."""

import asyncio
import subprocess
import sys
from contextlib import ExitStack

import pytest

from kvstore import AsyncClient, LocalCluster
from tests.support.slow_cpu import steady_load, throttled, until_handed_over

pytestmark = [pytest.mark.process, pytest.mark.timeout(900)]


@pytest.fixture
def nodes(tmp_path):
    with LocalCluster(data_dir=tmp_path / "data") as cluster:
        yield cluster


async def test_leaders_leave_a_throttled_node_and_snapshots_go_on(nodes):
    async with AsyncClient(nodes.endpoints, timeout_s=30) as kv, steady_load(nodes.endpoints):
        with throttled(nodes, "n1"):
            await until_handed_over(kv, "n1")
            async with kv.snapshot() as snapshot:
                assert await snapshot.get("missing") is None


@pytest.mark.parametrize("seconds", [6, pytest.param(600, marks=pytest.mark.chaos)])
async def test_no_node_hands_over_on_a_busy_host(nodes, seconds):
    spin = f"import time; end = time.time() + {seconds}\nwhile time.time() < end: pass"
    with ExitStack() as stack:
        for _ in range(2):
            stack.enter_context(subprocess.Popen([sys.executable, "-c", spin]))  # noqa: ASYNC220
        async with steady_load(nodes.endpoints):
            await asyncio.sleep(seconds)
    assert not [node for node in nodes.node_ids if "short of CPU" in nodes.logs(node)]
