"""The workloads. Each takes a Redis URL and a size, checks its results, and returns its rate."""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final, NamedTuple

import limits
import redis
import rq
from celery import Celery  # type: ignore[import-untyped]

NODE_MODULES: Final = Path(__file__).resolve().parents[3] / "build" / "node" / "node_modules"
"""Where tests/install_programs.sh installs BullMQ."""
_TASKS: Final = "benchmarks.redis.applications.tasks"
_TIMEOUT_S: Final = 120
_WEB_PROCESSES: Final = 8
_FRAGMENTS: Final = [f"fragment:{number}" for number in range(5)]


@contextmanager
def _workers(url: str, count: int, *command: str) -> Iterator[None]:
    with ExitStack() as stack:
        for _ in range(count):
            process = subprocess.Popen(
                [sys.executable, "-m", *command],
                env=os.environ | {"REDIS_URL": url},
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                process_group=0,
            )
            stack.enter_context(process)
            # A graceful shutdown can take longer than the measurement.
            stack.callback(os.killpg, process.pid, signal.SIGKILL)
        yield


def _check(results: list[object]) -> None:
    if results != list(range(len(results))):
        raise RuntimeError(f"the jobs have wrong results: {results}")


def _wait_until(condition: Callable[[], bool]) -> None:
    deadline_s = time.monotonic() + _TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline_s:
            raise TimeoutError("the workers did not finish")
        time.sleep(0.05)


def celery_tasks(url: str, count: int) -> float:
    """One producer sends tasks to a worker with four processes, and collects the results."""
    alone = ("--without-gossip", "--without-mingle", "--without-heartbeat")
    with (
        _workers(url, 1, "celery", "--app", _TASKS, "worker", "--concurrency=4", *alone),
        Celery(broker=url, backend=url) as app,
    ):
        app.send_task("echo", [0]).get(_TIMEOUT_S)
        began_s = time.monotonic()
        sent = [app.send_task("echo", [number]) for number in range(count)]
        _check([each.get(_TIMEOUT_S) for each in sent])
        return count / (time.monotonic() - began_s)


def rq_jobs(url: str, count: int) -> float:
    """One producer sends jobs to two workers that do not fork."""
    with (
        _workers(url, 2, "rq.cli", "worker", f"--url={url}", "--worker-class=rq.SimpleWorker"),
        redis.Redis.from_url(url, socket_timeout=_TIMEOUT_S) as client,
    ):
        queue = rq.Queue(connection=client)
        _wait_until(lambda: rq.Worker.count(queue=queue) == 2)
        began_s = time.monotonic()
        jobs = [queue.enqueue("builtins.int", number) for number in range(count)]
        _wait_until(lambda: queue.finished_job_registry.get_job_count(cleanup=False) == count)
        rate = count / (time.monotonic() - began_s)
        _check([job.return_value() for job in jobs])
        return rate


def bullmq_jobs(url: str, count: int) -> float:
    """Ten producers send jobs to a worker that runs 20 at a time."""
    command = ["node", str(Path(__file__).with_name("bullmq.cjs")), url, str(count)]
    environment = os.environ | {"NODE_PATH": str(NODE_MODULES)}
    return float(subprocess.check_output(command, env=environment, timeout=_TIMEOUT_S))


def web_requests(url: str, seconds: int) -> float:
    """Eight processes serve requests with a rate limit, a session and five cached fragments."""
    with redis.Redis.from_url(url) as client:
        client.mset(dict.fromkeys(_FRAGMENTS, bytes(2000)))
    with ProcessPoolExecutor(_WEB_PROCESSES) as pool:
        served = [pool.submit(_serve, url, number, seconds) for number in range(_WEB_PROCESSES)]
        return sum(each.result() for each in served)


def _serve(url: str, number: int, seconds: int) -> float:
    """Serves the requests of one session, every tenth of which saves the session."""
    client = redis.Redis.from_url(url, socket_timeout=_TIMEOUT_S)
    limiter = limits.strategies.FixedWindowRateLimiter(limits.storage.RedisStorage(url))
    limit, session = limits.RateLimitItemPerHour(10**9), f"session:{number}"

    def serve(request: int) -> None:
        if request % 10 == 0:
            client.set(session, bytes(500), ex=3600)
        if not limiter.hit(limit, session) or not all(map(client.get, [session, *_FRAGMENTS])):
            raise RuntimeError("a request was refused, or has missed the cache")

    serve(0)
    requests, began_s = 0, time.monotonic()
    while time.monotonic() < began_s + seconds:
        requests += 1
        serve(requests)
    return requests / (time.monotonic() - began_s)


class Workload(NamedTuple):
    """A workload, and the size with which it is measured."""

    title: str
    run: Callable[[str, int], float]
    size: int


WORKLOADS: Final = {
    "celery": Workload("Celery, tasks/s", celery_tasks, 200),
    "rq": Workload("RQ, jobs/s", rq_jobs, 100),
    "bullmq": Workload("BullMQ, jobs/s", bullmq_jobs, 300),
    "web": Workload("web requests/s", web_requests, 3),
}
