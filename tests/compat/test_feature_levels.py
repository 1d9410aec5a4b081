"""A log entry that installed nodes cannot decode waits for a feature level that they lack."""

import pytest

from kvstore.cluster.levels import LEVEL
from kvstore.codec.change import ACTIONS
from kvstore.codec.command import OPERATIONS

# What each feature level adds. Add rows, and never change one: any commit that has a version may
# be installed, and its nodes stop at an entry that they cannot decode.
ADDED = {
    0: {"actions": {1, 2, 3, 4, 5}, "operations": {1, 2, 3, 4, 5, 6}},
    1: {"operations": {7, 8, 9, 10, 11, 12}},
    2: {"operations": {13, 14, 15, 20}},
    3: {"operations": {21}},
    4: {"operations": {22, 23}},
    5: {},
    6: {},
    7: {},
    8: {},
}


def test_the_commit_that_adds_a_feature_level_closes_it():
    assert list(ADDED) == list(range(LEVEL + 1)), "list what the new level adds"


@pytest.mark.parametrize(("kind", "table"), [("actions", ACTIONS), ("operations", OPERATIONS)])
def test_a_closed_feature_level_gains_no_operation(kind, table):
    closed = {number: level for level, added in ADDED.items() for number in added.get(kind, ())}
    found = {number: row.level for number, row in table.items()}
    assert found == closed, "a new operation needs a new feature level: see CONTRIBUTING.md"
