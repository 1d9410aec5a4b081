"""The ring places replicas on distinct nodes, evenly, and moves little when nodes come and go."""

from collections import Counter
from collections.abc import Callable, Sequence

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvstore.cluster.ids import NodeId, PartitionId
from kvstore.cluster.partition.ranges import HASH_SPACE, range_of_partition
from kvstore.cluster.partition.ring import assign, distance, virtual_nodes
from kvstore.codec.routing import hash64

property_test = settings(max_examples=50)


def nodes_named(names: str) -> list[NodeId]:
    return [NodeId(name) for name in names]


def plain_nodes(count: int, prefix: str = "n") -> list[NodeId]:
    return [NodeId(f"{prefix}{number}") for number in range(count)]


def starts(partitions: int) -> list[int]:
    return [range_of_partition(PartitionId(number), partitions)[0] for number in range(partitions)]


def placed_freely(
    nodes: Sequence[NodeId],
    points: Sequence[int],
    count: int,
    hashed: Callable[[bytes], int] = hash64,
) -> list[tuple[NodeId, ...]]:
    """Assigns replicas without capacity limits."""
    return assign(points, count, dict.fromkeys(nodes, len(points)), hashed)


def spots_at(spots: dict[str, int]) -> Callable[[bytes], int]:
    """Returns a hash function that puts all virtual nodes of a node at one position."""
    return lambda key: spots[key.decode()[0]]


def test_replicas_are_the_next_nodes_clockwise_on_the_ring() -> None:
    hashed = spots_at({"a": 10, "b": 20, "c": 30})
    placed = placed_freely(nodes_named("cab"), [10, 11, 30, 31], 3, hashed)
    assert ["".join(replicas) for replicas in placed] == ["abc", "bca", "cab", "abc"]


def test_nodes_whose_points_all_collide_are_still_told_apart() -> None:
    names = plain_nodes(5)
    for nodes in (names, names[::-1]):
        assert placed_freely(nodes, [7, 8], 5, lambda _key: 7) == [tuple(names), tuple(names)]


@property_test
@given(st.integers(0, HASH_SPACE - 1))
def test_assignment_orders_nodes_by_their_distance_on_the_ring(point: int) -> None:
    nodes = plain_nodes(5)
    by_distance = sorted(nodes, key=lambda node: distance(point, virtual_nodes(node, hash64)))
    assert placed_freely(nodes, [point], 5) == [tuple(by_distance)]


def test_distances_wrap_around_the_ring() -> None:
    assert distance(10, [10, 20]) == 0
    assert distance(11, [10, 20]) == 9
    assert distance(21, [10, 20]) == HASH_SPACE - 11


@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.parametrize("nodes", [3, 5, 9, 20])
@pytest.mark.parametrize("prefix", ["n", "node-", "kv.example.org/"])
def test_a_joining_node_gains_about_its_share_and_no_other_node_gains(
    nodes: int, count: int, prefix: str
) -> None:
    *others, joining = plain_nodes(nodes + 1, prefix)
    points = starts(512)
    won = 0
    for old, new in zip(
        placed_freely(others, points, count),
        placed_freely([*others, joining], points, count),
        strict=True,
    ):
        assert set(new) <= {*old, joining}
        won += joining in new
    assert 0.6 <= won * (nodes + 1) / (len(points) * count) <= 1.4


@property_test
@given(st.integers(1, 4), st.integers(1, 12), st.data())
def test_assignment_respects_sufficient_capacities_and_refuses_insufficient_ones(
    count: int, partitions: int, data: st.DataObject
) -> None:
    nodes = plain_nodes(data.draw(st.integers(count, 6)))
    limits = data.draw(
        st.lists(st.integers(0, partitions + 1), min_size=len(nodes), max_size=len(nodes))
    )
    capacities = dict(zip(nodes, limits, strict=True))
    if sum(min(limit, partitions) for limit in limits) < partitions * count:
        with pytest.raises(ValueError, match="too small"):
            assign(starts(partitions), count, capacities, hash64)
        return
    placed = assign(starts(partitions), count, capacities, hash64)
    assert all(len(set(replicas)) == count for replicas in placed)
    held = Counter(name for replicas in placed for name in replicas)
    assert all(held[name] <= capacities[name] for name in held)
