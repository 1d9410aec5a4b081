"""The reports of the nodes yield a read index exactly if they rule out a later leader."""

from itertools import combinations, product

import pytest

from kvstore.cluster.ids import member_of
from kvstore.cluster.raft.configuration import Configuration
from kvstore.cluster.raft.read_indexes import Allegiance, Report, read_indexes

GROUP, OTHER_GROUP = 1, 2
LEADER, TERM, COMMIT = 1, 5, 70
READDED = member_of(3, 9)


def members(*ids):
    return frozenset(ids)


CONFIGURATIONS = {
    "one voter": Configuration(members(1), learners=members(2)),
    "two voters": Configuration(members(1, 2)),
    "three voters and a learner": Configuration(members(1, 2, 3), learners=members(4)),
    "four voters": Configuration(members(1, 2, 3, 4)),
    "a re-added member": Configuration(members(1, 2, READDED)),
    "joint": Configuration(members(1, 2, 4), outgoing=members(1, 2, 3)),
    "joint, and the leader leaves": Configuration(members(2, 3, 4), outgoing=members(1, 2, 3)),
    "joint, with disjoint halves": Configuration(members(3, 4), outgoing=members(1, 2)),
    "the leader has left": Configuration(members(2, 3, 4)),
}


def report(*rows):
    """`rows` are pairs of an allegiance and a commit index."""
    return Report(tuple(row[0] for row in rows), [row[1] for row in rows])


def possible_reports(*ids):
    """Yields all that a node may say, whose replica has one of these member `ids`."""
    yield report()
    for member in ids:
        yield report((Allegiance(OTHER_GROUP, member, TERM, LEADER, None), 0))
        for term, leader in [(TERM - 1, LEADER), (TERM, LEADER), (TERM + 1, 2), (TERM + 2, LEADER)]:
            yield report((Allegiance(GROUP, member, term, leader, None), COMMIT - 1))


def later_leader_is_possible(configuration, reports):
    """A later leader needs the votes of a majority of the old voters, of the new ones, or both."""
    loyal = {
        each.member
        for one in reports
        for each in one.allegiances
        if (each.group, each.term) == (GROUP, TERM)
    }
    return any(
        loyal.isdisjoint(electors)
        for voters in (configuration.voters, configuration.outgoing)
        for electors in combinations(voters, (len(voters) + 1) // 2)
        if voters
    )


@pytest.mark.parametrize("configuration", CONFIGURATIONS.values(), ids=CONFIGURATIONS)
def test_all_reports_of_four_nodes(configuration):
    leader = report((Allegiance(GROUP, LEADER, TERM, LEADER, configuration), COMMIT))
    outcomes = set()
    for others in product(possible_reports(2), possible_reports(3, READDED), possible_reports(4)):
        in_doubt = later_leader_is_possible(configuration, [leader, *others])
        outcomes.add(in_doubt)
        for reports in ([leader, *others], [*others, *others, leader, leader]):
            found = read_indexes((GROUP,), reports)
            assert (found and found.indexes) == (None if in_doubt else [COMMIT]), reports
    assert outcomes == ({False} if configuration.voters == {LEADER} else {True, False})


def following(member, term=TERM, leader=LEADER, group=GROUP):
    return Allegiance(group, member, term, leader, None), 0


def leading(member, term, commit, voters=(1, 2, 3), group=GROUP):
    return Allegiance(group, member, term, member, Configuration(members(*voters))), commit


def test_followers_alone_or_a_leader_without_a_commit_in_its_term_prove_nothing():
    assert read_indexes((GROUP,), [report(following(2)), report(following(3))]) is None
    assert read_indexes((GROUP,), [report(following(each)) for each in (1, 2, 3)]) is None


def test_the_successor_of_a_deposed_leader_counts_in_any_order():
    reports = [report(leading(1, 5, 70)), report(leading(2, 6, 80)), report(following(3, 6, 2))]
    for ordered in (reports, reports[::-1]):
        assert read_indexes((GROUP,), ordered).indexes == [80]


def test_each_group_needs_a_majority_of_its_own_leaders_voters():
    def find(voters):
        first = report(leading(1, 5, 70), following(1, 8, 2, OTHER_GROUP))
        second = report(following(2), leading(2, 8, 30, voters, OTHER_GROUP))
        return read_indexes((OTHER_GROUP, GROUP), [first, second])

    assert find(voters=(1, 2, 3)).indexes == [30, 70]
    assert find(voters=(2, 3, 4)) is None


def test_the_same_allegiances_yield_the_latest_commit_indexes():
    for commit in (70, 71):
        found = read_indexes((GROUP,), [report(leading(1, 5, commit)), report(following(2))])
        assert found.indexes == [commit]
