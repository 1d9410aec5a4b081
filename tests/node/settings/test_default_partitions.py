"""A new cluster has few partitions, but enough for every node to get its share."""

from collections import Counter
from random import Random

import pytest

from kvstore.cluster.levels import LEVEL
from kvstore.server.node.policies import first_map
from kvstore.server.node.settings.settings_sources import load_settings
from tests.cluster.partition.elastic import elastic, loads, settled


def partitions_of(nodes, **given):
    initial = ",".join(f"n{number}=10.0.0.{number}:7001" for number in range(1, nodes + 1))
    own = {"node_id": "n1", "listen": "0.0.0.0:7001", "data_dir": "/data", "initial_nodes": initial}
    return len(first_map(load_settings(own | given), Random(1), {}, LEVEL).partitions)


def test_a_new_cluster_has_two_partitions_for_each_initial_node_and_at_least_six():
    assert [partitions_of(nodes) for nodes in (1, 3, 4, 5, 9)] == [6, 6, 8, 10, 18]
    assert [partitions_of(5, partitions=count) for count in (1, 6, 16)] == [1, 6, 16]


@pytest.mark.parametrize(("founders", "nodes"), [(3, 4), (3, 5), (3, 6), (3, 7), (4, 4), (5, 7)])
def test_copies_and_leaders_are_even_as_such_a_cluster_grows(founders, nodes):
    cluster = settled(elastic(founders, partitions_of(founders)))
    for number in range(founders, nodes):
        cluster.join(f"more{number}")
    cluster.converge()
    leads = Counter(dict.fromkeys(loads(cluster), 0))
    leads.update(each.preferred_leader for each in cluster.map.partitions)
    for shares in (loads(cluster), leads):
        assert max(shares.values()) - min(shares.values()) <= 1
