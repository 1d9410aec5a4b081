"""Without --endpoints, commands find the local cluster, and no other one.

The addresses of a test's own nodes stand in for the ports 7001 to 7003.
"""

import asyncio
import os
import socket
import time
from pathlib import Path

import pytest

from kvstore.cli import options
from kvstore.cli.admin import health
from kvstore.cli.process import local as local_commands
from kvstore.generated.kvstore.v1 import admin_pb2
from kvstore.local import LocalCluster, substitutes
from kvstore.local.health import HealthProbe
from kvstore.security.tls import Tls
from kvstore.system import machine
from tests.support.certs import Certs
from tests.support.slow_refusals.sitecustomize import delay_refusals

pytestmark = pytest.mark.process

CLOSED = "127.0.0.1:1"
TOKEN = f"kvstore_{'0' * 16}_{'a' * 43}"


@pytest.fixture
def default_ports(monkeypatch):
    def use(n1, n2, n3):
        for module in (options, health, local_commands):
            monkeypatch.setattr(module, "DEFAULT_ENDPOINTS", n1)
        monkeypatch.setattr(substitutes, "_OTHER_NODES", {"n2": n2, "n3": n3})

    monkeypatch.setattr(substitutes, "_CALL_S_MAX", 60)
    return use


@pytest.mark.parametrize("secure", [False, True])
def test_commands_use_n2_and_n3_while_n1_is_down(
    command, default_ports, monkeypatch, standard_input, secure
):
    monkeypatch.setenv("KVSTORE_TIMEOUT", "60")
    with LocalCluster(partitions=1, secure=secure) as cluster:
        if secure:
            for name in ("ca", "cert", "key"):
                monkeypatch.setenv(f"KVSTORE_TLS_{name.upper()}", str(getattr(cluster.tls, name)))
        n1, n2, n3 = cluster.addresses.values()
        default_ports(n1, n2, n3)
        assert command("put", "a", "1").err == ""
        token = command("user", "token", "admin").out.decode().strip() if secure else None
        assert not substitutes._is_silent(n1, None, 60)  # even if n1 refuses plaintext
        cluster.kill("n1")

        notice = f"kvstore: n1 at {n1} is down; using n2 at {n2} and n3 at {n3}\n"
        read = command("get", "a")
        assert (read.code, read.out, read.err) == (0, b"1", notice)
        if token:
            found = substitutes.substitutes_for(n1, Tls(cluster.tls.ca), token, 60)
            assert found == {"n2": n2, "n3": n3}
        standard_input(b"put b 2\nexport -\ncount\n")
        shell = command("shell", "--strict")
        assert (shell.code, shell.out[-2:], shell.err.count(notice)) == (0, b"2\n", 1)

        default_ports(n1, CLOSED, n3)
        assert command("put", "c", "3").err.endswith(f"using n3 at {n3}\n")
        # Named endpoints are not replaced, and a health check is about one node.
        assert command("get", "a", "--endpoints", n1, "--timeout", "0.2").code == 3
        assert command("health", "--timeout", "0.2").code == 3

        default_ports(n1, n3, n2)  # other nodes than expected
        assert command("get", "a", "--timeout", "0.2").code == 3


def test_a_write_uses_n2_and_n3_if_a_refusal_takes_as_long_as_on_windows(
    command, default_ports, monkeypatch
):
    with LocalCluster(partitions=1) as cluster:
        default_ports(*cluster.addresses.values())
        cluster.kill("n1")
        with monkeypatch.context() as patch:
            delay_refusals(patch.setattr)
            patch.setattr(machine, "new_event_loop", asyncio.new_event_loop)
            written = command("put", "a", "1", "--timeout", "60")
    assert (written.code, "is down; using n2" in written.err) == (0, True)


@pytest.fixture
def silent():
    """An endpoint that accepts connections, and sends nothing."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield f"127.0.0.1:{server.getsockname()[1]}"


def test_reads_use_n2_and_n3_while_n1_is_paused(command, default_ports, monkeypatch):
    monkeypatch.setattr(substitutes, "_CALL_S_MAX", 6.0)
    with LocalCluster(partitions=1) as cluster:
        default_ports(*cluster.addresses.values())
        cluster.pause("n1")
        read = command("get", "absent", "--timeout", "60")
        cluster.resume("n1")
    assert (read.code, "is down; using n2" in read.err) == (1, True)


@pytest.mark.parametrize("words", [("put", "a", "1"), ("shell",)])
def test_writes_wait_for_a_silent_n1_which_may_be_another_cluster(
    command, default_ports, monkeypatch, silent, standard_input, words
):
    default_ports(silent, CLOSED, CLOSED)
    monkeypatch.setattr(substitutes, "substitutes_for", lambda *_: {"n2": CLOSED})
    standard_input(b"get a\nput a 1\n")
    message = command(*words, "--timeout", "0.2").err
    assert f"--endpoints {CLOSED}" in message
    assert "using n2" not in message


@pytest.mark.parametrize(("is_silent", "tls"), [(True, Tls("ca.pem")), (False, None)])
def test_a_token_goes_to_no_other_node_if_n1_is_only_silent_or_without_tls(
    monkeypatch, silent, is_silent, tls
):
    monkeypatch.setattr(substitutes, "_ask_other_nodes", lambda *_: pytest.fail("it was sent"))
    assert substitutes.substitutes_for(silent if is_silent else CLOSED, tls, TOKEN, 1) == {}


def test_the_search_leaves_a_piped_token_to_the_client(default_ports, tmp_path):
    """As in `--token-file <(pass kvstore)`, which can be read only once."""
    default_ports(CLOSED, CLOSED, CLOSED)
    reading, writing = os.pipe()
    os.write(writing, TOKEN.encode())
    os.close(writing)
    with open(reading) as pipe:
        substitutes.substitutes_for(CLOSED, Certs(tmp_path).files(), Path(f"/dev/fd/{reading}"), 60)
        assert pipe.read() == TOKEN


def test_the_timeout_limits_the_search(default_ports, silent):
    default_ports(silent, silent, silent)
    began_s = time.monotonic()
    assert options.Options(timeout_s=0.1).find_endpoints() == silent
    assert time.monotonic() - began_s < 20


def test_nodes_that_hear_from_their_n1_do_not_replace_a_silent_one(
    cluster, default_ports, monkeypatch
):
    """Inside its container, the n1 of every Compose cluster has the port 7001."""
    n1, n2, n3 = cluster.addresses.values()
    default_ports(n1, n2, n3)
    monkeypatch.setattr(substitutes, "_is_silent", lambda *_: True)
    monkeypatch.setattr(substitutes, "_SILENT_S_MIN", 3600)
    assert substitutes.substitutes_for(n1, None, None, 1) == {}
    monkeypatch.setattr(substitutes, "_SILENT_S_MIN", 0)
    assert substitutes.substitutes_for(n1, None, None, 60) == {"n2": n2, "n3": n3}


def test_a_node_without_links_has_missed_n1_only_since_its_start(monkeypatch):
    status = admin_pb2.StatusResponse(node_id="n2", cluster_id=b"c", uptime_s=0.25)
    nodes = admin_pb2.GetMapResponse(map={"nodes": [{"node_id": "n1", "address": "n1:7001"}]})
    responses = iter((status, nodes) * 2)
    monkeypatch.setattr(HealthProbe, "call", lambda *_, **__: next(responses).SerializeToString())
    assert substitutes._ask_other_nodes("127.0.0.1:7001", None, None, 60) == {"n2": 0.25}


def test_a_cluster_whose_n1_has_another_port_gets_no_write(command, cluster, default_ports):
    default_ports(CLOSED, cluster.addresses["n2"], cluster.addresses["n3"])
    refused = command("put", "second-cluster", "1", "--timeout", "0.2")
    assert (refused.code, "using" in refused.err) == (3, False)
    found = command("get", "second-cluster", "--endpoints", cluster.endpoints, "--timeout", "60")
    assert found.code == 1


def test_after_a_fallback_no_client_asks_the_port_of_n1(monkeypatch):
    """Another cluster may start there, and a client takes the first map that it gets."""
    monkeypatch.setattr(options, "DEFAULT_ENDPOINTS", CLOSED)
    first = options.Options()
    for others in ({"n2": "127.0.0.1:2"}, {}):
        monkeypatch.setattr(substitutes, "substitutes_for", lambda *_, found=others: found)
        assert options.Options(timeout_s=9).with_defaults(first).find_endpoints() == "127.0.0.1:2"
