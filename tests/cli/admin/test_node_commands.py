"""Nodes are listed, drained and removed by the commands that an operator types."""

import json
import time
from collections.abc import Iterator
from typing import Any

import pytest

from kvstore.local import LocalCluster
from tests.conftest import Command, error_line

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]


@pytest.fixture(scope="module")
def four_nodes() -> Iterator[LocalCluster]:
    with LocalCluster(4, partitions=4) as cluster:
        yield cluster


@pytest.fixture
def kvstore(command: Command, four_nodes: LocalCluster, monkeypatch: pytest.MonkeyPatch) -> Command:
    monkeypatch.setenv("KVSTORE_ENDPOINTS", four_nodes.endpoints)
    monkeypatch.setenv("KVSTORE_TIMEOUT", "20")
    wait_until_settled(command)
    return command


def wait_until_settled(kvstore: Command) -> bytes:
    """Waits until rebalancing has settled, and returns the output of `rebalance status`."""
    deadline_s = time.monotonic() + 60
    while (finished := kvstore("rebalance", "status")).code != 0:
        assert time.monotonic() < deadline_s
    return finished.out


def nodes(kvstore: Command) -> dict[str, Any]:
    finished = kvstore("nodes", "--output", "json")
    assert finished.code == 0, finished.err
    return {node["node"]: node for node in json.loads(finished.out)["nodes"]}


def test_a_node_can_be_drained_after_a_dry_run_and_undrained(kvstore: Command) -> None:
    tried = kvstore("node", "drain", "n4", "--dry-run")
    assert tried.out == b"n4 can be drained: 3 partitions would move to other nodes\n"
    assert nodes(kvstore)["n4"]["state"] == "active"
    drained = kvstore("node", "drain", "n4", "--wait")
    assert (drained.code, drained.out) == (0, b"n4 holds nothing; it can be stopped\n")
    assert nodes(kvstore)["n4"]["state"] == "draining"
    again = kvstore("node", "drain", "n4", "--output", "json")
    assert json.loads(again.out) == {"node": "n4", "partitions": 0, "empty": True, "dry_run": False}
    taken_back = kvstore("node", "undrain", "n4")
    assert taken_back.out == b"n4 gets its share of the data again\n"


def test_an_invalid_drain_or_removal_is_refused_with_advice(kvstore: Command) -> None:
    for arguments, message in (
        (("drain", "n44"), "there is no node n44 in this cluster; it has n1, n2, n3, n4"),
        (("remove", "n2"), "still holds 3 partitions: kvstore node drain n2 --wait empties it"),
        (("remove", "n2", "--dead"), "node n2 is not dead: it answers"),
    ):
        refused = kvstore("node", *arguments)
        assert refused.code == 5
        assert message in error_line(refused)
    assert kvstore("node", "drian", "n4").code == 2


@pytest.mark.parametrize("flags", [(), ("--dead",)])
def test_removing_a_node_that_the_cluster_lacks_succeeds_and_says_so(
    kvstore: Command, flags: tuple[str, ...]
) -> None:
    finished = kvstore("node", "remove", "n44", *flags)
    message = b"nothing was changed: the cluster has no node n44, only n1, n2, n3, n4\n"
    assert (finished.code, finished.out, finished.err) == (0, message, "")
    as_json = kvstore("node", "remove", "n44", *flags, "--output=json")
    assert json.loads(as_json.out) == {"node": "n44", "changed": False}


def test_nodes_reports_an_unresponsive_node_without_hanging(
    kvstore: Command, four_nodes: LocalCluster
) -> None:
    four_nodes.pause("n3")
    try:
        found = nodes(kvstore)
        assert [node["state"] for node in found.values()] == [
            "active",
            "active",
            "silent",
            "active",
        ]
        assert found["n3"]["data_bytes"] is None
    finally:
        four_nodes.resume("n3")


def test_rebalancing_is_paused_and_resumed(kvstore: Command) -> None:
    assert error_line(kvstore("rebalance", "pause")) == "rebalancing is paused"
    assert wait_until_settled(kvstore) == b"settled; balance is paused\n"
    assert error_line(kvstore("rebalance", "resume")) == "rebalancing has resumed"
    assert wait_until_settled(kvstore) == b"settled\n"
