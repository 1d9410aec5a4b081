"""The metrics and health endpoints of real nodes."""

import asyncio
import json
import re
import shutil
import subprocess
from collections.abc import Iterator
from http.client import HTTPConnection
from pathlib import Path

import pytest

from kvstore import AsyncClient, Client, LocalCluster
from kvstore.server.metrics.catalogue import FAMILIES
from tests.conftest import Command
from tests.net.http2.support import unused_port
from tests.support.waiting import block_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]

NODES = ("n1", "n2", "n3")
_LINE = re.compile(r'([a-z_0-9]+)(?:\{(?:[a-z]+="(?:[^"\\\n]|\\.)*",?)+\})? ([-+.e0-9]+|\+Inf|NaN)')


class Monitor:
    """Queries the nodes over HTTP, as Prometheus and load balancers do."""

    def __init__(self, cluster: LocalCluster, ports: dict[str, int]) -> None:
        self.cluster = cluster
        self.ports = ports

    def request(self, node: str, path: str, method: str = "GET") -> tuple[int, str]:
        connection = HTTPConnection("127.0.0.1", self.ports[node], timeout=10)
        try:
            connection.request(method, path)
            response = connection.getresponse()
            return response.status, response.read().decode()
        finally:
            connection.close()

    def metrics(self, node: str) -> dict[str, float]:
        """Returns a node's metric values, by name and labels."""
        status, text = self.request(node, "/metrics")
        assert status == 200
        lines = [line.rpartition(" ") for line in text.splitlines() if line[0] != "#"]
        return {name: float(figure) for name, _space, figure in lines}

    def total(self, name: str) -> float:
        """The sum over all nodes."""
        return sum(self.metrics(node)[name] for node in NODES)


@pytest.fixture(scope="module")
def monitor(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Monitor]:
    ports = {node: unused_port() for node in NODES}
    listening = {node: {"metrics_listen": f"127.0.0.1:{port}"} for node, port in ports.items()}
    folder: Path = tmp_path_factory.mktemp("monitored")
    with LocalCluster(data_dir=folder, node_settings=listening) as cluster:
        yield Monitor(cluster, ports)


def test_every_metric_is_exported_in_the_prometheus_text_format(monitor: Monitor) -> None:
    _status, text = monitor.request("n1", "/metrics")
    lines = text.splitlines()
    for line in lines:
        assert line.startswith("# ") or _LINE.fullmatch(line), line
    exported = [line.split()[2] for line in lines if line.startswith("# TYPE")]
    assert exported == [family.name for each in FAMILIES.values() for family in each]


@pytest.mark.skipif(not shutil.which("promtool"), reason="needs Debian's prometheus")
def test_promtool_accepts_the_metrics(monitor: Monitor) -> None:
    _status, text = monitor.request("n1", "/metrics")
    checked = subprocess.run(
        ["promtool", "check", "metrics"], input=text, capture_output=True, text=True, check=False
    )
    assert (checked.returncode, checked.stderr) == (0, "")


def test_each_operation_is_counted_once_across_the_nodes(monitor: Monitor) -> None:
    write = 'kvstore_operation_duration_seconds_count{operation="write",level="linearizable"}'
    read = 'kvstore_operation_duration_seconds_count{operation="read",level="session"}'
    before = monitor.total(write), monitor.total(read)
    with Client(monitor.cluster.endpoints, timeout_s=20) as kv:
        kv.put_many({f"metrics/{number}": "value" for number in range(100)})
        kv.get_many([f"metrics/{number}" for number in range(50)], consistency="session")
    assert (monitor.total(write), monitor.total(read)) == (before[0] + 100, before[1] + 50)


def test_a_serving_node_is_alive_and_ready(monitor: Monitor) -> None:
    assert monitor.request("n1", "/healthz") == (200, "alive\n")
    assert monitor.request("n1", "/readyz?verbose") == (200, "ready\n")
    assert monitor.request("n1", "/readyz", "HEAD") == (200, "")
    assert monitor.request("n1", "/")[0] == 404
    assert monitor.request("n1", "/metrics", "POST")[0] == 405


def test_a_node_without_a_majority_is_alive_and_not_ready(monitor: Monitor) -> None:
    for node in ("n2", "n3"):
        monitor.cluster.kill(node)
    try:
        block_until(lambda: monitor.request("n1", "/readyz")[0] == 503)
        block_until(lambda: monitor.metrics("n1")["kvstore_silent_nodes"] == 2)
        block_until(lambda: monitor.metrics("n1")["kvstore_partitions_leaderless"] > 0)
        assert monitor.request("n1", "/healthz")[0] == 200
    finally:
        for node in ("n2", "n3"):
            monitor.cluster.start(node)


def test_a_hot_key_is_reported_with_advice(monitor: Monitor, command: Command) -> None:
    endpoints = ("--endpoints", monitor.cluster.endpoints, "--timeout", "20")

    async def ask_much() -> None:
        async with AsyncClient(monitor.cluster.endpoints, timeout_s=20) as kv:
            for _ in range(300):
                await asyncio.gather(*(kv.put("hot/one", "value") for _ in range(100)))

    asyncio.run(ask_much())
    found = json.loads(command("hot", "--by", "writes", "--output", "json", *endpoints).out)
    hottest = found["keys"][0]
    assert (hottest["key"], hottest["share"] > 0.9) == ("hot/one", True)
    status = json.loads(command("status", "--output", "json", *endpoints).out)
    (spot,) = status["hot_spots"]
    assert (spot["partition"], spot["keys"][0]["key"]) == (hottest["partition"], "hot/one")
    assert b"what helps: write the key less often" in command("status", *endpoints).out
