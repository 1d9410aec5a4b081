"""Nodes join a running cluster of real processes, and stay in it."""

from __future__ import annotations

import shutil
from collections.abc import Iterator

import pytest

from kvstore import Client, LocalCluster
from kvstore.errors import ConfigurationError, Unavailable

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]


@pytest.fixture
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(3, partitions=4) as cluster:
        yield cluster


def test_a_node_joins_a_running_cluster_and_is_in_it_after_a_restart(
    cluster: LocalCluster,
) -> None:
    with Client(cluster.endpoints, timeout_s=20.0) as client:
        client.put("key", "value")
        assert cluster.add() == "n4"
        assert [node.node_id for node in client.status().nodes] == ["n1", "n2", "n3", "n4"]
        cluster.kill("n4")
        cluster.start("n4")
        assert client.status().is_healthy
    # It holds nothing, and serves all the same: others answer for it.
    with Client(cluster.addresses["n4"], timeout_s=20.0) as client:
        assert client.get("key") == b"value"


def test_a_node_that_lost_its_data_takes_its_place_anew_and_no_second_one(
    cluster: LocalCluster,
) -> None:
    cluster.add()
    cluster.kill("n4")
    shutil.rmtree(cluster.data_dir / "n4" / "data")
    with pytest.raises(Unavailable, match="the cluster refuses to add node n4: "):
        cluster.start("n4")
    assert cluster.start("n4", rejoin=True)
    with Client(cluster.endpoints, timeout_s=20.0) as client:
        assert [node.replica for node in client.status().nodes] == [1, 2, 3, 5]


def test_a_name_that_is_taken_is_refused_and_nothing_is_left_behind(cluster: LocalCluster) -> None:
    with pytest.raises(ConfigurationError, match="node n2 already exists"):
        cluster.add("n2")
    with pytest.raises(ConfigurationError, match="'n 4' is not a node's name"):
        cluster.add("n 4")
    assert cluster.node_ids == ("n1", "n2", "n3")
