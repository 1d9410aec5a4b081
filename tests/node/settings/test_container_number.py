"""{number} in the settings stands for the number of a scaled Compose container."""

import socket
import subprocess
from pathlib import Path

import pytest

from kvstore.errors import ConfigurationError
from kvstore.server.node.settings.settings import NodeSettings
from kvstore.server.node.settings.settings_sources import load_settings


def load(dns_name: str, monkeypatch: pytest.MonkeyPatch) -> NodeSettings:
    monkeypatch.setattr(socket, "gethostbyname", lambda _name: "172.28.70.130")
    monkeypatch.setattr(subprocess, "check_output", lambda *_, **__: f"172.28.70.130 {dns_name}\n")
    given = {"node_id": "more-{number}", "data_dir": "/data/more-{number}"}
    return load_settings({**given, "listen": "a:1", "join": "b:1"})


@pytest.mark.parametrize("name", ["shop_more_12.shop_cluster", "shop-3-more-12.shop-3_cluster"])
def test_the_number_names_the_node_and_its_directory(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    settings = load(name, monkeypatch)
    assert (settings.node_id, settings.data_dir) == ("more-12", Path("/data/more-12"))


def test_a_machine_without_a_number_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(ConfigurationError, match="give the node's full name"):
        load("laptop.example", monkeypatch)
