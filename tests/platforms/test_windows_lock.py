"""On Windows, the processes of `kvstore lock` never run beside those of the next holder."""

import os
import signal
import time
from contextlib import suppress
from pathlib import Path

import pytest

from kvstore import Client
from tests.platforms import wine
from tests.support.waiting import block_until

pytestmark = [pytest.mark.chaos, pytest.mark.usefixtures("wine_server")]

WORKER = """
import os, time
try:
    while not os.path.exists("stop"):
        with open("beats", "a") as file:
            file.write("x")
        time.sleep(0.05)
except KeyboardInterrupt:
    time.sleep(1)
    open("cleaned-up", "w").close()
    raise SystemExit(9)
"""
WAITS = """
import asyncio, kvstore

async def wait(kv, number):
    await asyncio.sleep(number * 0.053)
    await kv.lock("taken", timeout_s=1).acquire()

async def main():
    async with kvstore.AsyncClient.from_env() as kv:
        ends = await asyncio.gather(*(wait(kv, n) for n in range(60)), return_exceptions=True)
    print(*{type(each).__name__ for each in ends})

asyncio.run(main())
"""


@pytest.fixture(autouse=True)
def kv(cluster, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("KVSTORE_ENDPOINTS", cluster.endpoints)
    Path("worker.py").write_text(WORKER)
    Path("job.cmd").write_text(f"@{wine.PYTHON} worker.py\r\n")
    with Client(cluster.endpoints, timeout_s=30) as client:
        yield client
        Path("stop").touch()
        client.delete("nightly")


def holding(*command):
    return wine.started("kvstore", "lock", "nightly", "--ttl", "3", "--", *command)


def wait_for_worker(holder):
    block_until(lambda: Path("beats").exists() or holder.poll() is not None)
    assert holder.poll() is None, holder.stderr.read()


def is_working() -> bool:
    before = Path("beats").stat().st_size
    time.sleep(1)
    return Path("beats").stat().st_size > before


def test_a_batch_file_is_found_without_its_suffix_and_gives_its_exit_code():
    Path("report.cmd").write_text("@echo %KVSTORE_LOCK_NAME%\r\n@exit 7\r\n")
    finished = wine.run("kvstore", "lock", "nightly", "--", "report")
    assert (finished.returncode, finished.stdout) == (7, "nightly\n"), finished.stderr


def test_descendants_die_with_a_killed_kvstore_lock(kv):
    with holding("job") as holder:
        wait_for_worker(holder)
        holder.kill()
        with kv.lock("nightly"):
            assert not is_working()


def test_descendants_die_when_the_lock_is_lost(kv):
    with holding("job") as holder:
        wait_for_worker(holder)
        kv.delete("nightly")
        assert holder.wait(wine.TIMEOUT_S) == 4
        assert not is_working()


def test_the_lock_is_held_until_the_descendants_have_exited(kv):
    program = "import subprocess, sys; subprocess.Popen([sys.executable, 'worker.py'])"
    with holding(wine.PYTHON, "-c", program) as holder:
        wait_for_worker(holder)
        block_until(is_working, within_s=10)
        assert (holder.poll(), kv.exists("nightly")) == (None, True)
        Path("stop").touch()
        assert holder.wait(wine.TIMEOUT_S) == 0
    assert not kv.exists("nightly")


def press_ctrl_c(folder: Path) -> None:
    """Sends SIGINT, which Wine turns into Ctrl-C, to the processes that this test has started in
    its `folder`. They share no process group."""
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if (process / "cwd").readlink() == folder and int(process.name) != os.getpid():
                os.kill(int(process.name), signal.SIGINT)


def test_ctrl_c_lets_the_command_clean_up_under_the_lock(kv, tmp_path):
    with holding(wine.PYTHON, "worker.py") as holder:
        wait_for_worker(holder)
        press_ctrl_c(tmp_path)
        block_until(lambda: not kv.exists("nightly"))
        assert Path("cleaned-up").exists()
        assert holder.wait(wine.TIMEOUT_S) == 9


def test_waiting_for_a_taken_lock_ends_with_lock_timeout(kv):
    with kv.lock("taken", ttl=60):
        assert wine.output_of("python", "-c", WAITS) == "LockTimeout\n"
