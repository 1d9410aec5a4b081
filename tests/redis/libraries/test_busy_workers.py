"""With their default settings, busy workers of Celery, RQ and BullMQ lose no job to a fault."""

import os
import shutil
import signal
import subprocess
import sys
import time
from contextlib import ExitStack, suppress

import pytest
import redis
import rq
from celery import Celery

from kvstore import Client, LocalCluster
from kvstore.local.plan import HOST
from kvstore.local.ports import free_ports
from tests.redis.libraries.test_idle_workers import BULLMQ, ENVIRONMENT, HAPROXY, start_balancer
from tests.redis.libraries.test_job_queues import needs_bullmq
from tests.redis.processes import gateway

pytestmark = [pytest.mark.process, pytest.mark.timeout(900)]

TASKS = """
import os, celery, kombu.transport.redis as transport
app = celery.Celery()
# Tasks that a worker had reserved return to the queue within seconds instead of an hour.
app.conf.broker_transport_options = {"visibility_timeout": 2}
restore = transport.QoS.restore_visible
transport.QoS.restore_visible = lambda self, **_: restore(self, num=100, interval=1)
transport.Channel.unacked_mutex_expire = 5

@app.task(name="step")
def step(path):
    os.makedirs(path, exist_ok=True)
"""
WORKERS = {
    "celery": [
        sys.executable,
        *["-m", "celery", "-A", "tasks", "-b", "{}", "worker", "-c", "2", "--without-mingle"],
    ],
    "rq": [sys.executable, *["-m", "rq.cli", "worker", "--url={}", "-w", "rq.SimpleWorker"]],
    "bullmq": [*BULLMQ, "{}"],
}
JOBS_PER_FAULT = 60
OUTAGE_S = 15
WITHIN_S = 180
REDIS = shutil.which("valkey-server") or shutil.which("redis-server")


class Queues:
    """A supervised worker of each kind. Each job creates a directory."""

    def __init__(self, stack, folder, port, kinds):
        self._folder, self._url, self._kinds = folder, f"redis://{HOST}:{port}", kinds
        self._workers, self._sent = {}, 0
        stack.callback(self._signal, signal.SIGKILL)
        (folder / "tasks.py").write_text(TASKS)
        for kind in kinds:
            (folder / kind).mkdir()

    def survive(self, fault):
        """Lets `fault` hit busy workers, and waits until all jobs have run."""
        self._signal(signal.SIGSTOP)  # so that a backlog builds up
        before, self._sent = self._sent, self._sent + JOBS_PER_FAULT
        for kind in self._kinds:
            self._send(kind, [f"{self._folder}/{kind}/{n}" for n in range(before, self._sent)])
        for kind in self._kinds:
            self._signal(signal.SIGCONT, [kind])
            self._supervise_until([kind], before + 3)
            self._signal(signal.SIGSTOP, [kind])
        self._signal(signal.SIGCONT)
        assert any(self._done(kind) < self._sent for kind in self._kinds), "nobody is busy"
        fault()
        self._supervise_until(self._kinds, self._sent)

    def _send(self, kind, paths):
        if kind == "celery":
            with Celery(broker=self._url) as app:
                for path in paths:
                    app.send_task("step", [path])
        elif kind == "rq":
            with redis.Redis.from_url(self._url, socket_timeout=60) as client:
                jobs = [rq.Queue.prepare_data("os.mkdir", [path]) for path in paths]
                rq.Queue(connection=client).enqueue_many(jobs)
        else:
            subprocess.run([*BULLMQ, self._url, *paths], env=ENVIRONMENT, check=True, timeout=60)

    def _done(self, kind):
        return len(os.listdir(self._folder / kind))

    def _supervise_until(self, kinds, count):
        deadline_s = time.monotonic() + WITHIN_S
        while late := [kind for kind in kinds if self._done(kind) < count]:
            assert time.monotonic() < deadline_s, {kind: count - self._done(kind) for kind in late}
            for kind in late:
                if kind not in self._workers or self._workers[kind].poll() is not None:
                    command = [word.format(self._url) for word in WORKERS[kind]]
                    self._workers[kind] = subprocess.Popen(
                        command, cwd=self._folder, env=ENVIRONMENT, start_new_session=True
                    )
            time.sleep(0.01)

    def _signal(self, number, kinds=WORKERS):
        for worker in filter(None, map(self._workers.get, kinds)):
            with suppress(ProcessLookupError):
                os.killpg(worker.pid, number)
            if number == signal.SIGKILL:
                worker.wait()


class Site:
    """A cluster with a gateway that has its default settings, and their faults."""

    def __init__(self, stack):
        self._stack = stack
        self._cluster = stack.enter_context(LocalCluster(nodes=3, partitions=2))
        self.port, self.probe = free_ports(HOST, 2)
        self._start_gateway()

    def _start_gateway(self):
        flags = f"--listen={HOST}:{self.port}", f"--metrics-listen={HOST}:{self.probe}"
        started = gateway(f"--endpoints={self._cluster.endpoints}", "--timeout=5", *flags)
        self._gateway, _ = self._stack.enter_context(started)

    def restart_gateway(self):
        self._gateway.terminate()
        assert self._gateway.wait(WITHIN_S) == 0
        self._start_gateway()

    def lose_majority(self):
        freeze([node.pid for node in self._cluster.status()[:2]])

    def lose_all_nodes(self):
        freeze([node.pid for node in self._cluster.status()])

    def kill_leader(self):
        with Client(self._cluster.endpoints, timeout_s=60) as kv:
            leader = kv.locate("redis/0/celery").leader
        self._cluster.kill(leader)
        time.sleep(3)
        self._cluster.start(leader)


def freeze(pids):
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)
    time.sleep(OUTAGE_S)
    for pid in pids:
        os.kill(pid, signal.SIGCONT)


@pytest.fixture
def stack():
    with ExitStack() as resources:
        yield resources


def test_every_task_of_celery_runs_despite_a_stop_of_the_gateway_and_an_outage(stack, tmp_path):
    site = Site(stack)
    queues = Queues(stack, tmp_path, site.port, ["celery"])
    queues.survive(site.restart_gateway)
    queues.survive(site.lose_majority)


@pytest.mark.chaos
@needs_bullmq
def test_every_job_runs_despite_outages_a_killed_leader_and_a_stop(stack, tmp_path):
    site = Site(stack)
    queues = Queues(stack, tmp_path, site.port, WORKERS)
    for fault in (*[site.lose_majority] * 3, site.kill_leader, site.restart_gateway):
        queues.survive(fault)


@pytest.mark.chaos
@needs_bullmq
@pytest.mark.skipif(not HAPROXY, reason="HAProxy is not installed: run tests/install_programs.sh")
def test_every_job_runs_behind_the_manuals_balancer_with_all_nodes_down(stack, tmp_path):
    site = Site(stack)
    front = start_balancer(stack, tmp_path, (site.port, site.probe), free_ports(HOST, 2))
    queues = Queues(stack, tmp_path, front, WORKERS)
    for _ in range(3):
        queues.survive(site.lose_all_nodes)


@pytest.mark.chaos
@needs_bullmq
@pytest.mark.skipif(not REDIS, reason="Redis is not installed: run tests/install_programs.sh")
def test_a_frozen_redis_loses_no_job_either(stack, tmp_path):
    (port,) = free_ports(HOST, 1)
    command = REDIS, f"--bind {HOST}", f"--port {port}", "--appendonly yes", "--appendfsync always"
    server = stack.enter_context(subprocess.Popen(" ".join(command).split(), cwd=tmp_path))
    stack.callback(server.kill)
    time.sleep(1)
    queues = Queues(stack, tmp_path, port, WORKERS)
    for _ in range(3):
        queues.survive(lambda: freeze([server.pid]))
