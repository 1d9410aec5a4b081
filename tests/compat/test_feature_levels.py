"""A log entry that released nodes cannot decode waits for a feature level that they lack."""

import pytest

from kvstore.cluster.levels import LEVEL
from kvstore.codec.change import ACTIONS
from kvstore.codec.command import OPERATIONS

# What the last release knows: 0.8.0. Change these only when you record a release.
RELEASED_LEVEL = 6
RELEASED_ACTIONS = {*range(1, 6)}
RELEASED_OPERATIONS = {*range(1, 16), *range(20, 24)}


@pytest.mark.parametrize(
    ("table", "released"), [(ACTIONS, RELEASED_ACTIONS), (OPERATIONS, RELEASED_OPERATIONS)]
)
def test_only_released_operations_have_a_released_feature_level(table, released):
    allowed = {number for number, row in table.items() if row.level <= RELEASED_LEVEL}
    assert allowed == released, "a new operation needs a new feature level: see CONTRIBUTING.md"
    assert all(row.level <= LEVEL for row in table.values())
