"""`kvstore local` points to Compose where a Compose cluster may be what the user means."""

import socket
from unittest.mock import Mock

import pytest

from kvstore.cli.process import local
from kvstore.errors import ConfigurationError
from kvstore.local import compose, gateways
from kvstore.local.plan import HOST
from kvstore.local.ports import free_ports
from kvstore.local.processes import ProcessState
from tests.conftest import error_line


@pytest.fixture
def first_port(monkeypatch):
    """A free port that stands for 7001."""
    (port,) = free_ports(HOST, 1)
    for module in (compose, local):
        monkeypatch.setattr(module, "FIRST_PORT", port)
    return port


def test_up_says_how_compose_adds_a_gateway(command, tmp_path, first_port):
    with socket.create_server((HOST, first_port)):
        finished = command("local", "up", "--data-dir", str(tmp_path / "cluster"))
    assert "`docker compose up -d http` adds a gateway" in error_line(finished)


def test_the_port_of_every_node_of_compose_gets_that_advice():
    assert all("`docker compose down`" in compose.advice_for_port(7000 + n) for n in (1, 2, 3))


def test_a_gateway_says_how_to_free_a_port_that_compose_publishes(monkeypatch, tmp_path):
    monkeypatch.setattr(gateways, "is_port_free", lambda _host, _port: False)
    for gateway in gateways.GATEWAYS.values():
        with pytest.raises(ConfigurationError, match=f"docker compose stop {gateway.name}"):
            gateway.start(tmp_path, [], gateway.default_port, 1)
        with pytest.raises(ConfigurationError, match=r"-port$"):
            gateway.start(tmp_path, [], 12345, 1)


def test_down_without_a_local_cluster_names_the_command_of_compose(command, tmp_path):
    finished = command("local", "down", "--data-dir", str(tmp_path))
    assert "`docker compose down`" in error_line(finished)


def test_down_says_if_another_cluster_still_has_the_port(command, monkeypatch, first_port):
    stopped = Mock(addresses={"n1": f"{HOST}:{first_port}"})
    monkeypatch.setattr(local, "attach", lambda _args: stopped)
    assert "compose" not in command("local", "down").err
    with socket.create_server((HOST, first_port)):
        assert "`docker compose down`" in command("local", "down").err


@pytest.mark.parametrize("words", [("kill", "n1"), ("pause", "n1"), ("status",)])
def test_a_stopped_cluster_is_not_mistaken_for_the_one_that_has_its_port(
    command, monkeypatch, tmp_path, first_port, words
):
    address, down = f"{HOST}:{first_port}", ProcessState.DOWN
    n1 = Mock(node_id="n1", state=down, address=address, pid=None)
    stopped = Mock(addresses={"n1": address}, data_dir=tmp_path)
    stopped.configure_mock(process_state=lambda _node: down, status=lambda: [n1])
    monkeypatch.setattr(local, "attach", lambda _args: stopped)
    assert "compose" not in command("local", *words).err
    with socket.create_server((HOST, first_port)):
        assert "For a Compose cluster" in command("local", *words).err
