"""Real nodes with TLS and authentication, and the migration of a running cluster to TLS."""

import asyncio
import json
import re
import subprocess
import threading
import time
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path
from typing import Self

import pytest

from kvstore import Client, LocalCluster, Unavailable
from kvstore.client.admin.node_metrics import METRICS
from kvstore.client.transport.channel import DirectChannel, call_once
from kvstore.errors import ConfigurationError
from kvstore.generated.kvstore.v1.admin_pb2 import MetricsRequest
from kvstore.local.ports import free_ports
from kvstore.security import certificates
from kvstore.security.tls import Tls, TlsCredentials
from tests.conftest import Command
from tests.support.certs import Certs
from tests.support.open_files import open_files
from tests.support.warm_nodes import cold_nodes

pytestmark = pytest.mark.process


class Writer:
    """Writes continuously during a `with` block, and fails if any write fails."""

    def __init__(self, cluster: LocalCluster, name: str, tls: Tls | None = None) -> None:
        self._client = Client(cluster.endpoints, timeout_s=20, tls=tls)
        self._name = name
        self._is_over = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self._problem: BaseException | None = None
        self.written = 0

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_problem: object) -> None:
        self._is_over.set()
        self._thread.join()
        if self._problem is not None:
            raise self._problem
        found = self._client.get_many([self._key(each) for each in range(self.written)])
        assert len(found) == self.written > 0
        self._client.close()

    def _key(self, number: int) -> str:
        return f"{self._name}/{number}"

    def _run(self) -> None:
        try:
            while not self._is_over.is_set():
                self._client.put(self._key(self.written), "x")
                self.written += 1
                time.sleep(0.02)
        except BaseException as problem:
            self._problem = problem


@pytest.fixture(scope="module")
def secure(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    folder = tmp_path_factory.mktemp("secure")
    cluster = LocalCluster(nodes=3, data_dir=folder, secure=True)
    with cold_nodes():  # tests inspect the nodes' command lines
        cluster.up()
    with cluster:
        yield cluster


def files_of(cluster: LocalCluster) -> dict[str, str]:
    tls = cluster.tls
    assert tls is not None
    return {"CA": str(tls.ca), "CERT": str(tls.cert), "KEY": str(tls.key)}


def set_variables(monkeypatch: pytest.MonkeyPatch, cluster: LocalCluster) -> None:
    monkeypatch.setenv("KVSTORE_ENDPOINTS", cluster.endpoints)
    for name, file in files_of(cluster).items():
        monkeypatch.setenv(f"KVSTORE_TLS_{name}", file)


async def metrics_of(cluster: LocalCluster, node: str) -> str:
    assert cluster.tls is not None
    channel = DirectChannel(cluster.addresses[node], TlsCredentials(cluster.tls))
    return (await call_once(channel, METRICS, MetricsRequest(), 20)).text


def test_a_rolling_restart_migrates_a_cluster_to_tls_without_downtime(tmp_path: Path) -> None:
    certs = Certs(tmp_path)
    certs.make(nodes=["n3"])

    def restart_all(cluster: LocalCluster, tls: str) -> None:
        for node in cluster.node_ids:
            files = certs.files(node)
            named = {"tls_ca": files.ca, "tls_cert": files.cert, "tls_key": files.key}
            cluster.stop(node)
            cluster.start(node, settings={**named, "tls": tls})

    with LocalCluster(nodes=3) as cluster:
        with Writer(cluster, "plain"):
            restart_all(cluster, "optional")
        with Writer(cluster, "encrypted", certs.files()):
            restart_all(cluster, "required")
        with pytest.raises(Unavailable, match="takes encrypted connections only"):
            Client(cluster.endpoints, timeout_s=1).get("plain/0")


def test_a_node_joins_and_leaves_a_secure_cluster(secure: LocalCluster) -> None:
    with Client(secure.endpoints, tls=secure.tls, timeout_s=20) as client:
        client.put("before", "x")
        assert secure.add() == "n4"
        secure.kill("n1")
        secure.start("n1")
        assert client.get("before") == b"x"
        secure.remove("n4")
        assert client.get("before") == b"x"


def test_commands_read_tls_files_from_options_and_environment_variables(
    secure: LocalCluster, command: Command, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    files = files_of(secure)
    monkeypatch.setenv("KVSTORE_ENDPOINTS", secure.endpoints)
    options = [word for name, file in files.items() for word in (f"--tls-{name.lower()}", file)]
    assert command(*options, "put", "a", "b").code == 0
    assert "takes encrypted connections only" in command("put", "a", "b", "--timeout", "1").err
    assert "present a token or a certificate" in command(*options[:2], "get", "a").err
    set_variables(monkeypatch, secure)
    assert command("get", "a").out == b"b"
    assert command("health").code == 0
    assert command("backup", str(tmp_path / "all.backup")).code == 0
    assert json.loads(command("status", "--output", "json").out)["healthy"]
    found = command("bench", "put", "--seconds", "0.2", "--warm-up", "0", "--processes", "2")
    assert found.code == 0, found.err


def test_tls_variables_of_the_user_do_not_enable_tls_in_a_local_cluster(
    secure: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    set_variables(monkeypatch, secure)
    with LocalCluster(nodes=1) as cluster, Client(cluster.endpoints) as client:
        client.put("a", "b")
        assert cluster.tls is None
        with pytest.raises(ConfigurationError, match="has secure False, not True"):
            LocalCluster(data_dir=cluster.data_dir, secure=True).up()


def test_an_expiring_certificate_is_reported_in_status_logs_and_metrics(
    secure: LocalCluster, command: Command, monkeypatch: pytest.MonkeyPatch
) -> None:
    set_variables(monkeypatch, secure)
    certs = str(secure.data_dir / "certs")
    with monkeypatch.context() as patch:
        patch.setattr(certificates, "_CLOCK_SKEW", timedelta(days=345))  # as if issued back then
        assert command("certs", "create", certs, "--nodes", "n2", "--days", "20").code == 0
    deadline_s = time.monotonic() + 40
    text = "note: node n2: the certificate in "
    while text not in (found := command("status").out.decode()):
        assert time.monotonic() < deadline_s, found
        time.sleep(0.5)
    assert "n2.pem expires in 19 days" in found
    assert 'event="a certificate expires"' in secure.logs("n2")
    metrics = asyncio.run(metrics_of(secure, "n2"))
    (at_s,) = re.findall(r'expiry_timestamp_seconds\{certificate="node"\} (\S+)', metrics)
    assert round((float(at_s) - time.time()) / 86_400) == 20
    (lifetime_s,) = re.findall(r'lifetime_seconds\{certificate="node"\} (\S+)', metrics)
    assert round(float(lifetime_s) / 86_400) == 365


def test_a_node_listens_on_no_socket_but_its_port(secure: LocalCluster) -> None:
    """Named Unix sockets, even abstract ones, would be open to all users of the machine."""
    named = {
        line.split()[6]
        for line in Path("/proc/net/unix").read_text().splitlines()
        if "/" in line or "@" in line
    }
    listening = {
        line.split()[9]: int(line.split()[1].rpartition(":")[2], 16)
        for table in ("tcp", "tcp6")
        for line in Path(f"/proc/net/{table}").read_text().splitlines()[1:]
        if line.split()[3] == "0A"
    }
    for report in secure.status():
        opened = open_files(report.pid)
        sockets = {each[8:-1] for each in opened if each.startswith("socket:[")}
        assert not sockets & named
        ports = [listening[each] for each in sockets & listening.keys()]
        assert ports == [int(report.address.rpartition(":")[2])]


def test_private_keys_are_not_in_logs_or_command_lines(secure: LocalCluster) -> None:
    keys = [path.read_text().splitlines()[1] for path in secure.data_dir.rglob("*.key")]
    assert len(keys) >= 5
    listed = subprocess.run(["ps", "axeww"], capture_output=True, text=True, check=True).stdout
    shown = listed + "".join(map(secure.logs, secure.node_ids))
    shown += (secure.data_dir / "cluster.json").read_text()
    assert not any(key in shown for key in keys)


def test_tokens_authenticate_commands_and_are_not_in_logs_or_command_lines(
    secure: LocalCluster, command: Command, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    assert secure.tls is not None
    monkeypatch.setenv("KVSTORE_ENDPOINTS", secure.endpoints)
    monkeypatch.setenv("KVSTORE_TLS_CA", str(secure.tls.ca))
    admin = ("--tls-cert", str(secure.tls.cert), "--tls-key", str(secure.tls.key))
    keys = ("--read", "app/", "--write", "app/", "--write", "bench/")
    for words in (
        ("role", "set", "app", *keys),
        ("user", "add", "bob"),
        ("user", "grant", "bob", "app"),
    ):
        assert command(*words, *admin).code == 0
    token = command("user", "token", "bob", *admin).out.decode().strip()
    file = tmp_path / "bob.token"
    file.write_text(token)
    assert command("put", "app/1", "x", "--token-file", str(file)).code == 0
    monkeypatch.setenv("KVSTORE_TOKEN", token)
    assert command("get", "app/1").out == b"x"
    assert command("put", "web/1", "x").code == 5
    refused = command("get", "web/1")
    assert refused.code == 5
    assert "may not read" in refused.err
    assert command("user", "list").code == 5
    measured = command("bench", "put", "--seconds", "0.2", "--warm-up", "0", "--processes", "2")
    assert measured.code == 0, measured.err
    text = refused.err + measured.err + "".join(map(secure.logs, secure.node_ids))
    shown = subprocess.run(["ps", "ax", "-o", "args"], capture_output=True, text=True, check=True)
    assert token[-43:] not in text + shown.stdout
    monkeypatch.delenv("KVSTORE_TOKEN")
    assert command("user", "token", "bob", "--revoke", "all", *admin).code == 0
    assert command("get", "app/1", "--token-file", str(file)).code == 5


def test_local_up_secure_prints_the_variables_that_clients_need(
    command: Command, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    (port,) = free_ports("127.0.0.1", 1)
    folder = ("--data-dir", str(tmp_path / "cluster"))
    made = command("local", "up", "--secure", "--nodes", "1", "--base-port", str(port), *folder)
    try:
        assert made.code == 0, made.err
        monkeypatch.setenv("KVSTORE_ENDPOINTS", made.out.decode().strip())
        assert command("get", "a", "--timeout", "1").code != 0
        for name, value in re.findall(r"(KVSTORE_TLS_\w+)=(\S+)", made.err):
            monkeypatch.setenv(name, value)
        assert command("put", "a", "b").code == 0
    finally:
        command("local", "down", "--delete-data", *folder)
