"""Clients run on Windows, where nodes do not, and nodes run without Linux-only features.

The tests remove from Python what those systems lack: see tests/support/windows and macos.
"""

import os
import subprocess
import sys
from importlib.metadata import requires
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from kvstore import LocalCluster
from tests.cli.every_command import scenarios
from tests.support import macos, windows

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]

USE_BOTH_CLIENTS = """
import asyncio, sys
from kvstore import AsyncClient, Client

async def read(endpoints):
    async with AsyncClient(endpoints, timeout_s=20) as client:
        return await client.get("other/system")

with Client(sys.argv[1], timeout_s=20) as client:
    client.put("other/system", sys.platform)
print(asyncio.run(read(sys.argv[1])).decode())
"""

IMPORT_ALL_COMMANDS = """
import importlib, pkgutil
from kvstore.cli.commands import COMMANDS, parser_of

for name in COMMANDS.keys() - {"serve"}:  # whose help already needs a node's modules
    parser_of(name)
for name in "cli client backup datatools dashboard testing proof.bench proof.judge".split():
    package = importlib.import_module(f"kvstore.{name}")
    for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
        try:
            importlib.import_module(module.name)
        except (ImportError, AttributeError):
            print(module.name)
"""
MODULES_FOR_UNIX = [
    *(f"kvstore.cli.process.{name}" for name in ("gateway_process", "http_process")),
    *(f"kvstore.cli.process.{name}" for name in ("local_services", "redis_monitoring")),
    *(f"kvstore.cli.process.{name}" for name in ("redis_process", "stopped_node")),
    *("kvstore.cli.proof.chaos_run", "kvstore.cli.top.screen", "kvstore.cli.top.top_live"),
]
"""Commands import these only after they have checked the system."""

RUN_COMMANDS = """
import sys
from kvstore.cli.main import main

for line in sys.argv[1:]:
    print(main(line.split()))
"""


def run_on(system: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Runs Python with `arguments`, without what the system of that name lacks."""
    folder = {"windows": windows, "macos": macos}[system].__path__[0]
    return subprocess.run(
        [sys.executable, *arguments],
        env={**os.environ, "PYTHONPATH": os.pathsep.join((folder, os.getcwd()))},
        capture_output=True,
        text=True,
        errors="replace",  # other tests leave binary keys in the shared cluster
        timeout=120,
        check=False,
    )


def kvstore_on(system: str, *arguments: str) -> str:
    """Runs a command on the simulated system, asserts that it succeeds, and returns its output."""
    finished = run_on(system, "-m", "kvstore", *arguments)
    assert finished.returncode == 0, finished.stderr
    return finished.stdout


@pytest.mark.parametrize(
    ("system", "machine", "brought"),
    [
        ("linux", "x86_64", {"rocksdict", "uvloop"}),
        ("linux", "aarch64", {"rocksdict", "uvloop"}),
        ("darwin", "arm64", {"rocksdict", "uvloop"}),
        ("win32", "AMD64", set()),
        ("linux", "armv7l", set()),
    ],
)
def test_native_dependencies_are_required_only_on_platforms_with_wheels(
    system: str, machine: str, brought: set[str]
) -> None:
    there = {"sys_platform": system, "platform_machine": machine, "extra": ""}
    wanted = {
        each.name
        for each in map(Requirement, requires("kvstore") or ())
        if each.marker is None or each.marker.evaluate(there)
    }
    assert wanted & {"rocksdict", "uvloop"} == brought
    assert {"grpcio", "protobuf", "pydantic"} <= wanted


def test_both_clients_work_on_windows(cluster: LocalCluster) -> None:
    finished = run_on("windows", "-c", USE_BOTH_CLIENTS, cluster.endpoints)
    assert (finished.stdout, finished.stderr) == ("win32\n", "")


def test_commands_that_talk_to_a_cluster_work_on_windows(
    cluster: LocalCluster, tmp_path: Path
) -> None:
    there = ("--timeout", "20", "--endpoints", cluster.endpoints)
    kvstore_on("windows", *there, "put", "other/key", "value")
    assert kvstore_on("windows", *there, "get", "other/key") == "value"
    backup = str(tmp_path / "saved")
    for words in (("scan",), ("status",), ("explain", "other/key"), ("backup", backup)):
        kvstore_on("windows", *there, *words)
    kvstore_on("windows", *there, "export", str(tmp_path / "keys.jsonl"))
    kvstore_on("windows", "restore", "--check", backup)
    assert not run_on("windows", "-c", "import kvstore.cli.standby.mirror_jobs").stderr


def test_only_the_modules_of_commands_that_need_linux_fail_to_import_on_windows() -> None:
    finished = run_on("windows", "-c", IMPORT_ALL_COMMANDS)
    assert (finished.stdout.split(), finished.stderr) == (MODULES_FOR_UNIX, "")


def test_commands_that_need_linux_say_so_in_one_line_on_windows() -> None:
    lines = {each.command: each.line for each in scenarios.ALL} | {"serve": "serve --node-id n1"}
    refused = [
        line.format(folder="x", port=1, n1="x:1", new="n4")
        for line in lines.values()
        if windows.needs_linux(line)
    ]
    finished = run_on("windows", "-c", RUN_COMMANDS, *refused)
    assert finished.stdout.split() == ["2"] * len(refused), finished.stderr
    messages = finished.stderr.splitlines()
    assert len(messages) == len(refused)
    assert all("do not run on Windows: run this command" in each for each in messages)


def test_a_local_cluster_works_without_linux_only_features(tmp_path: Path) -> None:
    at = ("--data-dir", str(tmp_path / "cluster"))
    up = ("local", "up", "--nodes", "3", "--partitions", "2", "--base-port", "0")
    there = ("--timeout", "20", "--endpoints", kvstore_on("macos", *up, *at).strip())
    try:
        kvstore_on("macos", *there, "put", "key", "value")
        kvstore_on("macos", "local", "kill", "n2", *at)
        assert "n2 down" in kvstore_on("macos", "local", "status", *at)
        assert kvstore_on("macos", *there, "get", "key") == "value"
        kvstore_on("macos", "local", "start", "n2", *at)
        kvstore_on("macos", "local", "pause", "n1", *at)
        assert "n1 paused" in kvstore_on("macos", "local", "status", *at)
        kvstore_on("macos", "local", "resume", "n1", *at)
    finally:
        kvstore_on("macos", "local", "down", "--delete-data", *at)
    assert not (tmp_path / "cluster").exists()
