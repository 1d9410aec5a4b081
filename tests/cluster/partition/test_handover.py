"""Leadership moves to the map's preferred leaders, and away from a node that is stopping."""

from collections import Counter
from dataclasses import replace
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.cluster.ids import META_GROUP, GroupId, PartitionId, ReplicaId
from kvstore.cluster.partition.map import ClusterMap, ClusterSettings, NodeInfo, PartitionInfo
from kvstore.cluster.partition.meta import SetPreferredLeaders, apply
from kvstore.cluster.partition.placement import (
    TransferCandidates,
    concentrate_leaders,
    drain_targets,
    spread_leaders,
    transfers_to_preferred,
)
from tests.cluster.partition.maps import map_of, replica_ids

ME = ReplicaId(1)


def led_replica(lags: dict[int, int]) -> TransferCandidates:
    return TransferCandidates({ReplicaId(replica): lag for replica, lag in lags.items()})


def three_nodes(*replicas: tuple[int, int, int]) -> ClusterMap:
    like = map_of(3, len(replicas))
    return ClusterMap(
        cluster_id=like.cluster_id,
        epoch=1,
        nodes=tuple(NodeInfo(n.replica, n.node_id, n.address) for n in like.nodes),
        partitions=tuple(
            PartitionInfo(PartitionId(number), tuple(ReplicaId(member) for member in members))
            for number, members in enumerate(replicas)
        ),
        settings=ClusterSettings(len(replicas), 3, 4096, 1 << 20),
    )


@pytest.mark.parametrize(
    ("preferred", "lags", "handed"),
    [
        ((2, 1, 3), {2: 0, 3: 0}, True),
        ((2, 1, 3), {2: 10, 3: 0}, True),
        ((2, 1, 3), {2: 11, 3: 0}, False),  # behind
        ((2, 1, 3), {3: 0}, False),  # has not responded
        ((2, 1, 3), {}, False),
        ((1, 2, 3), {2: 0, 3: 0}, False),  # preferred here
    ],
)
def test_a_partition_goes_to_its_preferred_leader_once_that_has_caught_up(
    preferred: tuple[int, int, int], lags: dict[int, int], handed: bool
) -> None:
    cluster_map = three_nodes(preferred)
    leads = {PartitionId(0): led_replica(lags)}
    expected = [(PartitionId(0), ReplicaId(2))] if handed else []
    assert transfers_to_preferred(cluster_map, ME, leads, lag_max=10) == expected


def test_only_led_partitions_are_transferred_in_partition_order() -> None:
    cluster_map = three_nodes((2, 1, 3), (3, 1, 2), (1, 2, 3), (3, 2, 1))
    ready = led_replica({2: 0, 3: 0})
    leads = {PartitionId(number): ready for number in (3, 2, 0)}
    assert transfers_to_preferred(cluster_map, ME, leads) == [(0, 2), (3, 3)]


def test_a_partition_that_moves_keeps_its_leader_which_may_be_sending_it() -> None:
    cluster_map = three_nodes((2, 1, 3))
    (info,) = cluster_map.partitions
    moving = replace(cluster_map, level=1, partitions=(replace(info, coming=info.members[-1]),))
    leads = {PartitionId(0): led_replica({2: 0, 3: 0})}
    assert transfers_to_preferred(cluster_map, ME, leads) == [(0, 2)]
    assert transfers_to_preferred(moving, ME, leads) == []


def test_a_partition_that_is_not_in_the_map_is_not_transferred() -> None:
    leads = {PartitionId(7): led_replica({2: 0})}
    assert transfers_to_preferred(three_nodes((2, 1, 3)), ME, leads) == []


@given(st.integers(1, 5), st.integers(1, 32), st.randoms(use_true_random=False))
def test_leadership_converges_on_the_preferred_leaders(
    nodes: int, partitions: int, random: Random
) -> None:
    cluster_map = map_of(nodes, partitions)
    leaders = {info.partition: random.choice(info.replicas) for info in cluster_map.partitions}
    for _ in range(2):
        moved = 0
        for node in cluster_map.nodes:
            leads = {
                partition: TransferCandidates(dict.fromkeys(cluster_map.replicas_of(partition), 0))
                for partition, leader in leaders.items()
                if leader == node.replica
            }
            handed = transfers_to_preferred(cluster_map, node.replica, leads)
            leaders.update(handed)
            moved += len(handed)
    assert moved == 0
    assert leaders == {info.partition: info.preferred_leader for info in cluster_map.partitions}


# Preferred leaders that an operator sets.


def preferring(cluster_map: ClusterMap, leaders: dict[PartitionId, ReplicaId]) -> ClusterMap:
    state = apply(cluster_map, SetPreferredLeaders(leaders)).state
    assert state is not None
    return state


@given(st.integers(1, 5), st.integers(1, 32))
def test_concentrating_and_then_spreading_leaders_restores_the_balance(
    nodes: int, partitions: int
) -> None:
    begun = map_of(nodes, partitions)
    assert spread_leaders(begun) == {}
    gathered = preferring(begun, concentrate_leaders(begun, ME))
    for info in gathered.partitions:
        assert (info.preferred_leader == ME) == (ME in info.replicas)
    assert concentrate_leaders(gathered, ME) == {}
    again = preferring(gathered, spread_leaders(gathered))
    assert sorted(Counter(info.preferred_leader for info in again.partitions).values()) == sorted(
        Counter(info.preferred_leader for info in begun.partitions).values()
    )
    assert [set(info.replicas) for info in again.partitions] == [
        set(info.replicas) for info in begun.partitions
    ]


# Before a stop.


def test_a_stopping_node_spreads_its_leaderships_over_caught_up_followers() -> None:
    ready = led_replica({2: 5, 3: 0})
    leads = {GroupId(number): ready for number in range(6)}
    targets = drain_targets(ME, leads)
    assert [group for group, _ in targets] == [0, 1, 2, 3, 4, 5]
    assert targets[0] == (META_GROUP, 3)  # the smallest lag
    assert Counter(to for _, to in targets) == {2: 3, 3: 3}


def test_a_group_without_a_caught_up_follower_gets_no_transfer_target() -> None:
    leads = {
        PartitionId(0): led_replica({2: 11, 3: 10}),
        PartitionId(1): led_replica({2: 11, 3: 11}),
        PartitionId(2): led_replica({}),
        PartitionId(3): led_replica({1: 0}),
    }
    assert drain_targets(ME, leads, lag_max=10) == [(0, 3)]


def test_a_node_that_leads_nothing_has_nothing_to_hand_over() -> None:
    nothing: dict[PartitionId, TransferCandidates] = {}
    assert drain_targets(ME, nothing) == []
    assert transfers_to_preferred(map_of(), ME, nothing) == []


@given(
    st.dictionaries(
        st.integers(0, 9).map(GroupId),
        st.dictionaries(replica_ids, st.integers(0, 20), max_size=3).map(TransferCandidates),
    )
)
def test_transfer_targets_are_always_caught_up_followers(
    leads: dict[GroupId, TransferCandidates],
) -> None:
    targets = drain_targets(ME, leads, lag_max=10)
    for group, to in targets:
        assert to != ME
        assert leads[group].lags[to] <= 10
    able = {
        group
        for group, led in leads.items()
        if any(lag <= 10 for replica, lag in led.lags.items() if replica != ME)
    }
    assert {group for group, _ in targets} == able
