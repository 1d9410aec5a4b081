"""Without --endpoints, commands find the local cluster, and no other one.

The addresses of a test's own nodes stand in for the ports 7001 to 7003.
"""

from __future__ import annotations

import pytest

from kvstore.cli import local_cluster, options
from kvstore.cli.fast import short_settings
from kvstore.local import LocalCluster

pytestmark = [pytest.mark.process, pytest.mark.usefixtures("patient_short_commands")]

CLOSED = "127.0.0.1:1"


@pytest.fixture
def default_ports(monkeypatch):
    def use(n1, n2, n3):
        monkeypatch.setattr(short_settings, "DEFAULT_ENDPOINTS", n1)
        monkeypatch.setattr(options, "DEFAULT_ENDPOINTS", n1)
        monkeypatch.setattr(local_cluster, "_OTHER_NODES", {"n2": n2, "n3": n3})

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
        cluster.kill("n1")

        notice = f"kvstore: n1 at {n1} is down; using n2 at {n2} and n3 at {n3}\n"
        read = command("get", "a")
        assert (read.code, read.out, read.err) == (0, b"1", notice)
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


def test_a_cluster_whose_n1_has_another_port_gets_no_write(command, cluster, default_ports):
    default_ports(CLOSED, cluster.addresses["n2"], cluster.addresses["n3"])
    refused = command("put", "second-cluster", "1", "--timeout", "0.2")
    assert (refused.code, "using" in refused.err) == (3, False)
    found = command("get", "second-cluster", "--endpoints", cluster.endpoints, "--timeout", "60")
    assert found.code == 1


def test_after_a_fallback_no_client_asks_the_port_of_n1(monkeypatch):
    """Another cluster may start there, and a client takes the first map that it gets."""
    monkeypatch.setattr(options, "other_local_nodes", lambda *_: {"n2": "127.0.0.1:2"})
    first = options.Options()
    for is_refused in (True, False):
        monkeypatch.setattr(options, "is_refused_locally", lambda _, it=is_refused: it)
        assert options.Options(timeout_s=9).with_defaults(first).find_endpoints() == "127.0.0.1:2"
