"""A node has caught up when every group that depends on it can count on its vote and its log."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import pytest

from kvstore.cluster.ids import META_GROUP, PartitionId, ReplicaId, group_of
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.service.catch_up import lag_reason
from kvstore.service.node_view import NodeView

ME, LEADER = ReplicaId(4), ReplicaId(1)
GROUP = group_of(PartitionId(0))
WITH_ME, WITHOUT_ME = [1, 2, 4], [1, 2, 3]


def reason(
    *, applied: int = 9, meta_applied: int = 5, is_coming: bool = False, **leader: Any
) -> str:
    """Returns the lag reason of a node that is a learner of the meta group and holds one partition,
    committed up to index 9."""

    def follower(index: int) -> SimpleNamespace:
        return SimpleNamespace(is_leader=False, core=SimpleNamespace(applied=index))

    cluster_map = SimpleNamespace(
        voters=WITHOUT_ME,
        partitions=[SimpleNamespace(settled=(1, 2) if is_coming else WITH_ME)],
        partitions_of=lambda _replica: [PartitionId(0)],
    )
    replicas = {META_GROUP: follower(meta_applied), GROUP: follower(applied)}
    host = SimpleNamespace(meta=SimpleNamespace(map=cluster_map), replicas=replicas)
    leaders = {META_GROUP: (LEADER, pb.ReplicaStatus(commit_index=5, voter_ids=WITHOUT_ME))}
    if leader:
        leaders[GROUP] = LEADER, pb.ReplicaStatus(commit_index=9, **leader)
    return lag_reason(cast("NodeView", SimpleNamespace(me=ME, host=host)), leaders)


def test_a_voter_that_has_applied_the_commit_index_has_caught_up() -> None:
    assert reason(voter_ids=WITH_ME) == ""


def test_a_node_that_lacks_one_entry_has_not_caught_up() -> None:
    assert reason(voter_ids=WITH_ME, applied=8) == "partition 0 is catching up"
    assert reason(voter_ids=WITH_ME, meta_applied=4) == "the meta group is catching up"


@pytest.mark.parametrize(
    "leader", [{"voter_ids": WITHOUT_ME}, {"voter_ids": WITH_ME, "is_changing_members": True}]
)
def test_a_node_that_replaces_lost_data_needs_its_vote_back(leader: dict[str, Any]) -> None:
    assert reason(**leader) == "partition 0 has not made this node a voter yet"


def test_a_node_has_not_caught_up_while_a_leader_does_not_respond() -> None:
    assert reason() == "the leader of partition 0 does not respond"


def test_a_partition_that_is_moving_here_counts_only_once_the_node_votes() -> None:
    assert reason(is_coming=True, applied=0, voter_ids=WITHOUT_ME) == ""
    assert reason(is_coming=True, applied=0, voter_ids=WITH_ME) == "partition 0 is catching up"
