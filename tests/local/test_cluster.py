"""Creating, reattaching and deleting local clusters, and the errors for invalid requests."""

import json
import re
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from kvstore import Client
from kvstore.errors import ConfigurationError, Unavailable
from kvstore.local import LocalCluster, ProcessState
from kvstore.local.ports import free_ports
from kvstore.local.processes import state_of
from kvstore.local.state import read_state, write_state
from tests.conftest import Command, error_line, is_healthy, wait_for_status

pytestmark = pytest.mark.process


@pytest.fixture
def folder(tmp_path: Path) -> Iterator[Path]:
    """A folder for a cluster, whose nodes are stopped after the test."""
    path = tmp_path / "cluster"
    yield path
    if (path / "cluster.json").exists():
        LocalCluster.attach(path).down()


def test_local_up_assigns_zones_to_nodes_in_turn(command: Command, folder: Path) -> None:
    shape = ("--nodes", "3", "--zones", "a,b", "--partitions", "1", "--base-port", "0")
    up = command("local", "up", *shape, "--data-dir", str(folder))
    with Client(up.out.decode().strip(), timeout_s=20) as client:

        def zones() -> list[str]:
            shape = client.status().shape
            return [] if shape is None else [node.zone for node in shape.nodes.values()]

        deadline_s = time.monotonic() + 30
        while zones() != ["a", "b", "a"]:
            assert time.monotonic() < deadline_s, zones()
        (machine,) = {node.machine for node in client.status().nodes if node.is_reachable}
        assert machine, "the status knows that these zones share a machine"


@pytest.mark.usefixtures("cold_nodes")
def test_a_single_node_cluster_survives_kill_start_down_and_up(
    command: Command, folder: Path
) -> None:
    at = ("--data-dir", str(folder))
    shape = ("--nodes", "1", "--partitions", "2", "--replicas", "2")
    up = command("local", "up", *shape, "--base-port", "0", *at)
    assert up.code == 0
    assert "replicas is 2, but a partition cannot have more replicas than nodes: 1" in up.err
    endpoints = up.out.decode().strip()
    assert re.fullmatch(r"127\.0\.0\.1:\d+", endpoints)
    assert f"export KVSTORE_ENDPOINTS={endpoints}" in up.err

    there = ("--endpoints", endpoints, "--timeout", "20")
    assert command(*there, "put", "key", "value").code == 0

    again = command("local", "up", *at)
    assert (again.code, again.out) == (0, up.out)
    assert "n1 is already running" in again.err

    assert command("local", "kill", "n1", *at).code == 0
    status = json.loads(command("--output", "json", "local", "status", *at).out)
    assert status == {
        "node": "n1",
        "state": "down",
        "serving": False,
        "address": endpoints,
        "pid": None,
    }
    repeated = command("local", "kill", "n1", *at)
    assert (repeated.code, repeated.err) == (0, "kvstore: n1 is down already\n")

    assert command("local", "start", "n1", *at).code == 0
    assert command(*there, "get", "key").out == b"value"
    repeated = command("local", "start", "n1", *at)
    assert (repeated.code, repeated.err) == (0, "kvstore: n1 is already running\n")
    assert command("local", "pause", "n1", *at).code == 0
    assert "n1 is paused, not down: resume it" in error_line(command("local", "start", "n1", *at))
    assert command("local", "resume", "n1", *at).code == 0
    assert b"serving" in command("local", "logs", "n1", *at).out

    assert command("local", "down", *at).code == 0
    assert LocalCluster.attach(folder).status()[0].state is ProcessState.DOWN
    assert command("local", "up", *at).out == up.out
    assert command(*there, "get", "key").out == b"value"
    assert command("local", "down", "--delete-data", *at).code == 0
    assert not folder.exists()


@pytest.mark.parametrize("name", ["kill", "stop", "pause", "resume", "start", "logs"])
def test_the_error_for_an_unknown_node_lists_the_known_nodes(
    command: Command, cluster: LocalCluster, name: str
) -> None:
    finished = command("local", name, "n9", "--data-dir", str(cluster.data_dir))
    assert error_line(finished) == "there is no node n9 in this cluster; it has n1, n2, n3"
    assert finished.code == 2


@pytest.mark.parametrize("name", ["status", "down", "kill", "logs"])
def test_commands_report_a_folder_without_a_cluster(
    command: Command, folder: Path, name: str
) -> None:
    node = ("n1",) if name in ("kill", "logs") else ()
    finished = command("local", name, *node, "--data-dir", str(folder))
    assert f"there is no local cluster in {folder}" in error_line(finished)
    assert finished.code == 2


def test_a_folder_with_unrelated_files_is_refused(command: Command, folder: Path) -> None:
    folder.mkdir()
    (folder / "thesis.txt").touch()
    finished = command("local", "up", "--data-dir", str(folder))
    assert "is not empty and holds no local cluster" in error_line(finished)
    assert finished.code == 2
    assert [path.name for path in folder.iterdir()] == ["thesis.txt"]


def test_a_busy_port_is_reported_and_nothing_is_started(command: Command, folder: Path) -> None:
    (port,) = free_ports("127.0.0.1", 1)
    with socket.create_server(("127.0.0.1", port)):
        finished = command("local", "up", "--data-dir", str(folder), "--base-port", str(port))
    assert f"port {port}, where n1 would listen, is in use" in error_line(finished)
    assert finished.code == 2
    assert not (folder / "cluster.json").exists()


@pytest.mark.parametrize(
    ("options", "sentence"),
    [
        (("--nodes", "17"), "nodes is 17; the limit is 1 to 16"),
        (("--nodes", "0"), "nodes is 0; the limit is 1 to 16"),
        (("--partitions", "0"), "partitions is 0; it must be at least 1"),
        (("--base-port", "65535"), "base-port is 65535; for 3 nodes the limit is"),
    ],
)
def test_invalid_cluster_options_are_refused_and_create_no_cluster(
    command: Command, folder: Path, options: tuple[str, ...], sentence: str
) -> None:
    finished = command("local", "up", "--data-dir", str(folder), *options)
    assert sentence in error_line(finished)
    assert finished.code == 2
    assert not (folder / "cluster.json").exists()


@pytest.mark.parametrize(
    ("options", "kept"),
    [
        (("--nodes", "5"), "nodes 3, not 5"),
        (("--partitions", "8"), "partitions 16, not 8"),
        (("--replicas", "1"), "replicas 3, not 1: leave that out, and use `kvstore configure"),
        (("--base-port", "7001"), "base-port"),
    ],
)
def test_local_up_refuses_to_change_the_options_of_an_existing_cluster(
    command: Command, cluster: LocalCluster, options: tuple[str, ...], kept: str
) -> None:
    finished = command("local", "up", "--data-dir", str(cluster.data_dir), *options)
    assert kept in error_line(finished)
    assert finished.code == 2
    assert all(report.serving for report in cluster.status())


@pytest.mark.parametrize(
    ("text", "sentence"),
    [("{", "is damaged"), ('{"format": 2}', "has format 2"), ("[]", "is damaged")],
)
def test_an_unreadable_cluster_state_file_is_reported(
    command: Command, folder: Path, text: str, sentence: str
) -> None:
    folder.mkdir()
    (folder / "cluster.json").write_text(text)
    finished = command("local", "status", "--data-dir", str(folder))
    assert sentence in error_line(finished)
    (folder / "cluster.json").unlink()


@pytest.mark.usefixtures("cold_nodes")
def test_a_node_that_exits_at_startup_reports_why(command: Command, folder: Path) -> None:
    folder.mkdir()
    cluster = LocalCluster(1, data_dir=folder)
    # A file is in the way, so the node cannot create its data directory.
    (folder / "cluster.lock").touch()
    state = cluster._plan.create_state()
    (folder / "n1").mkdir()
    write_state(folder, state)
    (folder / "n1" / "data").write_text("not a folder")
    with pytest.raises(
        Unavailable, match=r"n1 is down \(exit code \d+\): .*data.*\nits log ends with:\n"
    ):
        cluster.up()
    message = error_line(command("local", "up", "--data-dir", str(folder)))
    assert message.startswith("n1 is down (exit code ")
    assert "log ends" not in message


def test_a_temporary_cluster_passes_settings_to_its_nodes_and_cleans_up() -> None:
    with LocalCluster(1, partitions=1, settings={"log_json": True}) as cluster:
        folder = cluster.data_dir
        process = read_state(folder).nodes["n1"].process
        assert process is not None
        assert cluster.status()[0].serving
        for line in cluster.logs("n1").splitlines():
            assert "event" in json.loads(line)
    assert not folder.exists()
    assert state_of(process) is ProcessState.DOWN


def test_wrong_settings_are_refused_before_anything_is_started(folder: Path) -> None:
    with pytest.raises(ConfigurationError, match="heartbeat-ms is 1; it must be at least 5"):
        LocalCluster(1, data_dir=folder, settings={"heartbeat_ms": 1}).up()
    assert not (folder / "cluster.json").exists()


def test_a_paused_node_is_reported_as_paused_and_can_be_resumed(cluster: LocalCluster) -> None:
    cluster.pause("n3")
    try:
        report = cluster.status()[2]
        assert (report.state, report.serving) == (ProcessState.PAUSED, False)
        with pytest.raises(Unavailable, match="n3 is paused: resume it first"):
            cluster.wait_ready(timeout_s=20)
    finally:
        cluster.resume("n3")
    cluster.wait_ready(timeout_s=60)
    assert cluster.status()[2].state is ProcessState.RUNNING


@pytest.mark.smoke
def test_a_stopped_node_catches_up_when_it_is_restarted(
    cluster: LocalCluster, at_cluster: Command
) -> None:
    cluster.stop("n2")
    assert at_cluster("put", "process/while-away", "value").code == 0
    cluster.start("n2")

    def has_all(status: Any) -> bool:
        groups = status["partitions"]
        return is_healthy(status) and all(group["lag"].get("n2", 0) == 0 for group in groups)

    wait_for_status(at_cluster, has_all)


def test_an_idle_node_uses_less_than_120_mib(cluster: LocalCluster) -> None:
    for report in cluster.status():
        status = Path(f"/proc/{report.pid}/status").read_text()
        (resident,) = re.findall(r"VmRSS:\s+(\d+) kB", status)
        assert int(resident) < 120 * 1024


def test_local_start_reports_that_a_node_waits_for_a_majority(
    command: Command, folder: Path
) -> None:
    at = ("--data-dir", str(folder))
    with LocalCluster(nodes=3, partitions=2, data_dir=folder) as cluster:
        for node_id in cluster.node_ids:
            cluster.kill(node_id)
        started = command("local", "start", "n1", *at)
        assert started.code == 0
        assert "n1 runs, and waits for a majority: start more nodes" in started.err
        assert "n2 serves" in command("local", "start", "n2", *at).err
        assert cluster.start("n3")


FORKS = """
import multiprocessing, os, sys
from kvstore import LocalCluster

with LocalCluster(1, partitions=1) as cluster:
    with multiprocessing.get_context("fork").Pool(1) as pool:
        pool.map(abs, [1])
    child = os.fork()
    if not child:
        sys.exit()
    os.waitpid(child, 0)
    print(cluster.status()[0].state.value, cluster.data_dir)
"""


def test_the_exit_of_a_forked_child_does_not_stop_its_parents_cluster() -> None:
    finished = subprocess.run(
        [sys.executable, "-c", FORKS], capture_output=True, text=True, timeout=120, check=False
    )
    assert finished.returncode == 0, finished.stderr
    state, folder = finished.stdout.split()
    assert state == "running"
    assert not Path(folder).exists()


def test_up_leaves_outdated_nodes_running_for_their_recovery(
    command: Command, folder: Path
) -> None:
    cluster = LocalCluster(3, partitions=1, data_dir=folder)
    cluster.up()
    cluster.down()
    for node in ("n1", "n2"):
        (folder / node / "data/log/outdated").write_text("node n3 has seen newer data")
    with pytest.raises(Unavailable, match="keep running for `kvstore recover --rolled-back --end"):
        LocalCluster(data_dir=folder, ready_timeout_s=0.1).up()
    flags = ("--endpoints", cluster.endpoints, "--timeout", "60")
    assert command("recover", "--rolled-back", "--yes", *flags).code == 0
    cluster.wait_ready()
