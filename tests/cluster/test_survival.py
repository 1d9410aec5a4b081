"""Which Raft groups lose their majority without certain nodes. Each letter is a node."""

import pytest

from kvstore.cluster.survival import Quorum, Survival, groups_without_majority, survival_of


def quorum(voters, ready, possible="", cut=""):
    voters, possible, cut = (
        tuple(map(frozenset, each.split())) for each in (voters, possible, cut)
    )
    return Quorum(voters, frozenset(ready), possible, frozenset(cut))


@pytest.mark.parametrize(
    ("group", "stopped", "survives"),
    [
        (quorum("abc", "abc"), "a", True),
        (quorum("abc", "abc"), "ab", False),
        (quorum("abc", "ab"), "a", False),
        (quorum("abc", "ab"), "c", True),
        (quorum("abc", ""), "x", False),
        (quorum("abcd", "abcd"), "ab", False),
        (quorum("abcde", "abcde"), "ab", True),
        (quorum("abd abc", "abcd"), "ac", False),
        (quorum("abd abc", "abcd"), "cd", True),
        (quorum("abc", "abcd", possible="abd"), "ad", False),
        (quorum("abc", "ab", possible="ac"), "x", True),
        (quorum("abc", "abc", cut="bc"), "a", False),
        (quorum("abc", "abc", cut="bc"), "b", True),
    ],
)
def test_a_group_needs_a_connected_majority_of_each_set_of_voters(group, stopped, survives):
    assert groups_without_majority({1: group}, frozenset(stopped)) == (() if survives else (1,))


def test_survival_names_the_groups_that_each_node_and_zone_would_stop():
    groups = {0: quorum("abc", "abc"), 1: quorum("bcd", "cd"), 2: quorum("abd", "a")}
    assert survival_of(groups, {"east": frozenset("ab"), "west": frozenset("cd")}) == Survival(
        (2,), {"c": (1,), "d": (1,)}, {"east": (0,), "west": (1,)}
    )


def test_nodes_without_a_zone_stop_with_each_zone():
    zones = {"east": frozenset("a"), "west": frozenset("b")}
    survival = survival_of({0: quorum("abc", "abc")}, zones)
    assert survival.critical_zones == {"east": (0,), "west": (0,)}
