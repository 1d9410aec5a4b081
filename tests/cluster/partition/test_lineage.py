"""Which recoveries continue which, and which maps prove that a node was removed."""

from dataclasses import replace

import pytest

from kvstore.cluster.ids import ReplicaId
from kvstore.cluster.levels import LEVEL
from kvstore.cluster.lineage import (
    RECOVERIES_MAX,
    Lineage,
    RecoveryRecord,
    continues,
    with_recovery,
)
from kvstore.cluster.partition.map import ClusterMap
from kvstore.cluster.recovery import plan_recovery, proves_removal
from kvstore.cluster.splits import describe_split
from kvstore.cluster.survivor_reports import Survivor
from kvstore.codec.meta import decode_map, encode_map
from tests.cluster.partition.maps import levelled, map_of

MAP = levelled(map_of(nodes=3, partitions=1))
FIRST, SECOND, RIVAL = RecoveryRecord(10, 1), RecoveryRecord(20, 2), RecoveryRecord(10, 3)
ONE, TWO, FOUR = map(ReplicaId, (1, 2, 4))


def recovered(old: ClusterMap, replica: int, recovery_id: int) -> ClusterMap:
    survivor = Survivor(MAP.nodes[replica - 1], old, {}, LEVEL)
    return plan_recovery([survivor], 1000 * recovery_id, recovery_id).map


@pytest.mark.parametrize(
    ("later", "earlier", "expected"),
    [
        ((), (), True),
        ((FIRST,), (), True),
        ((), (FIRST,), False),
        ((FIRST, SECOND), (FIRST,), True),
        ((FIRST,), (FIRST, SECOND), False),
        ((SECOND,), (FIRST,), False),
        ((RIVAL,), (FIRST,), False),
        ((RecoveryRecord(15), SECOND), (FIRST,), True),
        ((RecoveryRecord(5), SECOND), (FIRST,), False),
    ],
)
def test_a_lineage_continues_only_its_ancestors(
    later: Lineage, earlier: Lineage, expected: bool
) -> None:
    assert continues(later, earlier) is expected


def test_a_long_lineage_is_bounded_and_still_continues_its_ancestors() -> None:
    lineages: list[Lineage] = [()]
    for number in range(1, 3 * RECOVERIES_MAX):
        lineages.append(with_recovery(lineages[-1], RecoveryRecord(number, number)))
    assert len(lineages[-1]) == RECOVERIES_MAX
    assert all(continues(lineages[-1], each) for each in lineages)


def test_separate_recoveries_are_a_split_unless_they_share_a_node() -> None:
    one = recovered(MAP, 1, 1)
    assert "[n1 at 10.0.0.1:7400] and [n2 at" in str(describe_split(one, recovered(MAP, 2, 2)))
    assert describe_split(one, recovered(MAP, 1, 2)) is None
    assert describe_split(one, MAP) is None
    assert describe_split(one, replace(recovered(MAP, 2, 2), cluster_id="another")) is None


def test_separate_recoveries_without_ids_are_a_split_too() -> None:
    one, two = (replace(recovered(MAP, each, each), recoveries=()) for each in (1, 2))
    assert "recovered twice" in str(describe_split(one, two))

    newcomer = replace(MAP.nodes[1], replica=one.next_replica)
    successor = plan_recovery([Survivor(newcomer, one, {})], 5000, 5).map
    assert describe_split(one, successor) is None, "it joined after the first recovery"


def test_only_a_map_that_knew_a_node_and_its_recoveries_proves_its_removal() -> None:
    one, two = recovered(MAP, 1, 1), recovered(MAP, 2, 2)
    assert proves_removal(one, TWO, ())
    assert not proves_removal(MAP, FOUR, ()), "the map is older than the node"
    assert not proves_removal(one, FOUR, ()), "the recovery did not know the node"
    assert not proves_removal(two, ONE, one.lineage), "the node is in the other part"


def test_the_stored_map_keeps_the_recoveries() -> None:
    twice = recovered(recovered(MAP, 1, 1), 1, 2)
    assert [each.id for each in decode_map(encode_map(twice)).recoveries] == [1, 2]
    assert decode_map(encode_map(twice)) == twice
