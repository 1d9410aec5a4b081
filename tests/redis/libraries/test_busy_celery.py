"""With the manual's setup for job queues, a busy Celery loses no task."""

from __future__ import annotations

import os
import re
import shlex
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

import pytest
from celery import Celery

from kvstore import LocalCluster
from kvstore.local.plan import HOST, free_ports
from tests.redis.libraries.test_idle_workers import PAGE, start
from tests.redis.processes import gateway

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]

TASKS = """
import pathlib, celery, kombu.transport.redis as transport
app = celery.Celery()
{settings}
# Tasks that a worker had reserved return to the queue within seconds instead of minutes.
app.conf.broker_transport_options["visibility_timeout"] = 2
restore = transport.QoS.restore_visible
transport.QoS.restore_visible = lambda self, **_: restore(self, num=100, interval=1)
transport.Channel.unacked_mutex_expire = 5

@app.task(name="step")
def step(path):
    pathlib.Path(path).touch()
"""
TASKS_PER_FAULT = 100
WITHIN_S = 120


def from_manual(pattern: str) -> str:
    return re.findall(pattern, PAGE.read_text().partition("\n## Job queues\n")[2], re.DOTALL)[0]


class Queue:
    """A cluster, a gateway and a Celery worker. Each task creates a file."""

    def __init__(self, stack: ExitStack, folder: Path) -> None:
        self._stack, self._done = stack, folder / "done"
        self._done.mkdir()
        self._cluster = stack.enter_context(LocalCluster(nodes=3, partitions=1))
        self._address = f"{HOST}:{free_ports(HOST, 1)[0]}"
        self._gateway = self._start_gateway()
        self._url = f"redis://{self._address}"
        (folder / "tasks.py").write_text(TASKS.format(settings=from_manual("```python\n(.*?)```")))
        self._folder = folder

    def _start_gateway(self) -> subprocess.Popen[str]:
        flags = shlex.split(from_manual(r"\$ kvstore redis (.*?)\n"))
        flags += f"--endpoints={self._cluster.endpoints}", f"--listen={self._address}"
        return self._stack.enter_context(gateway(*flags))[0]

    def send(self, count: int) -> None:
        with Celery(broker=self._url) as app:
            for number in range(count):
                app.send_task("step", [str(self._done / str(number))])

    def start_worker(self) -> None:
        command = "celery", "-A", "tasks", "-b", self._url, "worker", "--concurrency=2"
        start(self._stack, self._folder, sys.executable, "-m", *command, "--without-mingle")

    @property
    def done(self) -> int:
        return len(os.listdir(self._done))

    def wait_until_done(self, count: int) -> None:
        deadline_s = time.monotonic() + WITHIN_S
        while self.done < count and time.monotonic() < deadline_s:
            time.sleep(0.01)
        assert self.done >= count

    def restart_gateway(self) -> None:
        self._gateway.terminate()
        assert self._gateway.wait(WITHIN_S) == 0
        self._gateway = self._start_gateway()

    def lose_majority(self) -> None:
        """Pauses two nodes for longer than a gateway with the default timeout would wait."""
        for node in ("n1", "n2"):
            self._cluster.pause(node)
        time.sleep(11)
        for node in ("n1", "n2"):
            self._cluster.resume(node)


@pytest.mark.parametrize("rounds", [1, pytest.param(5, marks=pytest.mark.chaos)])
def test_every_task_runs_despite_stops_of_the_gateway_and_outages(
    tmp_path: Path, rounds: int
) -> None:
    with ExitStack() as stack:
        queue = Queue(stack, tmp_path)
        faults = [queue.restart_gateway, queue.lose_majority] * rounds
        tasks = TASKS_PER_FAULT * len(faults)
        queue.send(tasks)
        queue.start_worker()
        for fault in faults:
            queue.wait_until_done(queue.done + 20)
            assert queue.done < tasks, "the worker must be busy"
            fault()
        queue.wait_until_done(tasks)
