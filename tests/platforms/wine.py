"""Runs the Windows Python that `make test-windows` has installed."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

ROOT = Path(__file__).parents[2]
FOLDER = ROOT / "build" / "windows"
TIMEOUT_S = 240


def windows_path(path: Path) -> str:
    return "Z:" + str(path.absolute()).replace("/", "\\")


PYTHON = windows_path(FOLDER / "python" / "python.exe")


@contextmanager
def started(program: str, *arguments: str) -> Iterator[subprocess.Popen[str]]:
    """Starts `python` or `kvstore` with pipes, which Wine needs, and kills it after the block."""
    environment = {name: value for name, value in os.environ.items() if "PYTEST_" not in name}
    with subprocess.Popen(
        [FOLDER / "bin" / program, *arguments],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        env=environment,
        encoding="utf-8",
        errors="surrogateescape",
    ) as process:
        try:
            yield process
        finally:
            process.kill()


def run(program: str, *arguments: str, typed: str = "") -> subprocess.CompletedProcess[str]:
    with started(program, *arguments) as process:
        out, err = process.communicate(typed, TIMEOUT_S)
    return subprocess.CompletedProcess(process.args, process.returncode, out, err)


def output_of(program: str, *arguments: str, typed: str = "") -> str:
    """Runs a program that must succeed."""
    finished = run(program, *arguments, typed=typed)
    assert finished.returncode == 0, finished.stderr
    return finished.stdout


@contextmanager
def server() -> Iterator[None]:
    """Keeps a new server of Wine running, which creates its sockets in our network namespace.
    Kills all Windows processes of this installation before and after the block."""
    wineserver = FOLDER / "bin" / "wineserver"
    quiet = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.DEVNULL)
    subprocess.run([wineserver, "--kill"], check=False)
    subprocess.run([wineserver, "--wait"], check=True)
    subprocess.run([wineserver, "--persistent"], check=True, **quiet)
    try:
        # The first program starts Wine's services, which would otherwise inherit a test's pipes.
        subprocess.run([FOLDER / "bin" / "wine", "cmd", "/c", "exit"], check=True, **quiet)
        yield
    finally:
        subprocess.run([wineserver, "--kill"], check=False)
