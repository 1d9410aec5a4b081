"""The dashboard's headline summarizes the cluster's health for someone new to it."""

from dataclasses import replace

import pytest

from kvstore.client.admin.health import Severity, summarize_health
from kvstore.client.admin.hot_keys import HotSpot
from kvstore.client.admin.status import ClusterStatus
from kvstore.cluster.ids import NodeId, PartitionId
from tests.dashboard.clusters import NODE_SHAPE, cluster_of

SPOT = HotSpot(PartitionId(3), 0.6, (), "use finer tags")


@pytest.mark.parametrize(
    ("status", "mood", "sentence"),
    [
        (cluster_of(), Severity.GOOD, "All is well"),
        (
            cluster_of(down="n2"),
            Severity.WARNING,
            "n2 is down; nothing was lost; 16 partitions are served by 2 of 3 replicas",
        ),
        (
            cluster_of(nodes=6, partitions=6, down="n2"),
            Severity.WARNING,
            "n2 is down; nothing was lost; 3 partitions are served by 2 of 3 replicas",
        ),
        (
            cluster_of(nodes=7, partitions=7, replicas=5, down="n1 n2"),
            Severity.WARNING,
            "n1 and n2 are down; nothing was lost; 6 partitions are served by at least 3 of 5"
            " replicas",
        ),
        (
            cluster_of(down="n3", leaderless=1),
            Severity.WARNING,
            "n3 is down; nothing was lost; 1 partition chooses a new leader",
        ),
        (
            cluster_of(nodes=4, partitions=4, down="n1 n2"),
            Severity.TROUBLE,
            "n1 and n2 are down; 2 of 4 partitions cannot be used",
        ),
        (
            cluster_of(down="n1 n2"),
            Severity.TROUBLE,
            "n1 and n2 are down; no partition can be used",
        ),
        (
            cluster_of(nodes=3, replicas=1, partitions=3, down="n1"),
            Severity.TROUBLE,
            "n1 is down; 1 of 3 partitions cannot be used",
        ),
        (cluster_of(leaderless=2), Severity.WARNING, "2 partitions choose new leaders"),
        (
            cluster_of(about={"n1": {"short_of_space": True}}),
            Severity.WARNING,
            "The disk of n1 is full, and it takes no writes",
        ),
        (
            cluster_of(about={"n1": {"warnings": ("its certificate ends in 3 days",)}}),
            Severity.NOTICE,
            "All is well; n1 has a warning",
        ),
        (
            replace(cluster_of(), hot_spots=(SPOT,)),
            Severity.NOTICE,
            "All is well; partition 3 recently did 60% of all operations",
        ),
    ],
)
def test_the_worst_problem_is_reported_first(
    status: ClusterStatus, mood: Severity, sentence: str
) -> None:
    verdict = summarize_health(status)
    assert (verdict.mood, verdict.sentence) == (mood, sentence)
    assert verdict.more


def test_a_long_list_of_down_nodes_is_abbreviated() -> None:
    verdict = summarize_health(cluster_of(nodes=64, partitions=8, down="n20 n30 n40 n50 n60"))
    assert (
        verdict.sentence
        == "n20, n30, n40 and 2 more are down; nothing was lost; no partition lacks a replica"
    )


def test_partition_moves_count_as_healthy() -> None:
    status = cluster_of()
    assert status.shape is not None
    nodes = {**status.shape.nodes, NodeId("n3"): replace(NODE_SHAPE, is_draining=True)}
    moving = replace(status, shape=replace(status.shape, nodes=nodes, moves=5))
    verdict = summarize_health(moving)
    assert verdict.mood is Severity.GOOD
    assert verdict.sentence == "All is well; n3 is draining; partitions move between nodes"


def test_a_lagging_follower_is_reported_as_catching_up() -> None:
    first, *others = cluster_of().partitions
    behind = replace(first, lag={NodeId("n2"): 9_000, NodeId("n3"): 3})
    verdict = summarize_health(replace(cluster_of(), partitions=(behind, *others)))
    assert verdict.sentence == "All is well; n2 catches up"


def test_an_unreachable_cluster_is_not_reported_as_data_loss() -> None:
    assert summarize_health(None, "nobody there").mood is Severity.UNKNOWN
    verdict = summarize_health(cluster_of(), "no connection")
    assert (verdict.mood, verdict.sentence) == (Severity.UNKNOWN, "None of the 3 nodes answers")
    assert "What was acknowledged is on their disks" in verdict.more[0]


def test_removing_a_dead_node_is_advised_only_if_another_can_take_its_replicas() -> None:
    of_three = summarize_health(cluster_of(3, down="n2")).more[1]
    assert "with --rejoin, or add a node with --join and then kvstore node remove n2" in of_three
    assert (
        summarize_health(cluster_of(4, down="n2"))
        .more[1]
        .endswith("back: kvstore node remove n2 --dead")
    )


def test_releases_of_one_feature_level_are_compared_by_number() -> None:
    versions = {"n1": "0.10.0", "n2": "0.9.0", "n3": "0.10.0"}
    about = {name: {"level": 7, "version": version} for name, version in versions.items()}
    assert cluster_of(about=about).older_nodes == ("n2",)
