"""A restore undoes a FLUSHDB in the middle of a Celery run, while gateways and worker stay up."""

import subprocess
import sys

import pytest
from redis import Redis

from kvstore.gateways.redis.tree.layout import PAGES
from kvstore.local.plan import HOST
from tests.datatools.archive.conftest import TIMEOUT_S, await_mark, backing_up
from tests.redis.processes import gateway
from tests.support.waiting import block_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]

TASKS = 40
APP = f"""
import pathlib, sys, time
from celery import Celery

app = Celery(broker=sys.argv[1])
app.conf.worker_prefetch_multiplier = 1

@app.task(name="work")
def work(number, _padding):
    pathlib.Path(f"{{number}}.began").touch()
    while number >= 10 and not pathlib.Path("go").exists():
        time.sleep(0.05)

if sys.argv[2] == "send":
    for number in range({TASKS}):
        work.delay(number, "x" * 1000)
else:
    app.worker_main(["worker", "--pool=solo", "--without-gossip", "--without-mingle"])
"""


def test_one_restore_undoes_a_flushdb(command, clusters, source, at_source, tmp_path):
    folder, flags = tmp_path / "archive", (at_source[0], f"--listen={HOST}:0")
    (tmp_path / "app.py").write_text(APP)

    def app(port: int, role: str) -> subprocess.Popen:
        words = [sys.executable, "app.py", f"redis://{HOST}:{port}", role]
        return subprocess.Popen(words, cwd=tmp_path)

    with (
        gateway(*flags) as (_, port),
        gateway(*flags) as (_, workers_port),
        backing_up(folder, *at_source),
        Redis(HOST, port, socket_timeout=TIMEOUT_S) as redis,
        app(workers_port, "work") as worker,
    ):
        try:
            assert app(port, "send").wait() == 0
            block_until((tmp_path / "10.began").exists)
            waiting, then = redis.lrange("celery", 0, -1), await_mark(folder, source)
            assert source.count(prefix=b"redis/0/" + PAGES) > 0
            redis.flushdb()
            block_until(lambda: source.count(prefix=b"redis/0/" + PAGES) == 0)
            flags = "--at", then, "--prefix=redis/0/", "--replace", "--yes"
            restored = command("restore", str(folder), *flags, *at_source)
            assert restored.code == 0, restored.err
            assert redis.lrange("celery", 0, -1) == waiting
            (tmp_path / "go").touch()
            block_until(lambda: len(list(tmp_path.glob("*.began"))) == TASKS)
        finally:
            worker.kill()
