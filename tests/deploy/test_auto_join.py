"""Real nodes that all start with one command, as under Kubernetes, Compose or systemd."""

import os
import shutil
import signal
import socket
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

from kvstore import Client
from kvstore.local import launch
from kvstore.local.plan import HOST
from kvstore.local.ports import free_ports
from kvstore.local.processes import ProcessIdentity, ProcessState, send_signal, wait_until
from tests.conftest import Command

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]

FOUNDERS = ("n1", "n2", "n3")
NODES = (*FOUNDERS, "n4")
TIMEOUT_S = 120
WAITING = "this node has no data: it waits"


class Supervisor:
    """Starts and stops nodes that differ only in their name, ports and directory."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        ports = iter(free_ports(HOST, 2 * len(NODES)))
        self._addresses = {node: f"{HOST}:{next(ports)}" for node in NODES}
        self._http_ports = {node: next(ports) for node in NODES}
        self._processes: dict[str, ProcessIdentity] = {}
        self.endpoints = ",".join(self._addresses[node] for node in FOUNDERS)
        self.founders = FOUNDERS

    def start(self, *nodes: str, **variables: str) -> None:
        inherited = {name: value for name, value in os.environ.items() if "KVSTORE_" not in name}
        inherited["KVSTORE_PARTITIONS"] = "2"
        initial_nodes = ",".join(f"{node}={self._addresses[node]}" for node in self.founders)
        for node in nodes:
            argv = [
                *(sys.executable, "-P", "-m", "kvstore", "serve", "--auto-join"),
                f"--initial-nodes={initial_nodes}",
                f"--node-id={node}",
                f"--listen={self._addresses[node]}",
                f"--metrics-listen={HOST}:{self._http_ports[node]}",
                f"--data-dir={self.folder / node}",
            ]
            log = self.folder / f"{node}.log"
            log.write_text("")
            self._processes[node] = launch.spawn(argv, inherited | variables, log)

    def stop(self, *nodes: str, how: signal.Signals = signal.SIGKILL) -> None:
        for node in nodes:
            process = self._processes.pop(node)
            send_signal(process, how)
            assert wait_until(process, ProcessState.DOWN, TIMEOUT_S)

    def send(self, node: str, number: signal.Signals) -> None:
        send_signal(self._processes[node], number)

    def wipe(self, *nodes: str) -> None:
        self.stop(*nodes)
        for node in nodes:
            shutil.rmtree(self.folder / node)

    def close(self) -> None:
        self.stop(*self._processes)

    def log(self, node: str) -> str:
        return (self.folder / f"{node}.log").read_text()

    def probe(self, node: str, path: str = "/caughtupz") -> int | None:
        """Returns the HTTP status; None if the port is closed."""
        with closing(HTTPConnection(HOST, self._http_ports[node], timeout=TIMEOUT_S)) as connection:
            try:
                connection.request("GET", path)
            except ConnectionError:
                return None
            with connection.getresponse() as response:
                return response.status

    def until(self, condition: Callable[[], object]) -> None:
        deadline_s = time.monotonic() + TIMEOUT_S
        while not condition():
            assert time.monotonic() < deadline_s, "\n".join(map(self.log, self._processes))
            time.sleep(0.1)

    def until_caught_up(self, *nodes: str) -> None:
        self.until(lambda: all(self.probe(node) == 200 for node in nodes))

    def client(self) -> Client:
        return Client(self.endpoints, timeout_s=TIMEOUT_S)


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Supervisor]:
    with closing(Supervisor(tmp_path)) as supervisor:
        yield supervisor


def replica_ids(nodes: Supervisor) -> dict[str, int]:
    with nodes.client() as client:
        return {node.node_id: node.replica for node in client.status().nodes}


def test_one_command_bootstraps_joins_and_rejoins_after_a_removal(
    nodes: Supervisor, command: Command
) -> None:
    nodes.start(*NODES)
    nodes.until_caught_up(*NODES)
    nodes.until(lambda: replica_ids(nodes) == {"n1": 1, "n2": 2, "n3": 3, "n4": 4})

    nodes.stop("n4", "n1")
    nodes.start("n4", "n1")
    nodes.until_caught_up(*NODES)
    assert replica_ids(nodes) == {"n1": 1, "n2": 2, "n3": 3, "n4": 4}

    options = ("--endpoints", nodes.endpoints, "--timeout", str(TIMEOUT_S))
    nodes.until(lambda: command(*options, "node", "drain", "n4", "--wait").code == 0)
    nodes.stop("n4")
    assert command(*options, "node", "remove", "n4").code == 0
    nodes.until(lambda: "n4" not in replica_ids(nodes))
    nodes.start("n4", KVSTORE_REJOIN="true")  # as a retired machine with our systemd unit does
    nodes.until(lambda: "node n4 was removed from its cluster" in nodes.log("n4"))
    nodes.stop("n4")
    assert "n4" not in replica_ids(nodes)
    nodes.start("n4")
    nodes.until_caught_up("n4")
    nodes.until(lambda: replica_ids(nodes).get("n4") == 5)
    assert (nodes.folder / "n4" / "set-aside" / "engine").is_dir()


def test_lost_disks_are_replaced_one_by_one_and_never_bootstrap_a_second_cluster(
    nodes: Supervisor,
) -> None:
    nodes.start(*FOUNDERS)
    with nodes.client() as client:
        client.put("key", "value")
    nodes.until_caught_up(*FOUNDERS)
    for node in FOUNDERS:  # as in a rollout, only the probe gates the next restart
        nodes.wipe(node)
        nodes.start(node)
        nodes.until_caught_up(node)
    with nodes.client() as client:
        assert client.get("key") == b"value"

    nodes.stop("n3")
    nodes.wipe("n1", "n2")
    nodes.start("n1", "n2")
    nodes.until(lambda: WAITING in nodes.log("n1") and WAITING in nodes.log("n2"))
    probes = [nodes.probe("n1", path) for path in ("/healthz", "/readyz", "/caughtupz")]
    assert probes == [200, 503, 503]
    assert not (nodes.folder / "n1").exists()


def test_empty_nodes_that_a_recovery_removes_while_they_wait_join_as_new_nodes(
    nodes: Supervisor, command: Command
) -> None:
    nodes.start(*FOUNDERS)
    with nodes.client() as client:
        client.put("key", "value")
    nodes.until_caught_up(*FOUNDERS)
    nodes.wipe("n2", "n3")
    nodes.start("n2", "n3")
    nodes.until(lambda: all("to assign a replica id" in nodes.log(node) for node in ("n2", "n3")))

    options = ("--endpoints", nodes.endpoints, "--timeout", str(TIMEOUT_S))
    nodes.until(lambda: command(*options, "status").out.count(b" rejoining ") == 2)
    recovered = command(*options, "recover", "--lost", "n2,n3", "--yes")
    assert recovered.code == 0, recovered.err
    nodes.until_caught_up(*FOUNDERS)
    with nodes.client() as client:
        assert client.get("key") == b"value"


def test_systemd_is_notified_when_the_node_has_caught_up_and_when_it_stops(
    nodes: Supervisor,
) -> None:
    name = f"kvstore-test-{os.getpid()}"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(f"\0{name}")
        systemd.settimeout(TIMEOUT_S)
        nodes.start("n1", NOTIFY_SOCKET=f"@{name}")
        nodes.start("n2", "n3")
        while b"READY=1" not in systemd.recv(4096).splitlines():
            pass
        assert "map applied" in nodes.log("n1")
        nodes.stop("n1", how=signal.SIGTERM)
        while b"STOPPING=1" not in systemd.recv(4096).splitlines():
            pass


def test_a_node_survives_sighup(nodes: Supervisor) -> None:
    nodes.founders = ("n1",)
    nodes.start("n1")
    nodes.until_caught_up("n1")
    nodes.send("n1", signal.SIGHUP)
    nodes.until(lambda: "SIGHUP reloads" in nodes.log("n1"))
    assert nodes.probe("n1") == 200


def test_founders_stay_one_cluster_when_the_initial_nodes_shrink(nodes: Supervisor) -> None:
    nodes.start(*FOUNDERS)
    nodes.until_caught_up(*FOUNDERS)
    with nodes.client() as client:
        client.put("key", "value")
    nodes.stop(*FOUNDERS)
    nodes.founders = ("n1",)
    nodes.start(*FOUNDERS)
    nodes.until_caught_up(*FOUNDERS)
    assert replica_ids(nodes) == {"n1": 1, "n2": 2, "n3": 3}
    with nodes.client() as client:
        assert client.get("key") == b"value"


def test_a_cluster_keeps_its_partitions_if_its_nodes_start_with_another_default(nodes):
    nodes.start(*FOUNDERS, KVSTORE_PARTITIONS="16")
    nodes.until_caught_up(*FOUNDERS)
    with nodes.client() as client:
        client.put_many({f"key/{number}": "1" for number in range(100)})
    for node, stop in (("n1", nodes.stop), ("n2", nodes.wipe)):
        stop(node)
        nodes.start(node, KVSTORE_PARTITIONS="", KVSTORE_REJOIN="true")
        nodes.until_caught_up(node)
        assert "the cluster keeps its" not in nodes.log(node)
    with nodes.client() as client:
        assert (len(client.cluster_map().partitions), client.count()) == (16, 100)
