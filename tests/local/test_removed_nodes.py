"""A local cluster stays within reach, and gives advice that works, after nodes have left."""

import re
import shlex
import shutil

import pytest

from kvstore import Client, LocalCluster
from kvstore.local import new_node as naming
from kvstore.local.state import (
    LocalClusterConfig,
    LocalClusterState,
    LocalNode,
    default_folder,
    write_state,
)
from tests.conftest import error_line


def state_with(ports, removed=()):
    nodes = {f"n{port}": LocalNode(f"n{port}", f"127.0.0.1:{port}") for port in ports}
    gone = {f"n{port}": f"127.0.0.1:{port}" for port in removed}
    return LocalClusterState(LocalClusterConfig(1, 1, {}), nodes, gone)


@pytest.mark.parametrize(
    ("ports", "removed", "chosen"),
    [
        ((7001, 7002, 7003), (), 7004),
        ((7002, 7003, 7004), (7001,), 7001),
        ((7001, 7003, 7004), (7002,), 7002),
        ((7001, 7002, 7003, 7005), (), 7004),
        ((12_000, 19_000), (15_000,), 15_000),
    ],
)
def test_a_new_node_gets_the_port_of_a_removed_one(tmp_path, monkeypatch, ports, removed, chosen):
    monkeypatch.setattr(naming, "is_port_free", lambda *_: True)
    node = naming.new_node(tmp_path, state_with(ports, removed), None, {})
    assert node.address == f"127.0.0.1:{chosen}"


def test_a_command_finds_the_advice_for_a_local_cluster_without_the_default_port(
    command, tmp_path, monkeypatch
):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setattr("kvstore.cli.options.DEFAULT_ENDPOINTS", "127.0.0.1:1")
    monkeypatch.setattr("kvstore.local.substitutes.substitutes_for", lambda *_: {})
    default_folder().mkdir(parents=True)
    write_state(default_folder(), state_with((2, 3)))
    said = error_line(command("count", "--timeout", "0.1"))
    assert said.endswith("export KVSTORE_ENDPOINTS=127.0.0.1:2,127.0.0.1:3")


@pytest.mark.process
def test_the_advice_for_a_removed_node_works_and_its_address_serves_again(command, tmp_path):
    folder = tmp_path / "it's mine"
    with LocalCluster(3, partitions=1, replicas=2, data_dir=folder) as cluster:
        first = cluster.addresses["n1"]
        at = "--endpoints", cluster.endpoints, "--timeout", "60"
        assert command("put", "a", "1", *at).code == 0
        assert command("node", "drain", "n1", "--wait", *at).code == 0
        cluster.stop("n1")
        assert command("node", "remove", "n1", *at).code == 0
        shutil.rmtree(folder / "n1" / "data")

        advice = error_line(command("local", "start", "n1", "--rejoin", f"--data-dir={folder}"))
        assert "--join" not in advice
        for line in re.findall("`kvstore (.*?)`", advice.partition("Otherwise")[2]):
            assert command(*shlex.split(line)).code == 0
        assert cluster.addresses["n4"] == first

        cluster.down()
        cluster.up()
        with Client(first, timeout_s=60) as kv:
            assert kv.get("a") == b"1"
