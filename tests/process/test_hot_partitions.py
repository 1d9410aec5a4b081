"""The status finds hot partitions that share a leader, and its advice separates them."""

import pytest

from kvstore import Client, LocalCluster
from tests.support.waiting import block_until

pytestmark = pytest.mark.process


def test_a_spread_separates_the_partitions_of_three_hot_hash_tags():
    with LocalCluster(partitions=16) as cluster, Client(cluster.endpoints, timeout_s=60) as kv:
        preferred = kv.spread_leaders().preferred
        places = {kv.locate(f"{{t{n}}}").partition: f"{{t{n}}}" for n in range(100)}
        tags = dict([(each, tag) for each, tag in places.items() if preferred[each] == "n1"][:3])
        keys = [f"{tag}/{number}" for number in range(10_000) for tag in tags.values()]

        def advice():
            kv.get_many(keys)
            return {spot.partition: spot.advice for spot in kv.status().hot_spots}

        def names_each_tag_and_the_command():
            found = advice()
            return all(
                tag in found.get(each, "") and "kvstore leaders spread" in found[each]
                for each, tag in tags.items()
            )

        block_until(names_each_tag_and_the_command)
        leaders = kv.spread_leaders().leaders
        assert {leaders[each] for each in tags} == {"n1", "n2", "n3"}
        assert sorted(map(leaders.count, cluster.node_ids)) == [5, 5, 6]
        assert not any("spread" in each for each in advice().values())
