"""A real Prometheus scrapes three nodes.

Every panel of the dashboard has something to show, and alerts fire when a node is killed and when a
disk is full.
"""

import json
import re
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.error import HTTPError, URLError
from urllib.parse import urlencode
from urllib.request import urlopen

import pytest

from kvstore import Client, LocalCluster
from tests.net.http2.support import unused_port
from tests.support.waiting import block_until

pytestmark = [
    pytest.mark.process,
    pytest.mark.timeout(300),
    pytest.mark.skipif(not shutil.which("prometheus"), reason="needs Debian's prometheus"),
]

FILES = Path(__file__).parents[2] / "monitoring"


@contextmanager
def prometheus(folder: Path, targets: list[str]) -> Iterator[str]:
    """Runs Prometheus with the shipped files, changed to scrape every second and alert at once."""
    config, rules = (FILES / "prometheus.yml").read_text(), (FILES / "alerts.yml").read_text()
    config = re.sub(r"targets: .*", f"targets: {json.dumps(targets)}", config)
    (folder / "prometheus.yml").write_text(config.replace("15s", "1s"))
    rules = rules.replace("}) < 300", "}) < 0")  # the nodes have only just started
    (folder / "alerts.yml").write_text(re.sub(r"for: .*", "for: 0s", rules))
    address = f"127.0.0.1:{unused_port()}"
    server = subprocess.Popen(
        [
            "prometheus",
            f"--config.file={folder / 'prometheus.yml'}",
            f"--storage.tsdb.path={folder / 'data'}",
            f"--web.listen-address={address}",
        ],
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    )
    try:
        yield address
    finally:
        server.terminate()
        server.wait()


class Server:
    """A Prometheus server that scrapes a cluster."""

    def __init__(self, cluster: LocalCluster, targets: dict[str, str], address: str) -> None:
        self.cluster = cluster
        self.targets = targets
        self._address = address

    def call_api(self, path: str, **query: str) -> Any:
        """Returns the data of an API response, or None while Prometheus is still starting."""
        try:
            url = f"http://{self._address}/api/v1/{path}?{urlencode(query)}"
            with urlopen(url, timeout=10) as response:
                return json.load(response)["data"]
        except HTTPError as refusal:
            with refusal:
                if refusal.code != 503:
                    raise AssertionError(refusal.read().decode()) from refusal
        except URLError:
            pass
        return None

    def firing(self) -> set[tuple[str, str]]:
        """The alerts that fire, and for which node."""
        nodes = {address: node for node, address in self.targets.items()} | {None: "cluster"}
        alerts = (self.call_api("alerts") or {"alerts": ()})["alerts"]
        labels = [alert["labels"] for alert in alerts if alert["state"] == "firing"]
        return {(each["alertname"], nodes[each.get("instance")]) for each in labels}


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    """Scrapes a cluster in which n3's disk counts as full, because its reserve exceeds any disk."""
    folder = tmp_path_factory.mktemp("prometheus")
    targets = {node: f"127.0.0.1:{unused_port()}" for node in ("n1", "n2", "n3")}
    settings: dict[str, dict[str, object]] = {
        node: {"metrics_listen": address} for node, address in targets.items()
    }
    settings["n3"]["disk_reserve_bytes"] = 1 << 50
    with (
        LocalCluster(data_dir=folder / "cluster", node_settings=settings) as cluster,
        prometheus(folder, list(targets.values())) as address,
    ):
        with Client(cluster.endpoints, timeout_s=60) as kv:
            kv.put_many({f"prometheus/{number}": "value" for number in range(100)})
        yield Server(cluster, targets, address)


def queries() -> Iterator[tuple[str, str]]:
    """Yields the title and query of each dashboard panel, with Grafana's variables filled in."""
    for panel in json.loads((FILES / "grafana-dashboard.json").read_text())["panels"]:
        for target in panel.get("targets", ()):
            query = target["expr"].replace("$job", "kvstore").replace("$__rate_interval", "10s")
            yield panel["title"], query


@pytest.mark.parametrize(("title", "query"), list(queries()))
def test_each_dashboard_query_returns_data(server: Server, title: str, query: str) -> None:
    block_until(lambda: bool((server.call_api("query", query=query) or {}).get("result")), title)


def test_alerts_fire_for_a_full_disk_and_a_killed_node(server: Server) -> None:
    block_until(lambda: ("KvstoreDiskFull", "n3") in server.firing(), "the disk")
    block_until(lambda: ("KvstoreSinglePointOfFailure", "cluster") in server.firing(), "the risk")
    assert "KvstoreNodeDown" not in {name for name, _node in server.firing()}
    server.cluster.kill("n2")
    block_until(lambda: ("KvstoreNodeDown", "n2") in server.firing(), "the node")
    assert ("KvstoreDiskFull", "n3") in server.firing()
    assert ("KvstoreNodeDown", "n1") not in server.firing()
