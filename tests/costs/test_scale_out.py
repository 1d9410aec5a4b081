"""The work of a node does not grow with the cluster, if each node brings the same load."""

import pytest

from tests.costs.scale_out import SINGLE_CALLS, a_meter

SMALL, LARGE = 3, 16
NODE_GROWTH_MAX = {
    **dict.fromkeys(("put", "get", "transfer"), 1.3),
    **dict.fromkeys(("new-client", "list", "watch"), 1.6),
    "snapshot": 2.5,  # one node coordinates all others
}


def counts(nodes):
    with a_meter(nodes) as meter:
        return {case: meter.work_of(case) for case in ("idle", *NODE_GROWTH_MAX)}


def peer_checks_of_puts(work):
    return (work["put"].node - work["idle"].node)["cluster/membership.py"]


@pytest.mark.slow
def test_the_busiest_node_works_about_as_much_in_a_larger_cluster():
    small, large = counts(SMALL), counts(LARGE)
    for case, growth_max in NODE_GROWTH_MAX.items():
        assert large[case].node.total() <= growth_max * small[case].node.total(), case
    assert peer_checks_of_puts(large) <= 1.5 * peer_checks_of_puts(small)
    for case in SINGLE_CALLS:  # a client deals with every node, but only once
        assert large[case].client.total() / LARGE < small[case].client.total() / SMALL, case
