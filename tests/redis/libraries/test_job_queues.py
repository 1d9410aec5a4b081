"""RQ, BullMQ and commands on many keys, with keys spread over partitions and under one hash tag."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis
import rq

from benchmarks.redis.applications.workloads import NODE_MODULES, bullmq_jobs, rq_jobs
from kvstore import LocalCluster
from kvstore.local.plan import HOST
from tests.redis.processes import gateway

pytestmark = pytest.mark.process

needs_bullmq = pytest.mark.skipif(
    not (shutil.which("node") and NODE_MODULES.exists()),
    reason="BullMQ is not installed: run tests/install_programs.sh",
)


def sizes(quick: int, full: int) -> pytest.MarkDecorator:
    """Both sizes exceed one log entry. `make chaos-redis` runs the full one."""
    return pytest.mark.parametrize("count", [quick, pytest.param(full, marks=pytest.mark.chaos)])


@pytest.fixture(scope="module", params=["queues/", "{queues}/"])
def url(cluster: LocalCluster, request: pytest.FixtureRequest) -> Iterator[str]:
    flags = f"--endpoints={cluster.endpoints}", f"--listen={HOST}:0", f"--prefix={request.param}"
    with gateway(*flags) as (_, port):
        yield f"redis://{HOST}:{port}"


@pytest.fixture
def client(url: str) -> Iterator[redis.Redis]:
    with redis.Redis.from_url(url, socket_timeout=200) as connected:
        connected.flushdb()
        yield connected


def test_rq_workers_complete_jobs(url: str, client: redis.Redis) -> None:
    rq_jobs(url, 10)
    assert rq.Queue(connection=client).finished_job_registry.count == 10


@sizes(600, 10_000)
def test_rq_enqueues_and_empties_a_long_queue(client: redis.Redis, count: int) -> None:
    queue = rq.Queue(connection=client)
    queue.enqueue_many([rq.Queue.prepare_data("os.getpid") for _ in range(count)])
    assert (queue.count, queue.empty(), queue.count) == (count, count, 0)
    assert client.keys("rq:job:*") == []


@needs_bullmq
def test_a_bullmq_worker_completes_jobs(url: str, client: redis.Redis) -> None:
    bullmq_jobs(url, 30)
    assert client.zcard("bull:jobs:completed") == 31


@needs_bullmq
@sizes(250, 5000)
def test_bullmq_drains_cleans_and_obliterates_a_long_queue(
    url: str, client: redis.Redis, count: int
) -> None:
    command = ["node", Path(__file__).with_name("bullmq_queue.cjs"), url, str(count)]
    output = subprocess.check_output(command, env=os.environ | {"NODE_PATH": str(NODE_MODULES)})
    assert output.decode().splitlines() == [f"{count} 0"] * 3
    assert client.keys("bull:*") == []


@sizes(5000, 100_000)
def test_mset_mget_and_del_take_many_keys(client: redis.Redis, count: int) -> None:
    values = {f"key:{number}": b"%d" % number for number in range(count)}
    assert client.mset(values)
    assert client.mget([*values, "absent"]) == [*values.values(), None]
    assert client.delete(*values, "absent") == count
    assert client.delete(*values) == 0


@sizes(2500, 100_000)
@pytest.mark.parametrize(
    ("command", "size"),
    [
        ("RPUSH a {0}", "LLEN a"),
        ("HSET a {0} v", "HLEN a"),
        ("ZADD a {0} {0}", "ZCARD a"),
        ("XADD a * f {0}", "XLEN a"),
        ("INCR a{0}", "DBSIZE"),
    ],
)
def test_a_multi_takes_many_commands(
    client: redis.Redis, command: str, size: str, count: int
) -> None:
    block = client.pipeline()
    for number in range(count):
        block.execute_command(*command.format(number).split())
    assert len(block.execute()) == count
    assert client.execute_command(*size.split()) == count
