"""Long-running commands as services: their metrics, and their end on SIGTERM."""

import asyncio
import errno
import os
import signal
import socket
import subprocess
import sys
from contextlib import contextmanager, nullcontext
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest

from kvstore.cli.exits import run_reporting_errors
from kvstore.cli.service import as_service, restart_on_temporary_problems
from kvstore.cli.signals import abort_on_sigterm
from kvstore.errors import CannotStartYet, ConfigurationError, ResourceExhausted
from kvstore.server.metrics.services import MirrorMetrics


def copying():
    return MirrorMetrics(
        lag_seconds=None, changes_total=7, failures_total=0, consistent=False, follows_users=True
    )


@pytest.fixture
def address():
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return f"127.0.0.1:{probe.getsockname()[1]}"


async def page(address, path):
    def fetch():
        with urlopen(f"http://{address}{path}", timeout=30) as response:
            return response.read().decode()

    return await asyncio.to_thread(fetch)


async def metrics(address):
    lines = (await page(address, "/metrics")).splitlines()
    return {name: float(value) for name, value in (e.split() for e in lines if e[0] != "#")}


async def test_a_service_serves_its_metrics_and_a_probe(address):
    async with as_service(address, copying, {}):
        assert await page(address, "/healthz") == "alive\n"
        found = await metrics(address)
        assert found["kvstore_mirror_changes_total"] == 7
        assert found["kvstore_mirror_consistent"] == 0
        with pytest.raises(HTTPError, match="404") as refusal:
            await page(address, "/readyz")
        refusal.value.close()


async def test_an_unknown_lag_grows_from_the_start(address):
    async with as_service(address, copying, {}):
        lags = [(await metrics(address))["kvstore_mirror_lag_seconds"] for _ in range(2)]
    assert 0 < lags[0] < lags[1]


async def test_an_address_needs_a_port():
    with pytest.raises(ConfigurationError, match="HOST:PORT"):
        async with as_service("9121", copying, {}):
            pass


async def test_sigterm_ends_a_service_after_its_cleanup_even_if_it_is_sent_twice():
    cleaned = False
    async with as_service(None, copying, {}):
        try:
            signal.raise_signal(signal.SIGTERM)
            await asyncio.Event().wait()
        finally:
            signal.raise_signal(signal.SIGTERM)
            await asyncio.sleep(0.01)
            cleaned = True
    assert cleaned


async def test_another_cancellation_passes_through_a_service():
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0), as_service(None, copying, {}):
            await asyncio.Event().wait()
    assert signal.getsignal(signal.SIGTERM) is signal.SIG_DFL


@pytest.mark.parametrize("on_ctrl_c", [signal.default_int_handler, signal.SIG_IGN])
@pytest.mark.parametrize("in_the_task", [False, True])
def test_sigterm_fails_a_command_whose_work_is_incomplete(on_ctrl_c, in_the_task):
    cleaned = []

    async def work():
        with abort_on_sigterm() if in_the_task else nullcontext():
            try:
                asyncio.get_running_loop().call_soon(signal.raise_signal, signal.SIGTERM)
                await asyncio.Event().wait()
            finally:
                await asyncio.sleep(0)
                cleaned.append(True)

    before = signal.signal(signal.SIGINT, on_ctrl_c)  # a shell's background jobs ignore Ctrl-C
    try:
        with (
            pytest.raises(SystemExit, match="143"),
            nullcontext() if in_the_task else abort_on_sigterm(),
        ):
            asyncio.run(work())
    finally:
        signal.signal(signal.SIGINT, before)
    assert cleaned


@pytest.mark.parametrize(
    ("problem", "code"),
    [
        (CannotStartYet("the directory is in use"), 3),
        (ResourceExhausted("the cluster is full"), 3),
        (OSError(errno.ENOSPC, "No space left on device"), 3),
        (OSError(errno.EMFILE, "Too many open files"), 3),
        (OSError(errno.EACCES, "Permission denied"), 2),
        (ConfigurationError("a wrong option"), 2),
    ],
)
def test_a_service_exits_with_3_only_if_time_may_heal_its_problem(problem, code):
    def serve():
        with restart_on_temporary_problems():
            raise problem

    assert run_reporting_errors(serve) == code


SERVICE = """
import asyncio, fcntl, pathlib, signal, sys, termios
from kvstore.cli.service import as_service

async def serve():
    async with as_service(None, None, {}):
        print("serving", flush=True)
        await asyncio.Event().wait()
    pathlib.Path(sys.argv[1]).touch()

signal.signal(signal.SIGHUP, getattr(signal, sys.argv[2]))
if sys.stdin.isatty():
    fcntl.ioctl(0, termios.TIOCSCTTY, 0)
asyncio.run(serve())
"""


@contextmanager
def a_service(stopped, stdin, on_sighup=signal.SIG_DFL):
    """Runs a service, which creates the file `stopped` after an orderly stop."""
    line = sys.executable, "-c", SERVICE, stopped, on_sighup.name
    with subprocess.Popen(
        line, stdin=stdin, stdout=subprocess.PIPE, start_new_session=True
    ) as process:
        try:
            assert process.stdout.readline() == b"serving\n"
            yield process
        finally:
            process.kill()


@pytest.mark.process
@pytest.mark.parametrize("place", ["no terminal", "open terminal", "nohup in a closed terminal"])
def test_sighup_does_not_end_a_service(place, tmp_path):
    outer, inner = os.openpty()
    stdin = subprocess.DEVNULL if place == "no terminal" else inner
    on_sighup = signal.SIG_IGN if "nohup" in place else signal.SIG_DFL
    with (
        open(outer) as terminal,
        open(inner),
        a_service(tmp_path / "x", stdin, on_sighup) as process,
    ):
        if "closed" in place:
            terminal.close()
        process.send_signal(signal.SIGHUP)
        with pytest.raises(subprocess.TimeoutExpired):
            process.wait(1.5)
        process.terminate()
        assert process.wait(60) == 0


@pytest.mark.process
def test_a_closing_terminal_ends_the_process_of_a_service(tmp_path):
    """Nothing runs after the service, such as the next line of a script in `kvstore shell`."""
    outer, inner = os.openpty()
    with open(outer) as terminal, open(inner), a_service(tmp_path / "stopped", inner) as process:
        terminal.close()
        assert process.wait(60) == -signal.SIGHUP
    assert not (tmp_path / "stopped").exists()
