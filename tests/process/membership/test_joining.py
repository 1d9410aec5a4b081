"""Nodes join a running cluster of real processes, and remain members after a restart."""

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


def test_a_node_joins_a_running_cluster_and_is_still_a_member_after_a_restart(
    cluster: LocalCluster,
) -> None:
    with Client(cluster.endpoints, timeout_s=20.0) as client:
        client.put("key", "value")
        assert cluster.add() == "n4"
        assert [node.node_id for node in client.status().nodes] == ["n1", "n2", "n3", "n4"]
        cluster.kill("n4")
        cluster.start("n4")
        assert client.status().is_healthy
    # n4 has no replicas, but serves requests by routing them to the other nodes.
    with Client(cluster.addresses["n4"], timeout_s=20.0) as client:
        assert client.get("key") == b"value"


def test_a_wiped_node_cannot_join_again_but_rejoins_under_a_new_replica_id(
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


def test_a_duplicate_or_invalid_node_name_is_refused_and_adds_no_node(
    cluster: LocalCluster,
) -> None:
    with pytest.raises(ConfigurationError, match="node n2 already exists"):
        cluster.add("n2")
    with pytest.raises(ConfigurationError, match="'n 4' is not a node's name"):
        cluster.add("n 4")
    assert cluster.node_ids == ("n1", "n2", "n3")


def test_a_new_node_never_takes_over_an_existing_directory(cluster: LocalCluster) -> None:
    (cluster.data_dir / "n4").mkdir()
    for name in (None, "certs"):
        with pytest.raises(ConfigurationError, match="is in use: choose another name"):
            cluster.add(name)
    (cluster.data_dir / "n4").rmdir()


def test_a_new_node_that_crashes_after_its_admission_keeps_its_data(
    cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    wait_serving = cluster._wait_serving

    def crash(node_ids: list[str], timeout_s: float) -> None:
        wait_serving(node_ids, timeout_s)
        cluster.kill("n4")
        raise Unavailable("n4 has exited")

    with monkeypatch.context() as patch:
        patch.setattr(cluster, "_wait_serving", crash)
        with pytest.raises(Unavailable, match="n4 has exited"):
            cluster.add()
    assert cluster.start("n4")
