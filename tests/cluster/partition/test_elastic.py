"""Nodes join, leave, fail and return in any order; in the end the cluster is balanced.

`ElasticCluster` checks at each step that no command is refused, that nobody votes without all data,
and that no node sends or receives two partitions at once.
"""

from hypothesis import example, given, settings
from hypothesis import strategies as st

from tests.cluster.partition.elastic import ElasticCluster, elastic, loads

events = st.tuples(
    st.sampled_from(["join", "drain", "fail", "heal", "remove", "go on"]), st.integers(0, 99)
)


@settings(max_examples=60)
@example(3, 1, 3, [("join", 0), ("drain", 0), ("remove", 3)])  # the drain needs the new node
@given(
    st.integers(1, 8),
    st.sampled_from([1, 5, 16]),
    st.sampled_from([1, 3, 3, 5]),
    st.lists(events, max_size=20),
)
def test_the_cluster_converges_balanced_and_fully_replicated_after_any_events(
    nodes: int, partitions: int, replication_factor: int, history: list[tuple[str, int]]
) -> None:
    cluster = elastic(nodes, partitions, replication_factor)
    for event, number in history:
        happen(cluster, event, number)
    cluster.heal()
    cluster.converge()
    active = [node for node in cluster.map.nodes if not node.is_draining]
    held = loads(cluster)
    assert sum(held.values()) == sum(held[node.replica] for node in active)
    if len(active) >= replication_factor:
        assert all(len(info.members) == replication_factor for info in cluster.map.partitions)
        assert max(held[node.replica] for node in active) <= 1 + min(
            held[node.replica] for node in active
        )
    moves = len(cluster.moves)
    cluster.converge()
    assert len(cluster.moves) == moves


def happen(cluster: ElasticCluster, event: str, number: int) -> None:
    node = cluster.map.nodes[number % len(cluster.map.nodes)]
    if event == "join":
        cluster.join(f"x{cluster.map.next_replica}")
    elif event == "drain":
        if not node.is_draining and not cluster.check_drain(node.replica):
            cluster.drain(node.replica)
    elif event == "fail":
        if not cluster.silent_s:
            cluster.fail(node.replica, silent_s=9999 if number % 2 else 21)
    elif event == "heal":
        cluster.heal()
    elif event == "remove":
        cluster.remove_if_possible(node.replica)
    else:
        for _ in range(number % 9):
            cluster.step()
