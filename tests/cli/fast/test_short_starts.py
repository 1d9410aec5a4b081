"""Short commands start and exit fast: they import few modules, and skip interpreter cleanup."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from kvstore.local import LocalCluster
from tests.test_compiled_classes import compiled_modules, name_of

PROGRAM = "from kvstore.cli.main import run_process; run_process()"
SLOW = {"typing", "asyncio", "argparse", "dataclasses", "pathlib", "encodings.idna", "google"}


def python(*arguments: str, endpoints: str = "127.0.0.1:1") -> subprocess.CompletedProcess[bytes]:
    variables = {name: text for name, text in os.environ.items() if "KVSTORE" not in name}
    variables["KVSTORE_ENDPOINTS"] = endpoints
    return subprocess.run(
        (sys.executable, *arguments), env=variables, capture_output=True, check=False
    )


@pytest.mark.process
def test_a_short_command_loads_no_slow_or_compiled_module(cluster: LocalCluster) -> None:
    code = (
        "import sys; before = set(sys.modules);"
        "from kvstore.cli.main import main; import kvstore.security.tls_contexts;"
        "main(['put', 'short-start', '1', '--ttl', '5m']);"
        "print(*sys.modules.keys() - before, file=sys.stderr)"
    )
    # A slow node makes the command fall back to the full client.
    for _ in range(10):
        loaded = set(python("-c", code, endpoints=cluster.endpoints).stderr.decode().split())
        if "kvstore.cli.run" not in loaded:
            break
    assert "kvstore.cli.fast.short_call" in loaded
    assert not loaded & SLOW
    assert not loaded & set(map(name_of, compiled_modules()))


@pytest.mark.process
def test_a_short_command_flushes_its_output_before_it_exits(cluster: LocalCluster) -> None:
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


def test_other_commands_run_atexit_handlers() -> None:
    code = f"import atexit; atexit.register(print, 'tidied up'); {PROGRAM}"
    assert python("-c", code, "--version").stdout.endswith(b"tidied up\n")
