"""One application (application.py) works in each host that docs/use/python.md lists."""

import os
import signal
import socket
import subprocess
import sys
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path

import pytest

from kvstore import Client, LocalCluster

pytestmark = pytest.mark.process

HERE = Path(__file__).parent
BIN = Path(sys.executable).parent
GUNICORN = "gunicorn --bind fd://{fd} --workers 2 application:wsgi"
UWSGI = "uwsgi --http-socket fd://{fd} --master --processes 2 -H {prefix} -w application:wsgi"
SERVERS = [
    *(
        f"{GUNICORN} --worker-class {kind}{preload}"
        for kind in ("sync", "gthread --threads 4", "gevent")
        for preload in ("", " --preload")
    ),
    f"{UWSGI} --enable-threads",
    f"{UWSGI} --threads 4",
    f"{UWSGI} --enable-threads --lazy-apps",
    "uvicorn --fd {fd} application:asgi",
]


@pytest.fixture(autouse=True)
def environment(cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    # With a host name, because DNS lookups need a thread too.
    monkeypatch.setenv("KVSTORE_ENDPOINTS", cluster.endpoints.replace("127.0.0.1", "localhost"))
    monkeypatch.setenv("PYTHONPATH", str(HERE), prepend=os.pathsep)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)


@contextmanager
def running(command: str, *descriptors: int) -> Iterator[None]:
    program, *words = command.split()
    with subprocess.Popen(
        [BIN / program, *words], pass_fds=descriptors, start_new_session=True
    ) as host:
        try:
            yield
        finally:
            with suppress(ProcessLookupError):
                os.killpg(host.pid, signal.SIGKILL)


def output_of(*words: str | Path) -> str:
    command = [sys.executable, "-W", "ignore", *words]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
    assert "Traceback" not in done.stderr, done.stderr
    return done.stdout.strip()


@pytest.mark.parametrize("command", SERVERS)
def test_the_application_works_in_a_web_server(command: str) -> None:
    def ask(_number: int) -> bytes:
        connection = HTTPConnection(*listener.getsockname(), timeout=60)
        try:
            connection.request("GET", "/")
            return connection.getresponse().read()
        finally:
            connection.close()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        server = running(command.format(fd=listener.fileno(), prefix=sys.prefix), listener.fileno())
        with server, ThreadPoolExecutor(4) as browsers:
            assert list(browsers.map(ask, range(8))) == [b"ok"] * 8


@pytest.mark.parametrize(
    ("pool", "tasks"),
    [("prefork", ["overrun", "exercise", "overrun", "exercise"]), ("gevent", ["exercise"] * 4)],
)
def test_the_application_works_in_celery(
    cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch, pool: str, tasks: list[str]
) -> None:
    os.mkdir("broker")
    monkeypatch.setenv("CELERY_FOLDER", "broker")
    keys = {f"hosts/{uuid.uuid4()}": task for task in tasks}
    send = f"for key, task in {keys}.items(): celery.send_task(task, [key])"
    output_of("-c", f"from application import celery\n{send}")
    worker = f"celery --app application:celery worker --pool {pool} --concurrency 2"
    with running(worker), Client(cluster.endpoints) as kv:
        assert [kv.wait_for(key, timeout_s=90).value for key in keys] == [b"ok"] * len(keys)


@pytest.mark.parametrize(
    ("library", "patched"),
    [
        *(("gevent", when) for when in ("first", "after import", "after use", "never")),
        *(("eventlet", when) for when in ("first", "after import", "after use")),
    ],
)
def test_greenlets_that_share_a_client_do_not_block_each_other(library: str, patched: str) -> None:
    assert output_of(HERE / "green.py", library, patched) == "ok"


@pytest.mark.parametrize("patched", ["first", "after import", "after use"])
@pytest.mark.parametrize("library", ["gevent", "eventlet"])
def test_greenlets_can_use_tls(
    library: str, patched: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    with LocalCluster(1, partitions=2, data_dir=tmp_path / "cluster", secure=True) as secure:
        monkeypatch.setenv("KVSTORE_ENDPOINTS", secure.endpoints)
        for name in ("ca", "cert", "key"):
            monkeypatch.setenv(f"KVSTORE_TLS_{name.upper()}", str(getattr(secure.tls, name)))
        assert output_of(HERE / "green.py", library, patched) == "ok"


def test_the_application_works_in_a_notebook_with_nest_asyncio() -> None:
    cells = [
        "from application import *; exercise()",
        "import nest_asyncio2; nest_asyncio2.apply()",
        "exercise()",
        "with Client.from_env(timeout_s=20) as late: late.put_many({'hosts/a': '1'})",
        "async with AsyncClient.from_env(timeout_s=20) as other: await exercise_async(other)",
        "asyncio.run(exercise_async(AsyncClient.from_env(timeout_s=20)))",
    ]
    notebook = f"""
from jupyter_client.manager import run_kernel

with run_kernel() as kernel:
    for cell in {cells}:
        reply = kernel.execute(cell, reply=True, timeout=60)["content"]
        assert reply["status"] == "ok", (cell, reply)
"""
    output_of("-c", notebook)


def test_the_application_works_in_anyio() -> None:
    program = """
import anyio
from application import *

async def main():
    async with AsyncClient.from_env(timeout_s=20) as kv:
        print(await exercise_async(kv), await anyio.to_thread.run_sync(exercise))

anyio.run(main)
"""
    assert output_of("-c", program) == "ok ok"


def test_a_forked_child_leaves_the_registration_and_the_term_to_its_parent() -> None:
    program = """
import os
from application import kv

with kv.register("hosts/service", "here", ttl=60):
    for term in kv.campaign("hosts/leader", "parent", ttl=60):
        if not (child := os.fork()):
            assert term.lost.is_set()
            break
        assert os.waitpid(child, 0)[1] == 0
        print(kv.get("hosts/service"), kv.lock("hosts/leader").holder(), term.lost.is_set())
        break
"""
    assert output_of("-c", program) == "b'here' b'parent' False"
