"""The plan of a recovery: which copies stay, and what is reported as lost."""

from dataclasses import replace

from kvstore.cluster.ids import META_GROUP, GroupId, MemberId, PartitionId, ReplicaId, member_of
from kvstore.cluster.partition.map import ClusterMap, NodeInfo
from kvstore.cluster.raft.configuration import Configuration
from kvstore.cluster.recovery import RecoveryPlan, has_missed_recovery, plan_recovery
from kvstore.cluster.survivor_reports import (
    SurvivingReplica,
    Survivor,
    TransactionPart,
    VolumeHistory,
)
from kvstore.cluster.watermarks import Run, Watermark
from tests.cluster.partition.maps import levelled, map_of

MAP = levelled(map_of(nodes=5, partitions=2))
NOW_US = 1_800_000_000_000_000
FIRST, SECOND = PartitionId(0), PartitionId(1)


def voters(*members: int) -> Configuration:
    return Configuration(frozenset(map(MemberId, members)))


def log(term: int, index: int, *members: int) -> SurvivingReplica:
    return SurvivingReplica(MemberId(0), term, index, voters(*members))


def survivor(number: int, *copies: SurvivingReplica | None, known: ClusterMap = MAP) -> Survivor:
    """A node with a copy of each partition in turn, and the same meta log as all others."""
    held = {META_GROUP: log(1, 9, 1, 2, 3, 4, 5)}
    held |= {GroupId(group): copy for group, copy in enumerate(copies, 1) if copy}
    own = {group: replace(c, member=c.member or MemberId(number)) for group, c in held.items()}
    return Survivor(MAP.nodes[number - 1], known, own)


def plan(*survivors: Survivor) -> RecoveryPlan:
    return plan_recovery(survivors, NOW_US, 7)


def test_a_later_term_wins_over_a_longer_log() -> None:
    planned = plan(survivor(1, log(2, 90, 1, 2, 3)), survivor(2, log(3, 50, 1, 2, 3)))
    assert planned.map.partitions[FIRST].replicas == (2,)
    assert planned.term == 4


def test_a_log_that_an_interrupted_recovery_has_replaced_is_no_rollback() -> None:
    first = plan(survivor(1, log(3, 50, 1, 2, 3)), survivor(2, log(2, 40, 1, 2, 3)))
    rewritten = survivor(1, log(first.term, first.map.recovery_index, 1), known=first.map)
    frozen = survivor(2, log(2, 40, 1, 2, 3))
    again = plan(
        replace(rewritten, history=VolumeHistory(runs=(Run(9, 1),))),
        replace(frozen, history=VolumeHistory(watermarks={ReplicaId(1): Watermark(5, 70)})),
    )
    assert again.map.partitions[FIRST].replicas == (1,)


def test_identical_logs_all_stay_and_share_the_leaders() -> None:
    same = log(2, 50, 1, 2, 3)
    planned = plan(survivor(1, same, same), survivor(2, same, same), survivor(3, log(2, 49, 1)))
    assert [info.replicas for info in planned.map.partitions] == [(1, 2), (2, 1)]


def test_only_groups_without_a_majority_are_at_risk() -> None:
    whole, halted = log(1, 5, 1, 2, 4), log(1, 5, 1, 4, 5)
    planned = plan(survivor(1, whole, halted), survivor(2, whole), survivor(3))
    assert (planned.at_risk, planned.empty, planned.is_meta_at_risk) == ((SECOND,), (), False)
    assert not plan(survivor(1, whole, whole), survivor(2, whole, whole), survivor(3)).is_needed


def test_a_survivor_that_left_a_group_does_not_count_for_its_quorum() -> None:
    stale = log(1, 5, 1, 2, 4)
    returned = replace(log(0, 0), member=member_of(ReplicaId(2), 7))
    planned = plan(survivor(1, stale, stale), survivor(2, None, returned))
    assert planned.at_risk == (FIRST, SECOND)


def test_a_joint_configuration_needs_both_majorities() -> None:
    joint = replace(voters(1, 2, 3), outgoing=voters(1, 4, 5).voters)
    copy = replace(log(1, 5), configuration=joint)
    assert plan(survivor(1, copy), survivor(2, copy)).at_risk == (FIRST,)


def test_a_partition_without_any_entry_starts_empty() -> None:
    planned = plan(survivor(1, log(1, 5, 1, 4, 5), log(0, 0)))
    assert (planned.empty, planned.map.partitions[SECOND].replicas) == ((SECOND,), (1,))


def test_drains_and_moves_are_cancelled() -> None:
    nodes = tuple(replace(node, is_draining=True) for node in MAP.nodes)
    copy = log(1, 5, 1, 2, 3)
    planned = plan(survivor(1, copy, copy, known=replace(MAP, nodes=nodes))).map
    assert [node.is_draining for node in planned.nodes] == [False]
    assert not any(info.is_moving for info in planned.partitions)


def test_the_new_map_fences_off_lost_nodes_and_earlier_epochs() -> None:
    new = plan(survivor(1, log(1, 5, 1, 4, 5))).map
    assert [node.node_id for node in new.nodes] == ["n1"]
    assert all(new.has_replaced(ReplicaId(each)) for each in (2, 5, 6)), "6 may have joined"
    assert has_missed_recovery(MAP.epoch + 1000, new.epoch)
    assert not has_missed_recovery(new.epoch, new.epoch + 1000)
    assert new.recovery_index == NOW_US


def test_the_epoch_and_the_recovery_index_grow_even_if_the_clock_is_wrong() -> None:
    copy = replace(log(1, 5, 1), revision=NOW_US)
    new = plan_recovery([survivor(1, copy)], 0, 7).map
    assert new.recovery_index > NOW_US
    assert has_missed_recovery(MAP.epoch, new.epoch)


def test_a_survivor_that_is_missing_from_the_newest_map_is_kept() -> None:
    joined = Survivor(NodeInfo(ReplicaId(6), MAP.nodes[1].node_id, "new:1", 66), None, {})
    assert plan(survivor(1), joined).map.nodes[1] == joined.node


def test_a_repeated_plan_keeps_recovered_replicas_and_reports_all_partitions_at_risk() -> None:
    old = log(1, 5, 1, 2, 3)
    first = plan(survivor(1, old, old), survivor(2, old, log(1, 6, 1, 2, 3)))
    jumped = survivor(1, log(first.term, NOW_US, 1), known=first.map)
    again = plan(jumped, survivor(2, old, log(1, 6, 1, 2, 3)))
    assert [info.replicas for info in again.map.partitions] == [(1,), (2,)]
    assert again.at_risk == (FIRST, SECOND)
    assert again.map.recovery_index > NOW_US


def test_a_commit_whose_intent_no_survivor_got_is_reported_as_partial() -> None:
    commits = tuple(
        TransactionPart(name, SECOND, index, name) for name, index in ((b"done", 5), (b"torn", 6))
    )
    planned = plan(survivor(1, replace(log(1, 9, 1), commits=commits), log(1, 5, 1, 4, 5)))
    assert [(each.name, each.is_certain) for each in planned.broken] == [(b"torn", True)]


def test_an_undecided_transaction_of_complete_partitions_is_simply_aborted() -> None:
    held = replace(log(1, 5, 1), intents=(TransactionPart(b"open", FIRST, 5),))
    planned = plan(survivor(1, log(1, 9, 1), held))
    assert (planned.broken, planned.committed) == ((), frozenset())
