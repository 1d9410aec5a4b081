"""`kvstore redis` as a process, on real nodes."""

import json
import signal
import socket
import ssl
import subprocess
from itertools import count
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

import pytest

from kvstore import Client, LocalCluster
from kvstore.gateways.redis.core.layout import KeyLayout
from kvstore.local.gateways import REDIS
from kvstore.local.plan import HOST
from kvstore.local.ports import free_ports
from tests.conftest import Command, error_line
from tests.redis.processes import connected, gateway, readiness
from tests.support.certs import Certs
from tests.support.waiting import block_until
from tests.support.warm_commands import warm_program

pytestmark = pytest.mark.process


def test_a_gateway_with_tls_enforces_permissions_and_serves_metrics(
    command: Command, tmp_path: Path
) -> None:
    (tmp_path / "own").mkdir()
    certs = Certs(tmp_path / "own")
    own, (metrics_port,) = certs.files("n1"), free_ports(HOST, 1)
    with LocalCluster(nodes=1, partitions=2, secure=True) as cluster:
        reach = (f"--endpoints={cluster.endpoints}", f"--tls-ca={cluster.tls.ca}")
        admin = (f"--tls-cert={cluster.tls.cert}", f"--tls-key={cluster.tls.key}", "--timeout=60")
        for words in (
            "role set cache --read redis/3/ --write redis/3/",
            "user add app",
            "user grant app cache",
            "user token app",
        ):
            finished = command(*words.split(), *reach, *admin)
            assert finished.code == 0, finished.err
        with (
            gateway(
                *reach,
                *admin,  # the gateway must not lend these rights to its clients
                f"--listen={HOST}:0",
                f"--listen-tls-cert={own.cert}",
                f"--listen-tls-key={own.key}",
                f"--metrics-listen={HOST}:{metrics_port}",
            ) as (_, port),
            connected(port, own.ca) as redis,
        ):
            assert redis("GET a") == "-NOAUTH Authentication required."
            assert redis(f"AUTH kvstore_{'0' * 16}_{'a' * 43}").startswith("-WRONGPASS")
            assert redis(f"AUTH {finished.out.decode().strip()}") == "+OK"
            for refused in ("SET a 1", "INCR a", "KEYS *", "SUBSCRIBE news", "PUBLISH news 1"):
                assert redis(refused).startswith("-NOPERM"), refused
            assert [redis(each) for each in ("SELECT 3", "INCR a")] == ["+OK", ":1"]

            assert readiness(metrics_port) == "ready"
            pages = build_opener(ProxyHandler({}))
            with pages.open(f"http://{HOST}:{metrics_port}/metrics", timeout=120) as page:
                metrics = page.read()
            assert b'kvstore_redis_errors_total{code="NOPERM"} 5\n' in metrics
            assert b'kvstore_redis_errors_total{code="NOAUTH"} 1\n' in metrics, "none by the probe"

            certs.make_expired(nodes=["n1"])
            with pytest.raises(ssl.SSLError, match="expired"), connected(port, own.ca):
                pass
            assert redis("INCR a") == ":2"
            certs.make(nodes=["n1"])
            with connected(port, own.ca) as renewed:
                assert renewed("QUIT") == "+OK"


def test_a_gateway_starts_and_serves_while_the_partition_of_its_prefix_has_no_majority() -> None:
    (metrics_port,) = free_ports(HOST, 1)
    with LocalCluster(nodes=3, partitions=6, replicas=2) as cluster:
        with Client(cluster.endpoints, timeout_s=60) as client:
            (node,) = set(cluster.node_ids) - set(client.locate("{channels}").replicas)

            def is_lost(*keys: str) -> list[bool]:
                return [node in client.locate(key).replicas for key in keys]

            prefixes = (f"r{number}/" for number in count())
            prefix = next(p for p in prefixes if is_lost(p, f"{p}0/city") == [True, False])
        cluster.kill(node)
        flags = (f"--endpoints={cluster.endpoints}", f"--listen={HOST}:0", f"--prefix={prefix}")
        with (
            gateway(*flags, f"--metrics-listen={HOST}:{metrics_port}") as (_, port),
            connected(port) as redis,
        ):
            assert redis("SET city Bremen") == "+OK"
            assert readiness(metrics_port) == "ready"


def test_a_gateway_that_cannot_answer_ping_is_not_ready(cluster: LocalCluster) -> None:
    (metrics_port,) = free_ports(HOST, 1)
    flags = (f"--endpoints={cluster.endpoints}", f"--listen={HOST}:0", "--connections-max=1")
    with gateway(*flags, f"--metrics-listen={HOST}:{metrics_port}") as (_, port):
        with connected(port) as redis:
            assert redis("PING") == "+PONG"
            assert "does not answer PING" in readiness(metrics_port)
        while readiness(metrics_port) != "ready":
            pass


def test_a_gateway_stays_ready_and_counts_its_waiting_commands_while_all_nodes_hang() -> None:
    (probe,) = free_ports(HOST, 1)
    with LocalCluster(nodes=1, partitions=1) as cluster:
        flags = f"--endpoints={cluster.endpoints}", f"--listen={HOST}:0", "--timeout=1"
        with (
            gateway(*flags, f"--metrics-listen={HOST}:{probe}") as (_, port),
            connected(port) as redis,
        ):
            assert redis("SET a 1") == "+OK"
            cluster.pause("n1")
            redis.file.write(b"INCR a\r\n")
            redis.file.flush()
            block_until(lambda: "stalled_connections 1" in readiness(probe, path="metrics"))
            assert readiness(probe) == "ready"
            cluster.resume("n1")
            assert redis.next() == ":2"


def test_sigterm_ends_blocked_commands_and_exits_with_0(cluster: LocalCluster) -> None:
    flags = (f"--endpoints={cluster.endpoints}", f"--listen={HOST}:0", "--prefix=redis-stop/")
    with gateway(*flags) as (process, port), connected(port) as waiter, connected(port) as other:
        assert waiter("PING\r\nBLPOP jobs 0") == "+PONG"
        while b"blocked_clients:1" not in other.file.read(int(other("INFO clients")[1:]) + 2):
            pass
        process.send_signal(signal.SIGTERM)
        assert (waiter.next(), process.wait(120)) == ("*-1", 0)


def test_listening_on_a_public_address_requires_authentication(at_cluster: Command) -> None:
    flags = ["redis", "--listen=0.0.0.0:0", "--timeout=60"]
    ended = subprocess.run([warm_program(), *flags], capture_output=True, timeout=120, check=False)
    assert ended.returncode == 2
    assert b"--allow-anonymous" in ended.stderr
    assert "--prefix must have" in error_line(at_cluster("redis", "--prefix", "p" * 2000))


@pytest.mark.parametrize("start", ["", "r", "redis", "redis/"])
def test_a_prefix_is_refused_exactly_if_the_default_gateway_would_flush_its_keys(
    command: Command, start: str
) -> None:
    flushed = [KeyLayout().key(each, b"") for each in KeyLayout().databases]
    for end in "0", "1", "2", "15", "1/", "2/", "15/", "16/", "02/", "0/a", "/", "app/", "{1}/":
        layout = KeyLayout(f"{start}{end}".encode())
        keys = [layout.key(each, b"name") for each in layout.databases]
        overlaps = layout != KeyLayout() and any(key.startswith(tuple(flushed)) for key in keys)
        refusal = error_line(command("redis", f"--prefix={start}{end}", "--listen=6380"))
        assert ("FLUSHALL" in refusal) == overlaps, layout


@pytest.mark.parametrize("flag", ["--listen=6380", "--metrics-listen=9121", "--connections-max=0"])
def test_an_invalid_flag_is_refused(command: Command, flag: str) -> None:
    assert flag.partition("=")[0] in error_line(command("redis", flag))


def test_the_help_shows_each_default_once(command: Command) -> None:
    shown = " ".join(command("redis", "--help").out.decode().split())
    assert "[default: redis/]" in shown
    assert "] [default" not in shown


@pytest.mark.smoke
def test_a_local_cluster_starts_and_stops_its_gateway(command: Command, tmp_path: Path) -> None:
    folder = f"--data-dir={tmp_path / 'local'}"
    up = ("local", "up", "--nodes=1", "--partitions=2", "--base-port=0", "--redis-port=0", folder)
    up += ("--redis-prefix={jobs}/", "--value-bytes-max=4MiB")

    def gateway_row() -> list[object]:
        last = command("local", "status", folder, "--output=json").out.splitlines()[-1]
        return list(json.loads(last).values())[:4]

    try:
        url = json.loads(command(*up, "--output=json").out)["redis"]
        assert url in command("local", "up", "--redis-port=0", folder).err
        port = int(url.rpartition(":")[2])
        with connected(port) as redis:
            assert redis(f"SETRANGE large {2 << 20} x") == f":{(2 << 20) + 1}"
        other_prefix = command("local", "up", "--redis-prefix=other/", folder)
        assert "already runs with the prefix {jobs}/" in other_prefix.err
        assert gateway_row() == ["redis", "running", True, f"{HOST}:{port}"]
        REDIS.stop(tmp_path / "local", signal.SIGKILL)
        assert gateway_row() == ["redis", "down", False, f"{HOST}:{port}"]
        assert "--redis starts it" in command("local", "up", folder).err
        again = json.loads(command("local", "up", "--redis-port=0", folder, "--output=json").out)
        port = int(again["redis"].rpartition(":")[2])
        with connected(port) as redis:
            assert redis("EXISTS large") == ":1"
    finally:
        assert command("local", "down", "--delete-data", folder).code == 0
    assert not (tmp_path / "local").exists()
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection((HOST, port))
