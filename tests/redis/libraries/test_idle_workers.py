"""Idle workers of Celery, RQ and BullMQ survive an overload, and an outage of any server."""

import asyncio
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
import redis
import redis.asyncio
import rq
from celery import Celery
from redis.backoff import ConstantBackoff
from redis.retry import Retry

from benchmarks.redis.applications.workloads import NODE_MODULES
from kvstore import LocalCluster
from kvstore.local.plan import HOST
from kvstore.local.ports import free_ports
from tests.redis.libraries.test_job_queues import needs_bullmq
from tests.redis.processes import gateway
from tests.support.slow_cpu import all_throttled

pytestmark = [pytest.mark.process, pytest.mark.chaos, pytest.mark.timeout(600), needs_bullmq]

PAGE = Path(__file__).parents[3] / "docs" / "use" / "redis.md"
HAPROXY = shutil.which("haproxy") or shutil.which("haproxy", path="/usr/sbin")
BULLMQ = ["node", str(Path(__file__).with_name("bullmq_idle.cjs"))]
ENVIRONMENT = os.environ | {"NODE_PATH": str(NODE_MODULES)}
TASKS = """
import os, celery
app = celery.Celery()
@app.task(name="mkdir")
def mkdir(path):
    os.mkdir(path)
"""
SETTLE_S = 5
"""How long the workers get to finish the bookkeeping of a job."""


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as resources:
        yield resources


def start(stack: ExitStack, folder: Path, *command: str) -> None:
    process = subprocess.Popen(command, cwd=folder, env=ENVIRONMENT, start_new_session=True)

    @stack.callback
    def kill() -> None:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def start_balancer(stack: ExitStack, folder: Path, first: Sequence[int], second: Sequence[int]):
    """Starts the manual's HAProxy for two gateways, each given as its port and that of its probes.
    Returns the balancer's port."""
    (front,) = free_ports(HOST, 1)
    (settings,) = re.findall(r"```haproxy\n(.*?)```", PAGE.read_text(), re.DOTALL)
    for printed, local in {
        "10.0.0.10:6379": f"{HOST}:{front}",
        "10.0.0.11:6379 port 7013": f"{HOST}:{first[0]} port {first[1]}",
        "10.0.0.12:6379 port 7013": f"{HOST}:{second[0]} port {second[1]}",
    }.items():
        assert printed in settings
        settings = settings.replace(printed, local)
    (folder / "haproxy.cfg").write_text(settings)
    start(stack, folder, HAPROXY, "-db", "-f", "haproxy.cfg")
    with redis.Redis(HOST, front, retry=Retry(ConstantBackoff(0.2), 300)) as client:
        client.ping()
    return front


def start_idle_workers(stack: ExitStack, folder: Path, port: int) -> None:
    url, python = f"redis://{HOST}:{port}", (sys.executable, "-m")
    with redis.Redis(HOST, port, retry=Retry(ConstantBackoff(0.2), 300)) as client:
        client.ping()
    (folder / "tasks.py").write_text(TASKS)
    start(stack, folder, *python, "celery", "-A", "tasks", "-b", url, "worker", "--concurrency=1")
    # With this TTL, RQ writes a heartbeat every 30 s instead of every 405 s.
    start(stack, folder, *python, "rq.cli", "worker", f"--url={url}", "--worker-ttl=45")
    start(stack, folder, *BULLMQ, url)
    run_a_job_each(folder / "before", port, within_s=120)
    time.sleep(SETTLE_S)


def run_a_job_each(folder: Path, port: int, within_s: float) -> None:
    url, began_s = f"redis://{HOST}:{port}", time.monotonic()
    folder.mkdir()
    with Celery(broker=url) as app, redis.Redis.from_url(url, socket_timeout=60) as client:
        app.send_task("mkdir", [str(folder / "celery")])
        rq.Queue(connection=client).enqueue("os.mkdir", str(folder / "rq"))
    subprocess.run([*BULLMQ, url, folder / "bullmq"], env=ENVIRONMENT, check=True, timeout=60)
    while len(os.listdir(folder)) < 3 and time.monotonic() < began_s + within_s:
        time.sleep(0.1)
    assert sorted(os.listdir(folder)) == ["bullmq", "celery", "rq"]
    print(f"{folder.name}: all jobs ran within {time.monotonic() - began_s:.1f} s")  # noqa: T201


@pytest.mark.parametrize("fault", ["pause", "kill"])
def test_workers_run_their_next_job_after_a_minute_without_a_majority(
    stack: ExitStack, tmp_path: Path, fault: str
) -> None:
    cluster = stack.enter_context(LocalCluster(nodes=3, partitions=4))
    (port,) = free_ports(HOST, 1)
    cluster.start_redis(port)
    start_idle_workers(stack, tmp_path, port)
    for node in ("n1", "n2"):
        (cluster.pause if fault == "pause" else cluster.kill)(node)
    time.sleep(60)
    for node in ("n1", "n2"):
        (cluster.resume if fault == "pause" else cluster.start)(node)
    cluster.wait_ready()
    run_a_job_each(tmp_path / "after", port, within_s=90)


async def flood(port: int, seconds: int) -> list[object]:
    """Begins 300 transactions a second, as a web application would, and returns their results."""

    async def transfer(number: int) -> object:
        return await client.pipeline().incr(f"from/{number}").incr(f"to/{number}").execute()

    pool = redis.asyncio.ConnectionPool(
        host=HOST, port=port, socket_timeout=10, max_connections=3000
    )
    async with redis.asyncio.Redis.from_pool(pool) as client:
        calls = []
        for number in range(300 * seconds):
            calls.append(asyncio.create_task(transfer(number)))
            await asyncio.sleep(1 / 300)
        return await asyncio.gather(*calls, return_exceptions=True)


def test_workers_outlive_an_overload(stack: ExitStack, tmp_path: Path) -> None:
    cluster = stack.enter_context(LocalCluster(nodes=3))
    (port,) = free_ports(HOST, 1)
    cluster.start_redis(port)
    start_idle_workers(stack, tmp_path, port)
    with all_throttled(cluster, 0.1):
        results = asyncio.run(flood(port, 40))
    assert any(isinstance(each, list) for each in results)
    assert not any(isinstance(each, redis.ResponseError) for each in results)
    run_a_job_each(tmp_path / "after", port, within_s=90)


@pytest.mark.skipif(not HAPROXY, reason="HAProxy is not installed: run tests/install_programs.sh")
def test_the_manuals_balancer_moves_workers_off_a_silent_gateway(
    stack: ExitStack, tmp_path: Path, cluster: LocalCluster
) -> None:
    first, first_probe, second, second_probe = free_ports(HOST, 4)

    def start_gateway(port: int, probe: int) -> subprocess.Popen[str]:
        flags = f"--listen={HOST}:{port}", f"--metrics-listen={HOST}:{probe}", "--prefix=idle/"
        return stack.enter_context(gateway(f"--endpoints={cluster.endpoints}", *flags))[0]

    used = start_gateway(first, first_probe)
    front = start_balancer(stack, tmp_path, (first, first_probe), (second, second_probe))
    start_idle_workers(stack, tmp_path, front)
    start_gateway(second, second_probe)
    used.send_signal(signal.SIGSTOP)  # like a vanished machine, it neither answers nor closes
    run_a_job_each(tmp_path / "after", second, within_s=30)
