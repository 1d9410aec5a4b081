"""Imports take most of a command's time, so a command loads only what it needs."""

import os
import subprocess
import sys

import pytest

from kvstore.local import LocalCluster

PROGRAM = "from kvstore.cli.main import run_process; run_process()"
SLOW = {"rich", "pydantic", "structlog", "grpc", "cryptography", "kvstore.server"}
BEYOND_KEYS = {
    *(f"kvstore.client.{each}" for each in ("scan", "watch", "lock", "txn.commit", "rights")),
    "kvstore.codec.tokens",
    "kvstore.security.access",
}
MODULES_MAX = 150
WORKING_PROGRAM = """
import asyncio, sys
from kvstore import %s
loaded = set(sys.modules)
from kvstore import AsyncClient

async def work():
    async with AsyncClient.from_env(timeout_s=60) as kv, kv.watch(prefix="working/") as watch:
        async with kv.lock("working-lock") as lock:
            await kv.put("working/1", "1", fence=lock.fence)
        await kv.update("working/1", lambda old: old + b"1")
        assert await watch.take() and [each async for each in kv.scan(prefix="working/")]

asyncio.run(work())
print(sorted(each for each in sys.modules.keys() - loaded if each.startswith("kvstore")))
"""


def python(*arguments: str, endpoints: str = "127.0.0.1:1") -> subprocess.CompletedProcess[bytes]:
    variables = {name: text for name, text in os.environ.items() if "KVSTORE" not in name}
    variables["KVSTORE_ENDPOINTS"] = endpoints
    return subprocess.run(
        (sys.executable, *arguments), env=variables, capture_output=True, check=False
    )


def modules_of(cluster, *words):
    code = "import sys, kvstore.cli.main as m; assert not m.main(); print('\\n', *sys.modules)"
    done = python("-c", code, *words, "--timeout=60", endpoints=cluster.endpoints)
    assert done.returncode == 0, done.stderr
    return set(done.stdout.decode().splitlines()[-1].split())


@pytest.mark.process
def test_the_health_check_loads_neither_the_client_nor_protobuf(cluster):
    loaded = modules_of(cluster, "health")
    assert not loaded & {*SLOW, "asyncio", "google.protobuf", "kvstore.client.async_client"}


@pytest.mark.process
def test_everyday_commands_load_no_slow_package(cluster, tmp_path):
    on_keys = ["put start 1", "get start", "scan --prefix start"]
    on_files = [f"export {tmp_path}/a.jsonl --prefix start", f"backup {tmp_path}/a.backup"]
    for line in (*on_keys, *on_files):
        unwanted = {*SLOW, "shutil"} if line in on_keys else SLOW
        assert not modules_of(cluster, *line.split()) & unwanted, line


@pytest.mark.process
def test_commands_on_single_keys_load_only_that_part_of_the_client(cluster):
    for line in "put start 1 --ttl 1m", "get start", "exists start", "ttl start", "delete start":
        loaded = modules_of(cluster, *line.split())
        assert not loaded & {*BEYOND_KEYS, "hashlib", "encodings.idna"}, line
        assert sum(name.startswith("kvstore") for name in loaded) <= MODULES_MAX, line


@pytest.mark.process
@pytest.mark.parametrize("name", ["Client", "AsyncClient"])
def test_a_program_imports_none_of_our_modules_while_it_works(cluster, name):
    """Its installation may have been upgraded since it has started."""
    done = python("-c", WORKING_PROGRAM % name, endpoints=cluster.endpoints)
    assert (done.stdout.strip(), done.returncode) == (b"[]", 0), done.stderr


@pytest.mark.process
def test_a_command_flushes_its_output_before_it_exits(cluster: LocalCluster) -> None:
    def kvstore(*arguments: str) -> tuple[int, bytes, bytes]:
        done = python("-c", PROGRAM, *arguments, endpoints=cluster.endpoints)
        return done.returncode, done.stdout, done.stderr

    assert kvstore("put", "short-end", "no end of line")[0] == 0
    assert kvstore("get", "short-end") == (0, b"no end of line", b"")
    assert kvstore("get", "short-end", "short-none") == (
        1,
        b"short-end\tno end of line\n",
        b"kvstore: there is no key short-none\n",
    )
    code, printed, stderr = kvstore("put", "short-end", "2", "--if-absent")
    assert (code, printed, stderr.count(b"\n")) == (6, b"", 1)


def test_a_command_runs_atexit_handlers() -> None:
    code = f"import atexit; atexit.register(print, 'tidied up'); {PROGRAM}"
    assert python("-c", code, "--version").stdout.endswith(b"tidied up\n")
