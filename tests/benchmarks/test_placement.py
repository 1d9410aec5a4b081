"""The methods of the placement benchmark have the properties that they are known for."""

import pytest

from benchmarks.placement.run import compare, measure, methods

NODES = ["n1", "n2", "n3", "n4"]
KEYS = [b"%d" % number for number in range(5000)]
METHODS = methods(partitions=40)


@pytest.mark.parametrize("name", METHODS)
def test_a_method_spreads_keys_and_moves_about_one_nodes_share(name):
    shares = measure(METHODS[name], NODES, leaver=3, keys=KEYS)
    assert 0 <= shares.excess < 0.2
    assert shares.moved_by_join == pytest.approx(1 / 5, abs=0.04)
    assert shares.moved_by_leave == pytest.approx(1 / 4, abs=0.04)


def test_jump_hash_moves_two_shares_when_another_node_than_the_last_leaves():
    shares = measure(METHODS["jump"], NODES, leaver=0, keys=KEYS)
    assert shares.moved_by_leave > 0.38


def test_the_table_has_a_row_for_each_method():
    rows = compare(nodes=2, partitions=40, key_count=50, trials=1).splitlines()[3:]
    assert [row.split(" | ")[0] for row in rows] == [f"| {name}" for name in METHODS]
