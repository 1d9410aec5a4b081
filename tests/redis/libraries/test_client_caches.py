"""Real clients use their caches, and see changes through another gateway while a node dies."""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from benchmarks.redis.applications.workloads import NODE_MODULES
from kvstore import LocalCluster
from kvstore.local.plan import HOST
from tests.redis.processes import gateway

pytestmark = pytest.mark.process

HERE = Path(__file__).parent
needs_node = pytest.mark.skipif(
    not (shutil.which("node") and (NODE_MODULES / "@redis/client").exists()),
    reason="node-redis is not installed: run tests/install_programs.sh",
)


@pytest.fixture(scope="module")
def urls(cluster: LocalCluster) -> Iterator[list[str]]:
    flags = f"--endpoints={cluster.endpoints}", f"--listen={HOST}:0", "--prefix=caches/"
    with gateway(*flags) as (_, one), gateway(*flags) as (_, other):
        yield [f"redis://{HOST}:{port}" for port in (one, other)]


@pytest.mark.parametrize(
    "command",
    [
        pytest.param(["node", HERE / "node_redis_cache.cjs"], marks=needs_node, id="node-redis"),
        pytest.param([sys.executable, HERE / "cashews_cache.py"], id="cashews"),
    ],
)
def test_a_client_uses_its_cache_and_sees_changes(
    cluster: LocalCluster, urls: list[str], command: list[str]
) -> None:
    environment, pipe = os.environ | {"NODE_PATH": str(NODE_MODULES)}, subprocess.PIPE
    with subprocess.Popen(
        [*command, *urls], env=environment, stdin=pipe, stdout=pipe, text=True
    ) as client:

        def comes_to_cache(value: str) -> bool:
            print(value, file=client.stdin, flush=True)
            return client.stdout.readline() == f"{value}\n"

        try:
            assert comes_to_cache("first")
            assert comes_to_cache("second")
            cluster.kill("n1")
            try:
                assert comes_to_cache("after the kill")
            finally:
                cluster.start("n1")
        finally:
            client.kill()
